"""What the tests of the archive, of `history` and of `undelete` share: the tools, members, and a server for S3."""

import base64
import json
import os
import secrets
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from groups.simulator.soak_job import process
from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

WAIT_SECS_MAX = 90
COLUMNS = 80
# The exit status of `undelete` and `history` if keys or changes are missing.
INCOMPLETE = 7
Word = str | Path | int
LOOPBACK = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECS_MAX
    while not holds():
        if time.monotonic() > deadline:
            raise Problem(f"it has not happened in {WAIT_SECS_MAX} s that {what}")
        time.sleep(0.1)


@dataclass
class Ended:
    """A tool that has run."""

    status: int
    out: str
    error: str

    def json(self) -> Any:
        if self.status != 0 and not self.out:
            raise Problem(str(self))
        return json.loads(self.out)

    def refuses(self, *parts: str) -> bool:
        """True if it has failed with one line that has all these parts."""
        return self.status != 0 and len(self.error.splitlines()) == 1 and all(part in self.error for part in parts)

    def fits(self) -> bool:
        """True if the output is plain text for 80 columns, and ends with a command. A long word cannot be broken."""
        lines = self.out.splitlines()
        is_narrow = all(len(line) <= COLUMNS or max(map(len, line.split())) > 50 for line in lines)
        return self.status == 0 and is_narrow and all(line.isprintable() for line in lines) and lines[-1].startswith("  ")


@dataclass
class Tools:
    server: Path
    ctl_program: Path
    utl_program: Path
    work: Path
    # The tools get no keys for S3 and no proxy but those of a test.
    environment: dict[str, str] = field(
        default_factory=lambda: {k: v for k, v in os.environ.items() if not k.upper().startswith(("AWS_", "ETCD", "HTTPS_PROXY", "NO_PROXY"))}
    )

    # A member that returns at another peer URL would be taken for a clone.
    ports: dict[str, list[int]] = field(default_factory=dict)

    def run(self, words: Sequence[Word], text: str = "", **variables: str) -> Ended:
        done = subprocess.run(
            [str(word) for word in words], input=text, capture_output=True, text=True, cwd=self.work, env=self.environment | variables, timeout=300,
        )
        return Ended(done.returncode, done.stdout, done.stderr)

    def utl(self, *words: Word, **variables: str) -> Ended:
        return self.run([self.utl_program, *words], **variables)

    def ctl(self, endpoint: str, *words: Word, text: str = "") -> Ended:
        return self.run([self.ctl_program, "--endpoints", endpoint, *words], text)

    def do(self, endpoint: str, *words: Word, text: str = "") -> str:
        ended = self.ctl(endpoint, "--command-timeout=30s", *words, text=text)
        if ended.status != 0:
            raise Problem(f"{words}: {ended}")
        return ended.out

    def revision(self, endpoint: str, *login: str) -> int:
        return int(json.loads(self.do(endpoint, *login, "get", "x", "-w", "json"))["header"]["revision"])

    def pairs(self, endpoint: str, prefix: str, *login: str) -> dict[str, str]:
        found = json.loads(self.do(endpoint, *login, "get", "--prefix", prefix, "-w", "json")).get("kvs", [])
        return {base64.b64decode(pair["key"]).decode(): base64.b64decode(pair.get("value", "")).decode() for pair in found}

    def series(self, archive: Word) -> list[Any]:
        listed = self.utl("archive", "list", "--archive", archive, "-w", "json")
        return list(listed.json()["series"]) if listed.status == 0 else []

    def await_archived(self, archive: Word, revision: int) -> None:
        until(f"{archive} has revision {revision}", lambda: any(one["to"] and one["to"]["revision"] >= revision for one in self.series(archive)))

    @contextmanager
    def member(self, name: str, *flags: Word, program: Path | None = None, at: str = "") -> Iterator[Server]:
        """Runs the member with the directory `name` at its usual ports, or at those of the member `at`."""
        ports = self.ports.setdefault(at or name, free_ports(2))
        with Server(program or self.server, self.work / name, ports, [str(flag) for flag in flags]) as server:
            yield server.start()


class Three:
    """The addresses and directories of three members."""

    def __init__(self, tools: Tools, name: str, flags: Sequence[Word]) -> None:
        ports = free_ports(6)
        self.names = [f"{name}{at}" for at in range(3)]
        self.peers = [f"http://127.0.0.1:{port}" for port in ports[1::2]]
        self.initial = ",".join(f"{name}={peer}" for name, peer in zip(self.names, self.peers, strict=True))
        self.members = [
            Server(tools.server, tools.work / name, ports[2 * at : 2 * at + 2], ["--name", name, "--initial-cluster", self.initial, *map(str, flags)])
            for at, name in enumerate(self.names)
        ]
        self.endpoints = ",".join(member.endpoint for member in self.members)

    @contextmanager
    def running(self) -> Iterator[None]:
        with ExitStack() as stack:
            for member in self.members:
                stack.enter_context(member).spawn()
            for member in self.members:
                member.wait_ready()
            yield

    def leader(self) -> Server:
        def leaders() -> list[Server]:
            return [member for member in self.members if member.process and metric(member, "etcd_server_is_leader")]

        until("a member leads", leaders)
        return leaders()[0]


def metric(member: Server, name: str) -> float:
    with LOOPBACK.open(f"{member.endpoint}/metrics", timeout=10) as response:
        return next(float(line.split()[1]) for line in response.read().decode().splitlines() if line.startswith(f"{name} "))


def put(endpoint: str, key: str, value: str) -> None:
    body = json.dumps({"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value.encode()).decode()})
    LOOPBACK.open(f"{endpoint}/v3/kv/put", body.encode(), timeout=10).close()


@dataclass
class Bucket:
    """A bucket of seaweedfs."""

    endpoint: str
    secure_endpoint: str
    certificate: Path
    keys: dict[str, str]
    keys_file: Path
    server: "subprocess.Popen[bytes]"

    def place(self, prefix: str) -> str:
        return f"s3://backups/{prefix}?endpoint={self.endpoint}&keys={self.keys_file}"


@contextmanager
def seaweedfs(work: Path) -> Iterator[Bucket]:
    weed, folder = install.conda_program("seaweedfs", "weed"), work / "seaweedfs"
    folder.mkdir()
    keys = {"AWS_ACCESS_KEY_ID": "archive", "AWS_SECRET_ACCESS_KEY": secrets.token_hex()}
    keys_file, users, certificate, key = folder / "keys", folder / "users.json", folder / "s3.crt", folder / "s3.key"
    keys_file.write_text("[default]\n" + "".join(f"{name.lower()} = {value}\n" for name, value in keys.items()))
    credentials = [{"accessKey": keys["AWS_ACCESS_KEY_ID"], "secretKey": keys["AWS_SECRET_ACCESS_KEY"]}]
    users.write_text(json.dumps({"identities": [{"name": "archive", "credentials": credentials, "actions": ["Read", "Write", "List"]}]}))
    install.run([
        install.debian_tool("openssl", "openssl"), "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=s3", "-days", "2",
        "-addext", "subjectAltName=IP:127.0.0.1,DNS:s3.test", "-keyout", str(key), "-out", str(certificate),
    ], "making a certificate")
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")] + ["s3.port.https"]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    command: list[str | Path] = [
        weed, "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=256",
        "-volume.max=20", "-volume.minFreeSpace=0", "-s3", f"-s3.config={users}", "-s3.port.iceberg=0", f"-s3.cert.file={certificate}",
        f"-s3.key.file={key}", f"-s3.localSocket={folder}/s3.sock", f"-filer.localSocket={folder}/filer.sock",
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"

    def has_bucket() -> bool:
        try:
            # A bucket is a folder of the filer. Storing a file in it shows that there is a volume.
            request = urllib.request.Request(f"http://127.0.0.1:{ports['filer.port']}/buckets/backups/probe", b"x" * 4096, method="PUT")
            LOOPBACK.open(request, timeout=10).close()
            LOOPBACK.open(f"{endpoint}/healthz", timeout=10).close()
            # Until it has made its other volumes, 15 s after its start, it holds up calls of S3.
            with LOOPBACK.open(f"http://127.0.0.1:{ports['master.port']}/dir/status", timeout=10) as status:
                return any(len(layout["writables"] or []) > 1 for layout in json.load(status)["Topology"]["Layouts"] or [])
        except OSError:
            return False

    with process(command, work / "seaweedfs.log") as server:
        until("seaweedfs serves", has_bucket)
        yield Bucket(endpoint, f"https://127.0.0.1:{ports['s3.port.https']}", certificate, keys, keys_file, server)
