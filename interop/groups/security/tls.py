"""TLS: quorate takes the certificates and flags of etcd. Clients are etcdctl, curl and Python; a member of etcd 3.7 is
one of three.

`openssl` makes the certificates, as docs/security.md describes it.
"""

import argparse
import contextlib
import json
import os
import socket
import ssl
import struct
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

CALL_TIMEOUT_SECS = 20
# Time in which connections are made while certificates are replaced.
ROTATION_SECS = 3
KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
# The database of `openssl ca`, which makes the lists of revoked certificates. With an extension they have version 2, the
# only one that etcd reads.
CA_CONFIG = """
[ca]
default_ca = only
[only]
database = index.txt
default_md = sha256
default_crl_days = 30
crl_extensions = extensions
[extensions]
authorityKeyIdentifier = keyid
"""


class Authority:
    """A directory with a CA and the certificates that it has issued."""

    def __init__(self, directory):
        self.directory = directory
        directory.mkdir()
        (directory / "ca.conf").write_text(CA_CONFIG)
        (directory / "index.txt").touch()
        self.openssl("req", "-x509", *KEY, "-days", "30", "-subj", "/CN=interop", "-keyout", "ca.key", "-out", "ca.crt")
        self.ca = str(directory / "ca.crt")

    def openssl(self, *words):
        command = [install.debian_tool("openssl", "openssl"), *words]
        install.run(command, "openssl", cwd=self.directory)

    def issue(self, name, hosts="", subject=""):
        """Issues a certificate that is valid for `hosts`, such as `IP:127.0.0.1`. Returns the paths of certificate and
        key. Without hosts it has version 1, like many client certificates that were made by hand. The subject has the
        common name `name`, unless it is given."""
        self.openssl("req", *KEY, "-subj", subject or f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.csr")
        extensions = []
        if hosts:
            (self.directory / f"{name}.ext").write_text(f"subjectAltName={hosts}\n")
            extensions = ["-extfile", f"{name}.ext"]
        by = ["-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial"]
        self.openssl("x509", "-req", "-in", f"{name}.csr", *by, "-days", "30", *extensions, "-out", f"{name}.crt")
        return str(self.directory / f"{name}.crt"), str(self.directory / f"{name}.key")

    def revoke(self, *names):
        """Writes the list of revoked certificates in DER, the only format that etcd 3.7 reads. Returns its path."""
        own = ["-config", "ca.conf", "-keyfile", "ca.key", "-cert", "ca.crt"]
        for name in names:
            self.openssl("ca", *own, "-revoke", f"{name}.crt")
        self.openssl("ca", *own, "-gencrl", "-out", "crl.pem")
        self.openssl("crl", "-in", "crl.pem", "-outform", "DER", "-out", "crl.new")
        os.replace(self.directory / "crl.new", self.directory / "crl.der")
        return str(self.directory / "crl.der")


class SecureServer(Server):
    """A server whose clients use TLS. `context` is Python's TLS context for it."""

    def __init__(self, *arguments, context, **named):
        super().__init__(*arguments, **named)
        self.context = context

    @property
    def endpoint(self):
        return f"https://127.0.0.1:{self.client_port}"

    def _cluster_version_decided(self):
        try:
            with urllib.request.urlopen(self.endpoint + "/version", timeout=2, context=self.context) as response:
                return b"not_decided" not in response.read()
        except (OSError, ValueError):
            return False


def context_for(ca, certificate=None):
    context = ssl.create_default_context(cafile=ca)
    if certificate:
        context.load_cert_chain(*certificate)
    return context


def call(command):
    """Runs a program. Returns its status, and its output with its errors."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("ETCDCTL_")}
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment, timeout=CALL_TIMEOUT_SECS
    )
    return done.returncode, done.stdout


class Client:
    """Runs etcdctl and curl against a server, with these files."""

    def __init__(self, endpoint, ca, certificate=None):
        self.endpoint = endpoint
        certificate = certificate or (None, None)
        self.files = {"--cacert": ca, "--cert": certificate[0], "--key": certificate[1]}

    def flags(self):
        return [word for flag, path in self.files.items() if path for word in (flag, path)]

    def etcdctl(self, *words):
        return call([install.newest_etcdctl(), "--endpoints", self.endpoint, "--command-timeout=5s", *self.flags(), *words])

    def curl(self, path, *words):
        curl = install.debian_tool("curl", "curl")
        return call([curl, "--silent", "--show-error", "--max-time", "10", *self.flags(), *words, self.endpoint + path])


def check(report, options, work):
    authority = Authority(work / "ca")
    report.test(check_clients, options, work, authority)
    report.test(check_rotation, options, work)
    report.test(check_new_ca, options, work)
    report.test(check_starts, options, work, authority)
    report.test(check_files, options, work, authority)
    report.test(check_odd_clients, options, work, authority)
    report.test(check_names, options, work, authority)
    report.test(check_members, options, work, authority)
    report.test(check_switch, options, work, authority)


def check_clients(report, options, work, authority):
    """Clients must have a certificate that is not revoked."""
    server, good, lost = authority.issue("server", "IP:127.0.0.1"), authority.issue("good"), authority.issue("lost")
    flags = [
        "--cert-file", server[0], "--key-file", server[1], "--trusted-ca-file", authority.ca, "--client-cert-auth",
        "--client-crl-file", authority.revoke(), *options.server_flags,
    ]
    context = context_for(authority.ca, good)
    with SecureServer(options.server, work / "clients.etcd", free_ports(2), flags, context=context).start() as running:
        client, revoked = Client(running.endpoint, authority.ca, good), Client(running.endpoint, authority.ca, lost)
        report.check("tls: etcdctl puts with a certificate", *expect(client.etcdctl("put", "a", "1"), "OK"))
        report.check("tls: etcdctl gets with a certificate", *expect(client.etcdctl("get", "a"), "a\n1"))
        report.check("tls: curl speaks HTTP/2", *expect(client.curl("/health", "--write-out", " %{http_version}"), '{"health":"true","reason":""} 2'))
        report.check("tls: curl speaks HTTP/1.1", *expect(client.curl("/health", "--http1.1"), '{"health":"true","reason":""}'))
        without = Client(running.endpoint, authority.ca)
        report.check("tls: etcdctl without a certificate is refused", *refused(without.etcdctl("get", "a")))
        report.check("tls: curl without a certificate is refused", *refused(without.curl("/version")))
        log = running.log_text()
        report.check("tls: the log names the refusal", "tls: client didn't provide a certificate" in log, running.log_tail())
        secure = "serving client traffic securely" in log and "serving client traffic insecurely" not in log
        report.check("tls: the log says that clients are served securely", secure, running.log_tail())
        report.check("tls: a certificate works before it is revoked", *expect(revoked.etcdctl("get", "a"), "a\n1"))
        authority.revoke("lost")
        report.check("tls: a revoked certificate is refused without a restart", *refused(revoked.etcdctl("get", "a")))
        report.check("tls: other certificates still work", *expect(client.etcdctl("get", "a"), "a\n1"))
        log = running.log_text()
        is_named = "transport: certificate serial" in log and "rejected connection on client endpoint" in log
        report.check("tls: the log names the revoked certificate", is_named, running.log_tail())


def check_rotation(report, options, work):
    """New certificates are used without a restart, and no connection fails meanwhile. (etcd refuses connections until both
    files are replaced, so it fails this check.)"""
    old, new = Authority(work / "old"), Authority(work / "new")
    first, second = old.issue("server", "IP:127.0.0.1"), new.issue("server", "IP:127.0.0.1")
    both = work / "both.crt"
    both.write_text(Path(old.ca).read_text() + Path(new.ca).read_text())
    context = context_for(str(both))
    flags = ["--cert-file", first[0], "--key-file", first[1], *options.server_flags]
    failures, count, stop = [], [0], threading.Event()

    def connect(endpoint):
        while not stop.is_set():
            try:
                with urllib.request.urlopen(endpoint + "/version", timeout=5, context=context) as response:
                    response.read()
                count[0] += 1
            except OSError as error:
                failures.append(str(error))

    with SecureServer(options.server, work / "rotation.etcd", free_ports(2), flags, context=context).start() as running:
        connecting = threading.Thread(target=connect, args=[running.endpoint])
        connecting.start()
        try:
            time.sleep(ROTATION_SECS / 3)
            # The two files are replaced one after the other, as a script would do it.
            for replaced, by in zip(first, second, strict=True):
                os.replace(by, replaced)
                time.sleep(ROTATION_SECS / 3)
        finally:
            stop.set()
            connecting.join()
        report.check(f"tls: {count[0]} connections, none fails while the certificate is replaced", count[0] > 10 and not failures, "\n".join(failures[:5]))
        renewed = Client(running.endpoint, new.ca).curl("/health")
        report.check("tls: the new certificate is used without a restart", *expect(renewed, '{"health":"true","reason":""}'))
        report.check("tls: the old certificate is gone", *refused(Client(running.endpoint, old.ca).curl("/health")))


def check_starts(report, options, work, authority):
    """Starts with wrong files, with generated certificates, and with the flags of kubeadm."""
    cert, key = authority.issue("start", "IP:127.0.0.1,DNS:localhost")
    context = context_for(authority.ca, (cert, key))

    def server(name, flags):
        return SecureServer(options.server, work / f"{name}.etcd", free_ports(2), [*flags, *options.server_flags], context=context)

    wrong = server("wrong", ["--cert-file", cert, "--key-file", authority.ca])
    try:
        wrong.start()
        report.fail("tls: a wrong key file stops the start", "the server has started")
    except Problem:
        log = wrong.log_text()
        is_named = authority.ca in log and "found a certificate rather than a key" in log
        report.check("tls: a wrong key file stops the start, and is named", is_named, wrong.log_tail())
    finally:
        wrong.kill()

    generated = server("generated", ["--auto-tls"])
    generated.context = ssl.create_default_context()
    generated.context.check_hostname, generated.context.verify_mode = False, ssl.CERT_NONE
    with generated.start() as running:
        own = running.data_dir / "fixtures" / "client" / "cert.pem"
        put = Client(running.endpoint, str(own)).etcdctl("put", "a", "1")
        report.check("tls: with --auto-tls clients can trust the generated certificate", *expect(put, "OK"))

    # The command of kubeadm's static pod (cmd/kubeadm/app/phases/etcd/local.go), with other ports.
    kubeadm = server("kubeadm", [])
    metrics = free_ports(1)[0]
    kubeadm.flags = [
        f"--advertise-client-urls=https://127.0.0.1:{kubeadm.client_port}", f"--cert-file={cert}", "--client-cert-auth=true",
        "--feature-gates=InitialCorruptCheck=true", f"--initial-advertise-peer-urls=https://127.0.0.1:{kubeadm.peer_port}",
        f"--initial-cluster=m1=https://127.0.0.1:{kubeadm.peer_port}", f"--key-file={key}",
        f"--listen-client-urls=https://127.0.0.1:{kubeadm.client_port},https://127.0.0.2:{kubeadm.client_port}",
        f"--listen-metrics-urls=http://127.0.0.1:{metrics}", f"--listen-peer-urls=https://127.0.0.1:{kubeadm.peer_port}",
        "--name=m1", f"--peer-cert-file={cert}", "--peer-client-cert-auth=true", f"--peer-key-file={key}",
        f"--peer-trusted-ca-file={authority.ca}", "--snapshot-count=10000", f"--trusted-ca-file={authority.ca}",
        "--watch-progress-notify-interval=5s", *options.server_flags,
    ]
    with kubeadm.start() as running:
        report.check("tls: the flags of kubeadm start a member", *expect(Client(running.endpoint, authority.ca, (cert, key)).etcdctl("put", "a", "1"), "OK"))
        report.check("tls: its metrics are served without TLS", *expect(call(["curl", "--silent", f"http://127.0.0.1:{metrics}/readyz"]), "ok"))


def check_files(report: Report, options: argparse.Namespace, work: Path, authority: Authority) -> None:
    """Odd files and suites with which etcd starts, and files that are refused by name."""
    folder = authority.directory
    for name, bits in (("rsa", 2048), ("short", 1024)):
        own = ["-subj", f"/CN={name}", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", f"{name}.key", "-out", f"{name}.crt"]
        authority.openssl("req", "-x509", "-newkey", f"rsa:{bits}", "-nodes", *own)
    authority.openssl("rsa", "-in", "rsa.key", "-traditional", "-aes128", "-passout", "pass:word", "-out", "locked.key")
    authority.openssl("pkey", "-in", "rsa.key", "-outform", "DER", "-out", "der.key")
    cert = (folder / "rsa.crt").read_text()
    (folder / "odd.key").write_text((folder / "rsa.key").read_text().replace("PRIVATE KEY", "RSA PRIVATE KEY"))
    (folder / "cut.crt").write_text(cert + cert[:300])

    def server(program: str | Path, name: str, cert: str, key: str, *more: str) -> SecureServer:
        flags = ["--cert-file", str(folder / cert), "--key-file", str(folder / key), *more]
        return SecureServer(program, work / f"{name}.etcd", free_ports(2), flags, context=context_for(str(folder / "rsa.crt")))

    suites = "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    for name, program in (("etcd", install.etcd37()), ("quorate", options.server)):
        with server(program, f"odd-{name}", "cut.crt", "odd.key", suites).start() as running:
            asked = Client(running.endpoint, str(folder / "rsa.crt")).curl("/health", "--tls-max", "1.2")
            report.check(f"tls: {name} serves with a weak suite, a cut bundle and a mislabelled key", *expect(asked, '"true"', is_part=True))
            log = running.log_text()
    report.check("tls: the log names what is left out", "weak TLS cipher suites are left out" in log and "cut off" in log, log)
    for cert, key, why in (("rsa.crt", "locked.key", "it is encrypted"), ("rsa.crt", "der.key", "is DER"), ("short.crt", "short.key", "has 1024 bits")):
        status, said = call(server(options.server, key, cert, key).command())
        report.check(f"tls: a key is refused because it {why.removeprefix('it ')}", status == 1 and why in said, said)


def check_odd_clients(report: Report, options: argparse.Namespace, work: Path, authority: Authority) -> None:
    """Clients that etcd serves: with a server name that is no host name, with one rare curve, with files from pipes."""
    cert, key = authority.issue("odd-clients", "IP:127.0.0.1")
    flags = ["--cert-file", cert, "--key-file", key, "--trusted-ca-file", authority.ca, "--client-cert-auth"]
    # With X448 first, the server asks for another key, and gets a second hello.
    ways = ["-tls1_2", "-tls1_3", "-groups X448:P-256", "-max_send_frag 512 -groups ffdhe4096:P-256"]
    handshakes = [f"-servername {name} {way}" for name in ("etcd:2379", "127.0.0.1:2379", "[::1]") for way in ways]
    handshakes += ["-tls1_3 -groups P-521", "-tls1_2 -groups P-521:P-256"]
    for name, program in (("etcd", install.etcd37()), ("quorate", options.server)):
        context = context_for(authority.ca, (cert, key))
        with SecureServer(program, work / f"odd-clients-{name}.etcd", free_ports(2), flags, context=context).start() as running:
            client = ["openssl", "s_client", "-quiet", "-connect", f"127.0.0.1:{running.client_port}", "-cert", cert, "-key", key]
            for words in handshakes:
                request = "GET /version HTTP/1.0\r\n\r\n"
                done = subprocess.run([*client, *words.split()], input=request, capture_output=True, text=True, timeout=CALL_TIMEOUT_SECS)
                report.check(f"tls: {name} serves openssl {words}", "etcdserver" in done.stdout, done.stderr + running.log_tail())
            script = r"""$0 --endpoints $1 --cacert <(printf '\357\273\277'; cat $2) --cert <(cat $3) --key <(cat $4) put a 1"""
            piped = call(["bash", "-c", script, str(options.ctl), running.endpoint, authority.ca, cert, key])
            report.check(f"tls: quoratectl reaches {name} with files from pipes, and a byte order mark", *expect(piped, "OK"))


class ResolvingServer(Server):
    """A server that asks the DNS servers of the file `resolv.conf` beside its data directory."""

    def command(self) -> list[str]:
        return ["env", f"QUORATE_RESOLV_CONF={self.data_dir.with_name('resolv.conf')}", *super().command()]


def check_names(report: Report, options: argparse.Namespace, work: Path, authority: Authority) -> None:
    """A peer's certificate may match any name of its address, as for a pod behind two services."""
    cert, key = authority.issue("pod", "IP:127.0.0.1")
    port, peer_port = free_ports(2)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as dns:
        dns.bind(("127.0.0.1", 0))
        threading.Thread(target=serve_names, args=[dns, ["m1.clients.ns.svc", "m1.peers.ns.svc"]], daemon=True).start()
        (work / "resolv.conf").write_text(f"nameserver [127.0.0.1]:{dns.getsockname()[1]}\n")
        url = f"https://127.0.0.1:{peer_port}"
        flags = [
            "--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", authority.ca, "--name=m1",
            f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=m1={url}",
        ]
        with ResolvingServer(options.server, work / "names.etcd", (port, peer_port), flags).start():
            asked = {
                service: Client(url, authority.ca, authority.issue(service, f"DNS:*.{service}.ns.svc")).curl("/version", "--interface", "127.0.0.77")
                for service in ("peers", "others")
            }
            report.check("tls: a peer's certificate may match the second name of its address", *expect(asked["peers"], "etcdserver", is_part=True))
            report.check("tls: it must match one of them", *refused(asked["others"]))
            said = call([options.ctl, "--endpoints", url, "--cacert", authority.ca, "--command-timeout=1s", "get", "a"])[1]
            report.check("tls: a client at the port for peers is told so", "this port is for other members" in said, said)


def serve_names(dns: socket.socket, names: list[str]) -> None:
    """Responds to each query with these names of an address, until the socket is closed."""
    encoded = [b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0" for name in names]
    records = b"".join(struct.pack(">HHHIH", 0xC00C, 12, 1, 60, len(name)) + name for name in encoded)
    with contextlib.suppress(OSError):
        while True:
            query, client = dns.recvfrom(512)
            dns.sendto(query[:2] + struct.pack(">HHHHH", 0x8180, 1, len(names), 0, 0) + query[12:] + records, client)


class Cluster:
    """Members of one cluster, with their data in `work`. `flags` are for all of them."""

    def __init__(self, programs, work, context, flags, peer_scheme="https"):
        work.mkdir()
        self.ports = [free_ports(2) for _ in programs]
        self.peer_urls = [f"{peer_scheme}://127.0.0.1:{peer}" for _, peer in self.ports]
        self.members = []
        initial = ",".join(f"m{at}={url}" for at, url in enumerate(self.peer_urls, 1))
        for at, (program, ports, url) in enumerate(zip(programs, self.ports, self.peer_urls, strict=True), 1):
            # The peer certificate needs a listener with TLS, also while the members still use http.
            listen = url if peer_scheme == "https" else f"{url},{url.replace('http', 'https', 1)}"
            own = ["--name", f"m{at}", "--listen-peer-urls", listen, "--initial-advertise-peer-urls", url, "--initial-cluster", initial]
            self.members.append(SecureServer(program, work / f"m{at}.etcd", ports, [*own, *flags], context=context))

    def __enter__(self):
        for member in self.members:
            member.spawn()
        for member in self.members:
            member.wait_ready()
        return self

    def __exit__(self, *_):
        for member in self.members:
            member.kill()


def check_members(report, options, work, authority):
    """Two members of quorate and one of etcd 3.7 verify each other, and each of them leads."""
    cert, key = authority.issue("member", "IP:127.0.0.1")
    programs = [options.server, options.server, install.etcd37()]
    context = context_for(authority.ca, (cert, key))
    clients = ["--cert-file", cert, "--key-file", key, "--trusted-ca-file", authority.ca]
    ways = {
        "certificates of their own": [
            "--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", authority.ca,
            "--peer-client-cert-auth", "--peer-cert-allowed-cn", "member",
        ],
        "generated certificates": ["--peer-auto-tls"],
    }
    for way, flags in ways.items():
        with Cluster(programs, work / way.split()[0], context, [*clients, *flags]) as cluster:
            client = Client(",".join(member.endpoint for member in cluster.members), authority.ca, (cert, key))
            for at, member in enumerate(cluster.members, 1):
                name = f"tls: with {way}, m{at} "
                report.check(name + "leads", *lead(client, member.endpoint))
                own = Client(member.endpoint, authority.ca, (cert, key))
                report.check(name + "writes", *expect(own.etcdctl("put", f"k{at}", "1"), "OK"))
            for at, member in enumerate(cluster.members, 1):
                got = Client(member.endpoint, authority.ca, (cert, key)).etcdctl("get", "k", "--prefix", "--keys-only")
                report.check(f"tls: with {way}, m{at} has all writes", *expect((got[0], got[1].replace("\n\n", " ")), "k1 k2 k3"))


def check_new_ca(report: Report, options: argparse.Namespace, work: Path) -> None:
    """Three members get another CA by the steps of docs/security.md, without a restart. A client writes after each step."""
    old, new = Authority(work / "old-ca"), Authority(work / "new-ca")
    first, second = old.issue("member", "IP:127.0.0.1"), new.issue("member", "IP:127.0.0.1")
    ca, cert, key, both = (str(work / name) for name in ("live-ca.crt", "live.crt", "live.key", "both-cas.crt"))

    def replace(path: str, *sources: str) -> None:
        Path(f"{path}.new").write_text("".join(Path(source).read_text() for source in sources))
        os.replace(f"{path}.new", path)

    for path, *sources in ((ca, old.ca), (cert, first[0]), (key, first[1]), (both, old.ca, new.ca)):
        replace(path, *sources)
    flags = [f"--{side}{flag}" for side in ("", "peer-") for flag in (f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca}")]
    with Cluster([options.server] * 3, work / "new-ca-members", context_for(both, first), flags) as cluster:
        members = cluster.members

        def writers(certificate: tuple[str, str]) -> int:
            """How many members take a write of a new connection with this certificate."""
            body = ["--data", '{"key": "YQ=="}']
            return sum("revision" in Client(member.endpoint, both, certificate).curl("/v3/kv/put", *body)[1] for member in members)

        def counts() -> list[int]:
            return [writers(first), writers(second)]

        report.check("new CA: at first only the old CA is trusted", (found := counts()) == [3, 0], found)
        replace(ca, old.ca, new.ca)
        report.check("new CA: a file with both makes both trusted", (found := counts()) == [3, 3], found)
        Path(ca).write_text(Path(old.ca).read_text() + Path(new.ca).read_text()[:200])
        report.check("new CA: a half-written file changes nothing", (found := counts()) == [3, 3], found)
        replace(ca, old.ca, new.ca)
        replace(cert, second[0])
        replace(key, second[1])
        report.check("new CA: the members serve with new certificates", (found := counts()) == [3, 3], found)
        replace(ca, new.ca)
        report.check("new CA: the old CA is no longer trusted", (found := counts()) == [0, 3], found)
        at_peer_ports = [[Client(url, both, each).curl("/version")[0] == 0 for url in cluster.peer_urls] for each in (first, second)]
        report.check("new CA: nor is it at the ports for peers", at_peer_ports == [[False] * 3, [True] * 3], at_peer_ports)

        # The metrics follow within ten seconds. The members dial rarely, so the peers' side may never read the file with both.
        wanted = [f'quorate_tls_trusted_authorities{{flag="{side}trusted-ca-file"}} 1\n' for side in ("", "peer-")]
        wanted.append('quorate_tls_ca_reloads_total{flag="trusted-ca-file"} 2\n')
        deadline, missing = time.monotonic() + CALL_TIMEOUT_SECS, wanted
        while missing and time.monotonic() < deadline:
            time.sleep(0.5)
            pages = [Client(member.endpoint, new.ca, second).curl("/metrics")[1] for member in members]
            missing = [line for line in wanted for page in pages if line not in page]
        report.check("new CA: the metrics count the changes", not missing, missing)
        logs = [member.log_text() for member in members]
        is_told = all(log.count("reloaded the trusted CA file") in (3, 4) and "cut off or damaged" in log for log in logs)
        report.check("new CA: the log has a line for each change, and warns of the broken file", is_told, members[0].log_tail())

        # The members' connections are older than the change. A fourth member has only ever known the new CA, so each
        # connection from and to it proves that the others accept and dial with it.
        ports = free_ports(2)
        url = f"https://127.0.0.1:{ports[1]}"
        everyone = Client(",".join(member.endpoint for member in members), new.ca, second)
        added = everyone.etcdctl("member", "add", "m4", "--learner", f"--peer-urls={url}")
        initial = ",".join(f"m{at}={each}" for at, each in enumerate([*cluster.peer_urls, url], 1))
        own = ["--name=m4", f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}", f"--initial-cluster={initial}"]
        own.append("--initial-cluster-state=existing")
        with SecureServer(options.server, work / "new-ca-members/m4.etcd", ports, [*own, *flags], context=context_for(new.ca, second)).start() as fourth:
            read = Client(fourth.endpoint, new.ca, second).etcdctl("get", "a", "--consistency=s", "--keys-only")
            report.check("new CA: a new member joins, and gets the data", added[0] == 0 and expect(read, "a")[0], f"{added}\n{read}")


def lead(client, wanted):
    """Moves leadership to a member. Returns success and an explanation."""
    status, said = client.etcdctl("endpoint", "status", "--write-out=json")
    if status != 0:
        return False, f"status {status}\n{said}"
    found = {one["Endpoint"]: one["Status"] for one in json.loads(said)}
    ids = {endpoint: status["header"]["member_id"] for endpoint, status in found.items()}
    if found[wanted]["leader"] == ids[wanted]:
        return True, ""
    return expect(client.etcdctl("move-leader", f"{ids[wanted]:x}"), "Leadership transferred", is_part=True)


def check_switch(report, options, work, authority):
    """A running cluster changes from http to https between its members, one member after the other, and keeps serving."""
    cert, key = authority.issue("switched", "IP:127.0.0.1")
    context = context_for(authority.ca, (cert, key))
    clients = ["--cert-file", cert, "--key-file", key, "--trusted-ca-file", authority.ca]
    peers = ["--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", authority.ca]
    programs = [options.server] * 3
    with Cluster(programs, work / "switch", context, [*clients, *peers], "http") as cluster:
        client = Client(",".join(member.endpoint for member in cluster.members), authority.ca, (cert, key))
        listed = client.etcdctl("member", "list")[1]
        ids = {line.split(", ")[2]: line.split(", ")[0] for line in listed.splitlines()}
        for at, (member, url) in enumerate(zip(cluster.members, cluster.peer_urls, strict=True), 1):
            secure = url.replace("http", "https", 1)
            own = Client(member.endpoint, authority.ca, (cert, key))
            updated = own.etcdctl("member", "update", ids[f"m{at}"], f"--peer-urls={secure}")
            report.check(f"tls: m{at} advertises https", *expect(updated, "updated", is_part=True))
            member.stop()
            member.flags += ["--listen-peer-urls", secure, "--initial-advertise-peer-urls", secure]
            member.start()
            report.check(f"tls: m{at} serves after it has changed to https", *expect(own.etcdctl("put", f"k{at}", "1"), "OK"))
        listed = client.etcdctl("member", "list")[1]
        report.check("tls: all members are connected by https", listed.count("https://") == 6, listed)


def expect(response, wanted, is_part=False):
    """Success and an explanation: the program has succeeded, and its output is as expected."""
    status, said = response
    found = wanted in said if is_part else wanted == said.strip()
    return status == 0 and found, f"status {status}, expected {wanted!r}:\n{said}"


def refused(response):
    """Success and an explanation: the program has failed by itself, not by a signal."""
    status, said = response
    return status > 0, f"status {status}:\n{said}"
