"""The proxies, in front of members of quorate and etcd.

- `quorate gateway` and `quorate grpc-proxy` in front of one member and of three: the scenario of Go's clientv3, with the
  death of the leader.
- `quorate grpc-proxy`: etcdctl's commands, compared with etcd 3.7 and its own proxy. Ten thousand watchers of a prefix
  cost the members one watch, and miss nothing when that member is killed.
- `quorate --proxy on` in front of etcd 3.4: requests of the v2 API, compared with etcd's own proxy.
"""

import argparse
import json
import re
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from groups.clusters.cluster import NAMES, Cluster
from groups.libraries import scenario
from groups.security import tls
from groups.tools import etcdctl
from groups.tools.etcdctl import Command
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

START_TIMEOUT_SECS = 30
CALLS = 50_000
WATCHES = re.compile(r"^etcd_debugging_mvcc_watcher_total (\S+)$", re.M)

# Requests of the v2 API: method, path, body.
REQUESTS = [
    ("PUT", "/v2/keys/a", "value=1"),
    ("GET", "/v2/keys/a", None),
    ("GET", "/v2/keys/a?quorum=true", None),
    ("PUT", "/v2/keys/a", "value=2&prevValue=1"),
    ("PUT", "/v2/keys/a", "value=3&prevValue=1"),
    ("PUT", "/v2/keys/dir/b", "value=gr%C3%BC%C3%9Fe"),
    ("POST", "/v2/keys/queue", "value=x"),
    ("GET", "/v2/keys/?recursive=true&sorted=true", None),
    ("GET", "/v2/keys/a?wait=true&waitIndex=1", None),
    ("GET", "/v2/keys/nothing", None),
    ("DELETE", "/v2/keys/dir", None),
    ("DELETE", "/v2/keys/dir?recursive=true", None),
    ("HEAD", "/v2/keys/a", None),
    ("GET", "/v2/machines", None),
    ("GET", "/v2/members", None),
    ("GET", "/version", None),
    ("GET", "/health", None),
    ("GET", "/v2/stats/store", None),
    ("GET", "/v2/config/local/proxy", None),
    ("POST", "/v2/config/local/proxy", None),
    ("GET", "/nothing", None),
    ("OPTIONS", "/v2/keys/a", None),
]
# etcd's proxy gives most errors the code Unknown. quorate's passes on the code of the member.
MASKED_CODE = re.compile(r"code = \w+ desc = ")
# etcdctl crashes on a list of members without a header, which is what a proxy returns.
MASKED_STACK = re.compile(r"0x[0-9a-f]+")
MASKED_TIME = re.compile(r'"(expiration|startTime)":"[^"]*"')


class Proxy:
    """A running proxy. `command` are its words without the address to listen on, which `flag` sets."""

    def __init__(self, command, log, port=None):
        self.port = port or free_ports(1)[0]
        self.log = log
        with open(log, "ab") as output:
            self.process = subprocess.Popen(
                [*map(str, command), f"--listen-addr=127.0.0.1:{self.port}"], stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        wait_for_port(self.port, self.process, log)

    @property
    def endpoint(self):
        return f"http://127.0.0.1:{self.port}"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()


def wait_for_port(port, process, log):
    deadline = time.monotonic() + START_TIMEOUT_SECS
    while time.monotonic() < deadline and process.poll() is None:
        try:
            socket.create_connection(("127.0.0.1", port), 1).close()
            return
        except OSError:
            time.sleep(0.02)
    process.kill()
    raise Problem(f"the proxy does not listen on port {port} (exit status {process.wait()})\n{log.read_text(errors='replace')[-3000:]}")


class ProxiedServer(Server):
    """A member behind a gRPC proxy of the same program. Clients get the proxy's endpoint."""

    def __init__(self, binary, data_dir, ports, proxy_port, flags=()):
        super().__init__(binary, data_dir, ports, flags)
        self.proxy_port, self.proxy = proxy_port, None

    def start(self):
        super().start()
        command = [self.binary, "grpc-proxy", "start", f"--endpoints={super().endpoint}", f"--advertise-client-url=127.0.0.1:{self.proxy_port}"]
        self.proxy = Proxy(command, self.log_path.with_suffix(".proxy.log"), self.proxy_port)
        return self

    @property
    def endpoint(self):
        return self.proxy.endpoint if self.proxy else super().endpoint

    def _end(self, signal_number):
        if self.proxy:
            self.proxy.__exit__()
            self.proxy = None
        return super()._end(signal_number)


def check(report, options, work):
    report.test(check_commands, options, work)
    report.test(check_calls, options, work)
    failover = str(install.go_build("failover"))
    for kind in ("gateway", "grpc-proxy"):
        report.test(check_failover, options, work, kind, failover)
    for binary, name in ((options.server, "quorate"), (install.etcd37(), "etcd 3.7")):
        report.test(check_crowd, options, work / f"crowd-{name.split()[0]}", binary, name)
    report.test(check_leasing, options, work)
    report.test(check_tls, options, work)
    report.test(check_v2, options, work)


def check_commands(report, options, work):
    """Runs etcdctl's commands through etcd's proxy and through quorate's, also those for users."""
    ports, proxy_port, flags = free_ports(2), free_ports(1)[0], ["--bcrypt-cost=4"]
    etcd = install.etcd37()
    for file, commands_min in ((etcdctl.COMMANDS, etcdctl.COMMANDS_MIN), (etcdctl.USERS, etcdctl.USERS_MIN)):
        reference = ProxiedServer(etcd, work / f"etcd37-{file.stem}", ports, proxy_port, flags)
        candidate = ProxiedServer(options.server, work / f"quorate-{file.stem}", ports, proxy_port, [*flags, *options.server_flags])
        etcdctl.compare(report, file, commands_min, reference, candidate, "grpc-proxy: ", mask)


def three_members(binary: Path, folder: Path, flags: list[str]) -> Cluster:
    flat = free_ports(6)
    ports = {member: (flat[2 * place], flat[2 * place + 1]) for place, member in enumerate(NAMES[:3])}
    return Cluster(binary, folder, ports, flags)


def check_calls(report: Report, options: argparse.Namespace, work: Path) -> None:
    """The project's own client makes its puts and gets through the gRPC proxy, in front of three members."""
    with three_members(options.server, work / "calls", options.server_flags) as cluster:
        endpoints = ",".join(cluster.endpoint(member) for member in cluster.members)
        with Proxy([options.server, "grpc-proxy", "start", f"--endpoints={endpoints}"], work / "calls-proxy.log") as proxy:
            command = [str(options.many_calls), f"127.0.0.1:{proxy.port}", str(CALLS)]
            scenario.run(report, "grpc-proxy, quorate's client", command, work / "calls.log")


def mask(command, output):
    status, stdout, stderr = etcdctl.mask(command, output)
    return status, stdout, MASKED_STACK.sub("*", MASKED_CODE.sub("", stderr))


def check_failover(report, options, work, kind, program):
    """Runs the scenario of Go's client through a proxy, in front of one member and of three."""
    proxies = []

    def command(endpoints):
        retry = ["--retry-delay=500ms"] if kind == "gateway" else []
        log = work / f"{kind}-{len(endpoints)}.log"
        proxies.append(Proxy([options.server, kind, "start", f"--endpoints={','.join(endpoints)}", *retry], log))
        return [program, proxies[-1].endpoint]

    try:
        scenario.check_failover(report, options, work, kind, command)
    finally:
        for proxy in proxies:
            proxy.__exit__()


def check_crowd(report, options, work, binary, name):
    """Ten thousand watchers in front of three members, and the death of the member that feeds them."""
    work.mkdir()
    program, label = install.go_build("crowd"), f"grpc-proxy, 10,000 watchers, members of {name}"
    with three_members(binary, work / "members", options.server_flags if binary == options.server else []) as cluster:
        endpoints = [cluster.endpoint(member) for member in cluster.members]
        pages = f"http://127.0.0.1:{free_ports(1)[0]}"
        command = [options.server, "grpc-proxy", "start", f"--endpoints={','.join(endpoints)}", f"--metrics-addr={pages}"]

        def kill_feeding_member():
            feeding = [member for member in cluster.members.values() if watches_of(member.endpoint) > 0]
            report.check(f"{label}: one member feeds all of them", len(feeding) == 1, feeding)
            feeding[0].kill()

        with Proxy(command, work / "proxy.log") as proxy:
            scenario.run(report, label, [str(program), proxy.endpoint, *endpoints], work / "scenario.log", kill_feeding_member)
            health = request("GET", f"{proxy.endpoint}/proxy/health", None)
            report.check(f"{label}: the proxy is healthy without the killed member", health[0] == 200, health)
            _, _, metrics = request("GET", f"{pages}/proxy/metrics", None)
            shared = re.search(r"^etcd_grpc_proxy_events_coalescing_total (\d+)$", metrics, re.M)
            report.check(f"{label}: its metrics count the shared events", shared and int(shared[1]) > 100_000, metrics[:2000])


def check_leasing(report, options, work):
    """Proxies of etcd 3.7 and of quorate own keys in turn. Each must read what the other has written."""
    etcd = install.etcd37()
    with Server(options.server, work / "leasing", free_ports(2), flags=options.server_flags) as member:
        member.start()
        words = ["grpc-proxy", "start", f"--endpoints={member.endpoint}", "--experimental-leasing-prefix=own/"]
        with Proxy([etcd, *words], work / "leasing-etcd.log") as theirs, Proxy([options.server, *words], work / "leasing.log") as ours:
            wrong = []
            for number in range(20):
                writer, reader = (theirs, ours) if number % 2 else (ours, theirs)
                etcdctl.run_command(Command(0, f"put a {number}"), writer.endpoint)
                # The second read comes from the proxy that owns the key since the first one.
                read = [etcdctl.run_command(Command(0, "get a --print-value-only"), proxy.endpoint)[1] for proxy in (reader, reader, writer)]
                if read != [f"{number}\n"] * 3:
                    wrong.append((number, read))
            report.check("grpc-proxy: it shares keys with a proxy of etcd 3.7 (--experimental-leasing-prefix)", not wrong, wrong)
            # After a revocation, a proxy does not acquire the key for a while.
            until = time.monotonic() + 10
            owned = ""
            while owned.split() != ["own/a"] and time.monotonic() < until:
                etcdctl.run_command(Command(0, "get a"), ours.endpoint)
                owned = etcdctl.run_command(Command(0, "get own/ --prefix --keys-only"), member.endpoint)[1]
            report.check("grpc-proxy: the one that reads the key owns it", owned.split() == ["own/a"], owned)


def check_tls(report, options, work):
    """TLS on both sides of the gRPC proxy. Its certificate for the members must not name a user."""
    authority = tls.Authority(work / "ca")
    server, client = authority.issue("server", "IP:127.0.0.1"), authority.issue("client")
    authority.openssl("req", *tls.KEY, "-subj", "/O=proxies", "-keyout", "unnamed.key", "-out", "unnamed.csr")
    by = ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial"]
    authority.openssl("x509", "-req", "-in", "unnamed.csr", *by, "-days", "30", "-out", "unnamed.crt")
    unnamed = [str(authority.directory / f"unnamed.{part}") for part in ("crt", "key")]
    serving = ["--cert-file", server[0], "--key-file", server[1], "--trusted-ca-file", authority.ca]
    context = tls.context_for(authority.ca, client)
    member = tls.SecureServer(options.server, work / "tls", free_ports(2), [*serving, "--client-cert-auth", *options.server_flags], context=context)
    with member.start() as running:

        def command(certificate):
            members = ["--endpoints", running.endpoint, "--cacert", authority.ca, "--cert", certificate[0], "--key", certificate[1]]
            return [options.server, "grpc-proxy", "start", *members, *serving]

        with Proxy(command(unnamed), work / "tls-proxy.log") as proxy:
            secure = f"https://127.0.0.1:{proxy.port}"
            user, stranger = tls.Client(secure, authority.ca, client), tls.Client(secure, authority.ca)
            report.check("grpc-proxy: etcdctl puts with TLS", *tls.expect(user.etcdctl("put", "a", "1"), "OK"))
            report.check("grpc-proxy: etcdctl gets with TLS", *tls.expect(user.etcdctl("get", "a"), "a\n1"))
            report.check("grpc-proxy: a client without a certificate is refused", *tls.refused(stranger.etcdctl("get", "a")))
            report.check("grpc-proxy: it is healthy with TLS", *tls.expect(user.curl("/proxy/health"), '{"health":"true","reason":""}'))
            report.check("grpc-proxy: it reads a member's metrics with TLS", *tls.expect(user.curl("/metrics"), "etcd_server_has_leader 1", is_part=True))
        named = subprocess.run([*map(str, command(client)), f"--listen-addr=127.0.0.1:{free_ports(1)[0]}"], capture_output=True, text=True, timeout=20)
        wanted = f"cert has non empty Common Name (client): {client[0]}"
        report.check("grpc-proxy: a certificate of a user is refused", named.returncode == 1 and wanted in named.stderr, named)


def watches_of(endpoint):
    _, _, page = request("GET", f"{endpoint}/metrics", None)
    return float(WATCHES.search(page)[1])


def request(method, url, body):
    """Makes a request, and returns status, headers and body."""
    data = None if body is None else body.encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, method=method), timeout=20) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()


def check_v2(report, options, work):
    """Compares the proxy for plain HTTP with that of etcd 3.4, in front of the same kind of member."""
    ports, client_port = free_ports(2), free_ports(1)[0]
    reference = v2_responses(report, install.etcd(), ["--logger=zap"], work / "v2-etcd", ports, client_port)
    candidate = v2_responses(report, options.server, options.server_flags, work / "v2-quorate", ports, client_port)
    for (method, path, _), theirs, ours in zip(REQUESTS, reference, candidate, strict=True):
        report.check(f"--proxy on: {method} {path}", theirs == ours, f"etcd:    {theirs}\nquorate: {ours}")


def v2_responses(report, binary, flags, work, ports, client_port):
    """Starts etcd 3.4 with the v2 API and a proxy in front of it. Returns the responses to all requests."""
    work.mkdir()
    label = f"--proxy of {work.name.removeprefix('v2-')}"
    member = Server(install.etcd(), work / "member", ports, flags=["--logger=zap", "--enable-v2"])
    endpoint = f"http://127.0.0.1:{client_port}"

    def proxy(*more):
        log = work / "proxy.log"
        # Quorate allows no web page unless it is told to. etcd allows all.
        command = [binary, "--data-dir", work / "proxy", "--listen-client-urls", endpoint, "--cors=*", *flags, *more]
        with open(log, "ab") as output:
            process = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        wait_for_port(client_port, process, log)
        return process

    def until(name, holds):
        deadline = time.monotonic() + START_TIMEOUT_SECS
        while not (found := holds()) and time.monotonic() < deadline:
            time.sleep(0.05)
        report.check(f"{label}: {name}", found)

    def reads():
        return request("GET", f"{endpoint}/v2/keys/", None)[0] == 200

    with member:
        member.start()
        running = proxy("--proxy=on", f"--initial-cluster=m1=http://127.0.0.1:{member.peer_port}", "--proxy-failure-wait=300")
        try:
            until("it finds the member", reads)
            responses = [v2_response(*each, endpoint) for each in REQUESTS]
            stored = json.loads((work / "proxy" / "proxy" / "cluster").read_text())
            report.check(f"{label}: the file names the peers", stored == {"PeerURLs": [f"http://127.0.0.1:{member.peer_port}"]}, stored)
            report.check(f"{label}: there is no directory of a member", not (work / "proxy" / "member").exists())
            member.kill()
            status, _, text = request("GET", f"{endpoint}/v2/keys/", None)
            refusal = (502, '{"message":"httpproxy: unable to get response from 1 endpoint(s)"}')
            report.check(f"{label}: without the member", (status, text) == refusal, (status, text))
            member.start()
            until("it finds the member again", reads)
            running.terminate()
            running.wait()
            # The directory decides. As in etcd, the flag is not needed any more.
            running = proxy("--proxy=readonly", "--advertise-client-urls", endpoint)
            until("it starts again on its directory", reads)
            status, _, text = request("PUT", f"{endpoint}/v2/keys/a", "value=1")
            report.check(f"{label}: readonly", (status, text) == (501, ""), (status, text))
        finally:
            running.kill()
            running.wait()
    return responses


def v2_response(method, path, body, endpoint):
    """The parts of a response that must be equal: status, body, and the headers except those of Go's server."""
    status, headers, text = request(method, endpoint + path, body)
    kept = sorted((name.lower(), value) for name, value in headers.items() if name.lower() not in ("date", "content-length", "transfer-encoding", "connection"))
    return status, MASKED_TIME.sub(r'"\1":*', text), kept
