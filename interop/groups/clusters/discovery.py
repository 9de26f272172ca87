"""Discovery: the initial members of a cluster find each other, although no flag names them.

Three members meet by each of the three ways, and must then serve one cluster:

- by URL, at Debian's etcd 3.4 with its v2 API, and at `quorate discovery`. Members of etcd 3.4 also use the latter.
- by a token, at an etcd 3.7 and at a quorate. One of the members is etcd 3.7.
- by DNS, with a server of this test (`Dns`). etcd always asks port 53 of the system's servers, so all three members are
  quorate.

A member that cannot join must end with status 1 and etcd's reason, and leave no data behind.
"""

import contextlib
import json
import os
import socket
import socketserver
import struct
import subprocess
import threading
import urllib.parse
import urllib.request

from groups.security import tls
from groups.tools import etcdctl
from groups.tools.etcdctl import Command
from harness import install
from harness.report import Problem
from harness.server import START_TIMEOUT_SECS, Server, free_ports

SRV = 33
DOMAIN = "example.org"
ETCD34 = ["--logger=zap", "--log-outputs=stderr"]


class Member(Server):
    """An initial member with the flags of a kind of discovery instead of a list of members."""

    def __init__(self, binary, work, name, ports, flags, environment=()):
        super().__init__(binary, work / name, ports, flags)
        self.name, self.environment = name, dict(environment)

    def command(self):
        command = super().command()
        at = command.index("--initial-cluster")
        del command[at : at + 2]
        command[command.index("--name") + 1] = self.name
        return ["env", *(f"{name}={value}" for name, value in self.environment.items()), *command]


class Cluster:
    """Three members that find each other. `kinds` has a program with its own flags for each member."""

    def __init__(self, work, kinds, flags, environment=(), ports=None):
        work.mkdir()
        ports = ports or [free_ports(2) for _ in kinds]
        self.members = [
            Member(binary, work, f"m{at}", own_ports, [*own_flags, *flags], environment)
            for at, ((binary, own_flags), own_ports) in enumerate(zip(kinds, ports, strict=True), 1)
        ]

    def __enter__(self):
        try:
            for member in self.members:
                member.spawn()
            for member in self.members:
                member.wait_ready()
        except Problem:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for member in self.members:
            member.kill()

    def is_one(self):
        """Success and an explanation: all members list the same three members, and see a write of the first one."""
        said = [ask(self.members[0].endpoint, "put a 1")]
        said += [ask(member.endpoint, words) for words in ("get a --print-value-only", "member list") for member in self.members]
        lists = said[4:]
        names = sorted(line.split(", ")[2] for line in lists[0].splitlines())
        return said[:4] == ["OK\n", *["1\n"] * 3] and len(set(lists)) == 1 and names == ["m1", "m2", "m3"], "\n".join(said)


def ask(endpoint, words):
    """Runs an etcdctl command, and returns its output."""
    _, stdout, stderr = etcdctl.run_command(Command(0, words), endpoint)
    return stdout + stderr


def request(url, method="GET", **form):
    body = urllib.parse.urlencode(form).encode() if form else None
    with urllib.request.urlopen(urllib.request.Request(url, body, method=method), timeout=10) as response:
        return response.read().decode()


def refusal(member):
    """Runs a member that must not start. Returns its exit status, its reason, and whether it has left data behind."""
    member.spawn()
    try:
        status = member.process.wait(START_TIMEOUT_SECS)
    except subprocess.TimeoutExpired:
        member.kill()
        raise Problem(f"{member.binary} is still running\n{member.log_tail()}") from None
    member.process = None
    lines = [json.loads(line) for line in member.log_text().splitlines() if line.startswith("{")]
    reasons = [line["error"] for line in lines if line["level"] in ("warn", "fatal") and "error" in line]
    return status, reasons[-1] if reasons else member.log_tail(), (member.data_dir / "member").exists()


def check_url(report, options, work):
    """Members meet at the v2 API of etcd 3.4. Those that cannot join get the same reason as members of etcd 3.4."""
    quorate, etcd = (options.server, options.server_flags), (install.etcd(), [*ETCD34, "--discovery-fallback=exit"])
    with Server(install.etcd(), work / "v2", free_ports(2), ["--enable-v2"]) as service:
        service.start()
        tokens = f"{service.endpoint}/v2/keys/_etcd/registry"
        request(f"{tokens}/three/_config/size", "PUT", value=3)
        url = f"{tokens}/three"
        with Cluster(work / "url", [quorate] * 3, [f"--discovery={url}"]) as cluster:
            report.check("discovery: three members find each other by a URL of etcd 3.4", *cluster.is_one())
            registered = json.loads(request(url))["node"]["nodes"]
            report.check("discovery: each member has registered its peer URL", len(registered) == 3, registered)
            for kind, (binary, own_flags) in {"quorate": quorate, "etcd": (install.etcd(), ETCD34)}.items():
                flags = [*own_flags, f"--discovery={url}", "--discovery-fallback=proxy"]
                with Member(binary, work, f"fourth-{kind}", free_ports(2), flags) as proxy:
                    check_fallback(report, f"discovery: a fourth member, {kind}, becomes a proxy", proxy, cluster.members[0].endpoint)

        request(f"{tokens}/bad/_config/size", "PUT", value="many")
        first = f"{tokens}/twice"
        request(f"{first}/_config/size", "PUT", value=2)
        for at, (name, refusing) in enumerate({
            "a full cluster": url, "a bad size": f"{tokens}/bad", "a page that is no service": f"{service.endpoint}/x",
        }.items()):
            ports = free_ports(2)
            found = [
                refusal(Member(binary, work, f"refused-{kind}-{at}", ports, [*flags, f"--discovery={refusing}"]))
                for kind, (binary, flags) in (("quorate", quorate), ("etcd", etcd))
            ]
            (status, reason, has_data), (etcd_status, etcd_reason, _) = found
            report.check(f"discovery: {name} has etcd's reason", (status, reason) == (etcd_status, etcd_reason), found)
            report.check(f"discovery: {name} leaves no data", not has_data, found)

        # The first of two members has registered, and has lost its data.
        ports = free_ports(2)
        lost = Member(*quorate[:1], work, "lost", ports, [*quorate[1], f"--discovery={first}"])
        lost.spawn()
        wait_for(lost, "waiting for more")
        lost.kill()
        found = refusal(lost)
        report.check("discovery: a member does not register twice", found == (1, "discovery: found duplicate id", False), found)


def check_fallback(report, label, proxy, member_url):
    """The proxy must pass on a write of the v2 API."""
    proxy.spawn()
    wait_for(proxy, "falling back to proxy")
    for attempt in range(START_TIMEOUT_SECS):
        try:
            request(f"{proxy.endpoint}/v2/keys/{proxy.name}", "PUT", value=attempt)
            break
        except OSError:  # It does not listen yet, or knows no member yet.
            threading.Event().wait(1)
    found = json.loads(request(f"{member_url}/v2/keys/{proxy.name}"))
    report.check(label, found["node"]["value"] == str(attempt), found)


def wait_for(member, text):
    """Waits until the log of a running member has this text."""
    waiting = threading.Event()
    for _ in range(START_TIMEOUT_SECS * 20):
        if text in member.log_text():
            return
        waiting.wait(0.05)
    raise Problem(f"not in the log of {member.name}: {text!r}\n{member.log_tail()}")


class DiscoveryServer(Server):
    """`quorate discovery`."""

    def command(self):
        return [self.binary, "discovery", "--listen-addr", f"127.0.0.1:{self.client_port}", "--data-dir", str(self.data_dir)]

    def start(self):
        self.spawn()
        self.name = "quorate discovery"
        wait_for(self, "serving discovery")
        return self


def check_own_server(report, options, work):
    """Members of quorate, and those of etcd 3.4, meet at `quorate discovery`, which restarts meanwhile."""
    with DiscoveryServer(options.server, work / "tokens", free_ports(2)) as service:
        service.start()
        for name, kind in {"quorate": (options.server, options.server_flags), "etcd 3.4": (install.etcd(), ETCD34)}.items():
            url = request(f"{service.endpoint}/new?size=3")
            service.kill()
            service.start()
            with Cluster(work / name.replace(" ", "-"), [kind] * 3, [f"--discovery={url}"]) as cluster:
                report.check(f"discovery: three members of {name} find each other by quorate discovery", *cluster.is_one())


def check_token(report, options, work):
    """Two members of quorate and one of etcd 3.7 meet at an etcd 3.7, and at a quorate."""
    quorate, etcd = (options.server, options.server_flags), (install.etcd37(), [])
    for name, (binary, flags) in {"etcd": etcd, "quorate": quorate}.items():
        with Server(binary, work / f"{name}-service", free_ports(2), flags) as service:
            service.start()
            ask(service.endpoint, "put /_etcd/registry/t/_config/size 3")
            found_by = [f"--discovery-endpoints={service.endpoint}", "--discovery-token=t"]
            with Cluster(work / f"token-{name}", [quorate, etcd, quorate], found_by) as cluster:
                report.check(f"discovery: quorate and etcd 3.7 find each other by a token at {name}", *cluster.is_one())
            found = [
                refusal(Member(own, work, f"late-{kind}-{name}", free_ports(2), [*own_flags, *found_by]))
                for kind, (own, own_flags) in (("quorate", quorate), ("etcd", etcd))
            ]
            wanted = "failed to join discovery cluster (discovery: cluster is full)"
            is_same = all((status, reason) == (1, wanted) for status, reason, _ in found)
            report.check(f"discovery: a fourth member gets etcd's reason from {name}", is_same and not found[0][2], found)


class Dns:
    """A DNS server for service records. `records` has targets and ports for each service."""

    def __init__(self, work, records):
        self.records = records
        (port,) = free_ports(1)
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", port))
        self.resolv_conf = work / "resolv.conf"
        self.resolv_conf.write_text(f"nameserver [127.0.0.1]:{port}\n")
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            query, client = self.socket.recvfrom(512)
            self.socket.sendto(self.respond(query), client)

    def respond(self, query):
        labels, at = [], 12
        while query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode())
            at += 1 + query[at]
        question = query[12 : at + 5]
        found = self.records.get(".".join(labels).removesuffix(f"._tcp.{DOMAIN}"), [])
        flags = 0x8180 if found else 0x8183
        head = query[:2] + struct.pack(">HHHHH", flags, 1, len(found), 0, 0)
        return head + question + b"".join(map(srv_record, found))


def srv_record(place):
    """A record of the name in the question."""
    target, port = place
    name = b"".join(bytes([len(label)]) + label.encode() for label in target.split(".")) + b"\0"
    data = struct.pack(">HHH", 0, 5, port) + name
    return struct.pack(">HHHIH", 0xC00C, SRV, 1, 60, len(data)) + data


def check_srv(report, options, work):
    """Members, and then quoratectl, find the members by DNS."""
    ports = [free_ports(2) for _ in range(3)]
    dns = Dns(work, {
        "_etcd-server": [("localhost", peer) for _, peer in ports],
        "_etcd-client-west": [("localhost", client) for client, _ in ports],
    })
    environment = {"QUORATE_RESOLV_CONF": dns.resolv_conf}
    # As in etcd, `localhost` in a record is another host than 127.0.0.1 in the flags.
    kinds = [
        (options.server, [*options.server_flags, f"--initial-advertise-peer-urls=http://localhost:{peer}"]) for _, peer in ports
    ]
    with Cluster(work / "srv", kinds, [f"--discovery-srv={DOMAIN}"], environment, ports) as cluster:
        report.check("discovery: three members find each other by DNS", *cluster.is_one())
        for words, wanted in {
            ("get", "a", "--print-value-only"): (0, "1\n", ""),
            ("get", "a", "--print-value-only", "--insecure-discovery=false"): None,
        }.items():
            command = [options.server, "quoratectl", *words, f"--discovery-srv={DOMAIN}", "--discovery-srv-name=west"]
            done = subprocess.run(command, env={**os.environ, **environment}, capture_output=True, text=True, timeout=30)
            said = (done.returncode, done.stdout, done.stderr)
            if wanted:
                report.check("discovery: quoratectl finds the members by DNS", said == wanted, said)
            else:
                ignored = done.stderr.count("ignoring discovered insecure endpoint \"http://localhost:")
                report.check("discovery: quoratectl ignores members without TLS if told so", ignored == 3, said)
    stranger = Member(options.server, work, "stranger", free_ports(2), [*options.server_flags, f"--discovery-srv={DOMAIN}"], environment)
    found = refusal(stranger)
    wanted = (1, 'error setting up initial cluster: cannot find local etcd member "stranger" in SRV records', False)
    report.check("discovery: a member that DNS does not name is refused", found == wanted, found)


class Proxy(socketserver.StreamRequestHandler):
    """An HTTP proxy that only knows CONNECT, for clients with the user `ann` and the password `secret`."""

    def handle(self):
        head = list(iter(lambda: self.rfile.readline().strip(), b""))
        if b"Proxy-Authorization: Basic YW5uOnNlY3JldA==" not in head:
            self.wfile.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            return
        host, port = head[0].split()[1].decode().split(":")
        with socket.create_connection((host, int(port))) as server:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            back = threading.Thread(target=copy, args=(server, self.connection))
            back.start()
            copy(self.connection, server)
            back.join()


def copy(source, target):
    """Passes on all bytes until one side closes its connection."""
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def check_secure(report, options, work):
    """Members meet at services with TLS: by URL through a proxy, and by a token with a certificate and a login."""
    authority = tls.Authority(work / "ca")
    cert, key = authority.issue("service", "IP:127.0.0.1")
    context = tls.context_for(authority.ca, (cert, key))
    flags = ["--cert-file", cert, "--key-file", key]
    with tls.SecureServer(install.etcd(), work / "v2", free_ports(2), [*flags, "--enable-v2"], context=context) as service:
        service.start()
        tls.Client(service.endpoint, authority.ca).curl("/v2/keys/t/_config/size", "-XPUT", "-dvalue=1")
        proxy = socketserver.ThreadingTCPServer(("127.0.0.1", *free_ports(1)), Proxy)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        ways = [f"--discovery={service.endpoint}/v2/keys/t", f"--discovery-proxy=http://ann:secret@127.0.0.1:{proxy.server_address[1]}"]
        # Discovery by URL trusts the authorities of the system. This variable replaces them.
        environment = {"SSL_CERT_FILE": authority.ca}
        with Member(options.server, work, "m1", free_ports(2), [*options.server_flags, *ways], environment) as member:
            member.start()
            report.check("discovery: a member registers by https through a proxy", ask(member.endpoint, "put a 1") == "OK\n")
        proxy.shutdown()
        proxy.server_close()

    etcd = install.etcd37()
    demanding = [*flags, "--trusted-ca-file", authority.ca, "--client-cert-auth"]
    for name, binary in {"etcd": etcd, "quorate": options.server}.items():
        with tls.SecureServer(binary, work / f"{name}-service", free_ports(2), demanding, context=context) as service:
            service.start()
            client = tls.Client(service.endpoint, authority.ca, (cert, key))
            for words in ("put /_etcd/registry/t/_config/size 1", "user add root:secret", "auth enable"):
                status, said = client.etcdctl(*words.split())
                if status != 0:
                    raise Problem(f"{words}: {said}")
            ways = [
                f"--discovery-endpoints={service.endpoint}", "--discovery-token=t", f"--discovery-cacert={authority.ca}",
                f"--discovery-cert={cert}", f"--discovery-key={key}", "--discovery-user=root",
            ]
            found = [
                refusal(Member(own, work, f"wrong-{kind}-{name}", free_ports(2), [*ways, "--discovery-password=wrong"]))
                for kind, own in (("quorate", options.server), ("etcd", etcd))
            ]
            report.check(f"discovery: a wrong password at {name} has etcd's reason", found[0][:2] == found[1][:2] and not found[0][2], found)
            with Member(options.server, work, f"m1-{name}", free_ports(2), [*ways, "--discovery-password=secret"]) as member:
                member.start()
                report.check(f"discovery: a member registers with a certificate and a login at {name}", ask(member.endpoint, "put a 1") == "OK\n")


def check(report, options, work):
    for part in (check_url, check_own_server, check_token, check_srv, check_secure):
        folder = work / part.__name__
        folder.mkdir()
        report.test(part, options, folder)
