"""A server for S3 with the habits of real services that seaweedfs does not have, and a proxy."""

import base64
import hashlib
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

# The keys that a page of a listing covers, also those of removed objects.
PAGE_KEYS = 1000
ROLE, SESSION_SECS = "arn:aws:iam::123456789012:role/a+b", 6


class FussyS3(ThreadingHTTPServer):
    """Lists in Google's namespace, keeps markers and demands checksums as a bucket with Object Lock does, and is busy on
    demand. It checks no signature. `CONNECT` makes a tunnel to `tunnel_port` on this machine, and nowhere else."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes | None] = {}
        self.requests: Counter[str] = Counter()
        self.page_keys = PAGE_KEYS
        self.busy_responses = 0
        self.refuses_puts = False
        self.drops_puts = False
        self.is_locked = False
        self.cold: set[str] = set()
        self.tunnel_port = 0
        # If this is set, POST gives keys for that token, and they end soon.
        self.web_token = ""
        self.sessions: dict[str, float] = {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: FussyS3

    def log_message(self, *_: object) -> None:
        pass

    def respond(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, code: str, message: str = "") -> None:
        self.respond(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

    def handle_object(self) -> None:
        url, bucket = urlsplit(self.path), self.server
        key, body = unquote(url.path).removeprefix("/backups/"), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        bucket.requests[self.command if key else "LIST"] += 1
        if bucket.busy_responses > 0:
            bucket.busy_responses -= 1
            self.refuse(503, "SlowDown", "Please reduce your request rate.")
        elif bucket.web_token and bucket.sessions.get(parse_qs(url.query).get("X-Amz-Security-Token", [""])[0], 0) < time.time():
            self.refuse(403, "ExpiredToken")
        elif not key:
            self.list_objects({name: values[0] for name, values in parse_qs(url.query).items()})
        elif self.command == "GET" and key in bucket.cold:
            self.refuse(403, "InvalidObjectState")
        elif self.command != "GET" and bucket.is_locked and key in bucket.objects:
            self.refuse(403, "RetentionPolicyNotMet")
        elif self.command == "GET":
            found = bucket.objects.get(key)
            self.refuse(404, "NoSuchKey") if found is None else self.respond(200, found)
        elif self.command == "DELETE":
            bucket.objects[key] = None
            self.respond(204)
        elif bucket.refuses_puts or self.headers["Content-MD5"] != base64.b64encode(hashlib.md5(body).digest()).decode():
            self.refuse(400, "InvalidRequest", "This bucket does not want that object")
        else:
            if not bucket.drops_puts:
                bucket.objects[key] = body
            self.respond(200)

    do_GET = do_PUT = do_DELETE = handle_object

    def do_POST(self) -> None:
        form = {name: value for name, [value] in parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode()).items()}
        wanted = {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15", "RoleArn": ROLE, "RoleSessionName": "quorate"}
        if form != {**wanted, "WebIdentityToken": self.server.web_token}:
            self.refuse(400, "InvalidIdentityToken", str(form))
            return
        session, ends = f"a+b/{time.time()}=", time.time() + SESSION_SECS
        self.server.sessions[session] = ends
        fields = {"AccessKeyId": "id", "SecretAccessKey": "key", "SessionToken": session, "Expiration": time.strftime("%FT%TZ", time.gmtime(ends))}
        self.respond(200, f"<Credentials>{''.join(f'<{tag}>{text}</{tag}>' for tag, text in fields.items())}</Credentials>".encode())

    def list_objects(self, query: dict[str, str]) -> None:
        objects, after = dict(self.server.objects), query.get("continuation-token", query.get("start-after", ""))
        keys = sorted(key for key in objects if key.startswith(query["prefix"]) and key > after)
        page = keys[: self.server.page_keys]
        listed = [key for key in page if objects[key] is not None]
        content = "".join(f"<Contents><Key>{key}</Key><Generation>1</Generation></Contents>" for key in listed)
        if query.get("delimiter") == "/":
            folders = sorted({key.removeprefix(query["prefix"]).split("/")[0] for key in listed})
            content = "".join(f"<CommonPrefixes><Prefix>{query['prefix']}{folder}/</Prefix></CommonPrefixes>" for folder in folders)
        more = f"true</IsTruncated><NextContinuationToken>{page[-1]}</NextContinuationToken>" if page != keys else "false</IsTruncated>"
        self.respond(200, f"<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><IsTruncated>{more}{content}</ListBucketResult>".encode())

    def do_CONNECT(self) -> None:
        self.server.requests["CONNECT"] += 1
        self.close_connection = True
        if self.path != f"s3.test:{self.server.tunnel_port}":
            self.respond(403)
            return
        with socket.create_connection(("127.0.0.1", self.server.tunnel_port)) as far:
            self.respond(200)
            other = {far: self.connection, self.connection: far}
            try:
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(data)
            except ConnectionError:
                pass


@contextmanager
def fussy_s3() -> Iterator[FussyS3]:
    with FussyS3() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
