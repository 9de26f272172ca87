"""Compares quoratectl with etcdctl for the v2 API.

Debian's etcdctl 3.4 with ETCDCTL_API=2 and quoratectl run the same command lines, each against a new server with the same
addresses: ctl2.txt on one member, and ctl2-members.txt on three. Exit status, standard output and standard error must be
equal. Only times, and ids of members that were added, are masked.

Both programs run against Debian's etcd 3.4 and against quorate, and all four outputs must be the same.

Then members die, a key is watched while it changes, and backups are restored.
"""

import json
import os
import re
import signal
import socket
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups.security.tls import Authority, SecureServer, context_for
from groups.tools.ctl import Line
from groups.tools.etcdctl import Command, difference, read_commands
from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

LINES = Path(__file__).resolve().parent / "ctl2.txt"
MEMBER_LINES = LINES.with_name("ctl2-members.txt")
# How many command lines must be equal.
EQUAL_MIN = 330
TIMEOUT_SECS = 30
ETCD_FLAGS = ["--enable-v2", "--logger=zap"]

# Intended differences: each reason with a pattern for command lines.
DIFFERENCES = {
    "an endpoint needs no scheme": r"^--endpoints \{host\}",
    "etcdctl forgets the name of `help`": r"^help (help|--nothing)",
    "--roles takes a list, as guides write it": r"^user get ben",
    "the new password of an unknown user creates the user: quoratectl says so": r"^user passwd nobody",
    "`import` exists, as in etcdctl 2.x": r"^import",
}

# Lines that fail on both servers with different errors: the reason, and the error of quorate. With those of
# v2/differences_test.go there may be ten.
SERVER_DIFFERENCES = {
    "--no-sync get /{long}": ("etcd resets a connection whose first line is very long", r"Error:  100: Key not found \(/(long)+\) \[\d+\]\n"),
    "--no-sync --endpoints {endpoint} member add m4 {free}": (
        "etcd 3.4 adds no member while one is away; etcd 3.7 needs only a quorum",
        r"membership: (ID|peerURL) exists\n",
    ),
    "--no-sync --endpoints {endpoint} member update {new} {free}": ("etcd responds with 500 for a removed member", r"No such member: \*\n"),
}

# What is not compared: `import` in the list of commands, and messages of the program that etcdctl starts to hide a
# password while it is typed.
IGNORED = re.compile(r"^(?:   import .*|stty: .*)\n", re.M)
MASKS = [
    # Each program reports malformed JSON in the words of its parser.
    (re.compile(r"invalid character .* after top-level value|invalid JSON \(.*\): does the endpoint serve the v2 API\?"), "<no JSON>"),
    (re.compile(r'"ttl":\d+'), '"ttl":*'),
    (re.compile(r"^TTL: [1-9]\d*$", re.M), "TTL: *"),
    (re.compile(r'"expiration":"[^"]*"'), '"expiration":*'),
    # quoratectl hides passwords.
    (re.compile(r'(\\"password\\":\\")[^"]*\\"'), r"\1*"),
    (re.compile(r"isLeader=(true|false)"), "isLeader=*"),
    (re.compile(r"read tcp \S+->\S+: read:"), "read tcp:"),
    # A reset can reach Go's client while it still writes.
    (re.compile(r"(net/http: HTTP/1.x transport connection broken: )?write tcp \S+->\S+: write:"), "read tcp:"),
    # Newer versions of Go say more about a certificate, or less.
    (re.compile(r"tls: failed to verify certificate: | \(possibly because of .*?\)$", re.M), ""),
]
NEW_ID = re.compile(r"with ID ([0-9a-f]+) to cluster")
# No password may be printed. All of them begin like this.
PASSWORD = "secret"


class Run:
    """Runs lines with one program. `endpoints` is for lines that name no server."""

    def __init__(self, program, folder, endpoints, **places):
        self.program, self.folder, self.endpoints = str(program), folder, endpoints
        self.places = {"new": "0", **places}

    def filled(self, word):
        return re.sub(r"\{([a-z]+)\}", lambda found: self.places.get(found[1], found[0]), word)

    def start(self, line, **options):
        """Starts a command line."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("ETCD_", "ETCDCTL_"))}
        environment |= {"ETCDCTL_API": "2"} | {name: self.filled(value) for name, value in line.variables.items()}
        names_server = any(word.startswith(("--endpoint", "--peers", "-C")) for word in line.words)
        if not names_server and not any(name.startswith(("ETCDCTL_ENDPOINT", "ETCDCTL_PEERS")) for name in line.variables):
            environment["ETCDCTL_ENDPOINTS"] = self.endpoints
        return subprocess.Popen(
            [self.program, *map(self.filled, line.words)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            cwd=self.folder,
            **options,
        )

    def output(self, line):
        """Runs a line, and returns exit status, standard output and standard error, with changing values masked."""
        process = self.start(line)
        stdout, stderr = line.communicate(process)
        stdout, stderr = (stdout.decode(), stderr.decode())
        if PASSWORD in stdout + stderr and self.program != install.etcdctl():
            raise Problem(f"quoratectl has printed a password: {line.name}\n{stdout}{stderr}")
        if added := NEW_ID.search(stdout):
            self.places["new"] = added[1]
        return (process.returncode, self.mask(line, stdout), self.mask(line, stderr))

    def mask(self, line, text):
        text = IGNORED.sub("", text)
        for pattern, replacement in MASKS:
            text = pattern.sub(replacement, text)
        if self.places["new"] != "0":
            text = text.replace(self.places["new"], "*")
        # The order of members depends on their ids, and that of keys on chance.
        text = re.sub(r'(?<=ETCD_INITIAL_CLUSTER=")[^"]*', lambda found: ",".join(sorted(found[0].split(","))), text)
        is_unordered = "ls" in line.words and "--sort" not in line.words or {"member", "cluster-health"} & set(line.words)
        if is_unordered and not text.startswith(("NAME:", "Incorrect Usage")):
            text = "".join(sorted(text.splitlines(keepends=True)))
        return text


class Member(Server):
    """One of several members that start together."""

    def __init__(self, binary, folder, name, members, flags):
        cluster = ",".join(f"{other}=http://127.0.0.1:{ports[1]}" for other, ports in members.items())
        super().__init__(binary, folder / name, members[name], ["--name", name, "--initial-cluster", cluster, *flags])


class Cluster:
    """Three members."""

    def __init__(self, binary, folder, ports, flags):
        names = {f"m{at + 1}": ports[at * 2 : at * 2 + 2] for at in range(3)}
        self.members = [Member(binary, folder, name, names, flags) for name in names]

    def __enter__(self):
        for member in self.members:
            member.spawn()
        for member in self.members:
            member.wait_ready()
        return self

    def __exit__(self, *_):
        for member in self.members:
            member.kill()

    @property
    def endpoints(self):
        return ",".join(member.endpoint for member in self.members)


def outputs(program, lines, binary, flags, work, ports):
    """Runs all lines against a new server."""
    work.mkdir()
    with socket.create_server(("127.0.0.1", ports[3])), Server(binary, work / "data", ports[:2], flags) as server:
        server.start()
        dead, silent, free = (f"http://127.0.0.1:{port}" for port in ports[2:5])
        places = {"endpoint": server.endpoint, "host": f"127.0.0.1:{ports[0]}", "dead": dead, "silent": silent, "free": free, "long": "long" * 2500}
        run = Run(program, work, server.endpoint, **places)
        said = [run.output(line) for line in lines]
        if server.process.poll() is not None:
            raise Problem(f"the server ended\n{server.log_tail()}")
    return said


def member_outputs(program, lines, binary, flags, work, ports):
    """Runs all lines against three new members."""
    work.mkdir()
    with Cluster(binary, work, ports, flags) as cluster:
        # A new member is refused until the others have been connected for 5 s.
        time.sleep(6)
        run = Run(program, work, cluster.endpoints, endpoint=cluster.members[0].endpoint, free=f"http://127.0.0.1:{ports[6]}")
        return [run.output(line) for line in lines]


def check(report, options, work):
    etcdctl = install.etcdctl()
    link = work / "etcdctl"
    link.symlink_to(options.ctl)
    servers = {"etcd 3.4": (install.etcd(), ETCD_FLAGS), "quorate": (options.v2_server or options.server, options.server_flags)}
    equal, used = 0, {}
    for path, run, ports in ((LINES, outputs, free_ports(5)), (MEMBER_LINES, member_outputs, free_ports(7))):
        lines = [Line(command) for command in read_commands(path)]
        expected = None
        for at, (server, (binary, flags)) in enumerate(servers.items()):
            folder = work / f"{path.stem}-{at}"
            folder.mkdir()
            for name, program in (("etcdctl", etcdctl), ("quoratectl", link)):
                found = run(program, lines, binary, flags, folder / name, ports)
                if expected is None:
                    expected = found
                    continue
                for line, wanted, actual in zip(lines, expected, found, strict=True):
                    reason = next((reason for reason, pattern in DIFFERENCES.items() if re.search(pattern, line.name)), None)
                    if server == "quorate" and (known := SERVER_DIFFERENCES.get(line.name.partition("  [")[0])):
                        is_known = actual[:2] == wanted[:2] and re.fullmatch(known[1], actual[2]) is not None
                        report.check(f"{name}, {server}: {line.name} differs: {known[0]}", is_known, difference(wanted, actual))
                    elif reason is None:
                        equal += report.check(f"{name}, {server}: {line.name}", wanted == actual, difference(wanted, actual))
                    elif name == "quoratectl":
                        used[reason] = used.get(reason, 0) + (wanted != actual)
    for reason in DIFFERENCES:
        report.check(f"{used.get(reason, 0)} lines differ: {reason}", used.get(reason, 0) > 0, "no line differs any more: remove it from the list")
    report.check(f"{equal} lines are equal", equal >= EQUAL_MIN, f"expected at least {EQUAL_MIN}")
    check_words(report, link, work)
    for server, (binary, flags) in servers.items():
        check_dead_members(report, server, etcdctl, link, binary, flags, work)
        check_watches(report, server, etcdctl, link, binary, flags, work)
    check_without_v2(report, etcdctl, link, work)
    check_certificates(report, etcdctl, link, work)
    check_import(report, link, work)
    check_backups(report, options, etcdctl, link, work)


def line(text):
    return Line(Command(0, text))


def check_words(report, program, work):
    """Words that only the v2 API has need no variable. The others belong to the API that the variable names."""
    with Server(install.etcd(), work / "words", free_ports(2), ETCD_FLAGS) as server:
        run = Run(program, work, server.start().endpoint)

        def said(text, api):
            status, stdout, _ = run.output(line(f"ETCDCTL_API={api} {text}"))
            return status, stdout

        for api in ("", "3", "2"):
            said("set /api old", api)
            found = [said(text, api) for text in ("ls", "rm /api", "cluster-health")]
            expected = [(0, "/api\n"), (0, "PrevNode.Value: old\n")]
            report.check(f"ETCDCTL_API={api or '(empty)'}: v2's own words work", found[:2] == expected and found[2][0] == 0, found)
        run.output(line("set /both v2"))
        said("put /both v3", "3")
        found = [said("get /both", api) for api in ("", "3", "2")]
        report.check("`get` depends on ETCDCTL_API", found == [(0, "/both\nv3\n")] * 2 + [(0, "v2\n")], found)


def check_dead_members(report, server, etcdctl, program, binary, flags, work):
    folder = work / f"dead-{binary_name(binary)}"
    folder.mkdir()
    with Cluster(binary, folder, free_ports(6), flags) as cluster:
        runs = [Run(name, folder, cluster.endpoints) for name in (etcdctl, program)]
        for dead, (status, last) in enumerate([(0, "cluster is healthy"), (5, "cluster is degraded"), (5, "cluster is unavailable")]):
            if dead:
                cluster.members[3 - dead].kill()
                wait_for_health(cluster.members[0], dead < 2)
            expected, found = (run.output(line("cluster-health")) for run in runs)
            name = f"{server}: cluster-health with {dead} dead of three members: {last}"
            report.check(name, expected == found and found[0] == status and last in found[1], difference(expected, found))


def binary_name(binary):
    return Path(binary).name


def wait_for_health(member, wanted):
    """Waits until a member has noticed whether there is a leader."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while time.monotonic() < deadline:
        try:
            with urllib.request.urlopen(member.endpoint + "/health", timeout=10) as response:
                healthy = str(json.load(response)["health"]).lower() == "true"
        except OSError:
            healthy = False
        if healthy == wanted:
            return
        time.sleep(0.1)
    raise Problem(f"the member's health did not become {wanted}")


def check_watches(report, server, etcdctl, program, binary, flags, work):
    with Server(binary, work / f"watch-{binary_name(binary)}", free_ports(2), flags) as member:
        endpoint = member.start().endpoint
        shown = "-- sh -c 'echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE'"
        commands = ["watch /live", "watch -r /live", f"exec-watch -r /live {shown}"]
        expected = [b"now\n", b"[set] /live\n", b"set /live now\n"]
        found = watched(Run(etcdctl, work, endpoint), commands)
        report.check(f"{server}: etcdctl's watches see a change", found == [(text, 0) for text in expected], found)
        # etcdctl runs the key and watches the command if there is no flag.
        commands += [f"exec-watch /live {shown}", f"exec-watch /live {shown.removeprefix('-- ')}"]
        found = watched(Run(program, work, endpoint), commands)
        report.check(f"{server}: quoratectl's too", found == [(text, 0) for text in [*expected, *expected[2:] * 2]], found)


def watched(run, commands):
    """Runs commands that wait for a change of the key /live. Returns the first line and the exit status of each."""
    watching = [run.start(line(command)) for command in commands]
    try:
        with ThreadPoolExecutor(len(watching)) as pool:
            first = [pool.submit(process.stdout.readline) for process in watching]
            deadline = time.monotonic() + TIMEOUT_SECS
            # The watches may begin late, so the key changes until all have seen it.
            while not all(read.done() for read in first) and time.monotonic() < deadline:
                run.output(line("set /live now"))
                time.sleep(0.1)
            for process in watching:
                if process.poll() is None:
                    process.send_signal(signal.SIGINT)
            return [(text.result(), process.wait(TIMEOUT_SECS)) for text, process in zip(first, watching, strict=True)]
    finally:
        for process in watching:
            process.kill()
            process.communicate()


def check_without_v2(report, etcdctl, program, work):
    with Server(install.etcd(), work / "without", free_ports(2), ["--enable-v2=false", "--logger=zap"]) as server:
        runs = [Run(name, work, server.start().endpoint) for name in (etcdctl,)] + [Run(program, work, server.endpoint)]
        for text in ("get /a", "set /a 1", "ls", "member list", "user list", "role list", "auth enable", "cluster-health"):
            expected, found = (run.output(line(text)) for run in runs)
            report.check(f"a server without the v2 API: {text}", expected == found, difference(expected, found))


SECURE_LINES = [
    "--ca-file {ca} --cert-file {cert} --key-file {key} set /a 1",
    "ETCDCTL_CA_FILE={ca} ETCDCTL_CERT_FILE={cert} ETCDCTL_KEY_FILE={key} get /a",
    "--ca-file {ca} --cert-file {cert} --key-file {key} cluster-health",
    "--ca-file {ca} --cert-file {cert} --key-file {key} member list",
    "--ca-file {ca} --cert-file {cert} get /a",
    "--ca-file {ca} --key-file {key} get /a",
    "--ca-file nothing get /a",
    "--ca-file {ca} --cert-file nothing --key-file {key} get /a",
    "--ca-file {other} --cert-file {cert} --key-file {key} get /a",
    "--cert-file {cert} --key-file {key} get /a",
    "--ca-file {ca} get /a",
]


def check_certificates(report, etcdctl, program, work):
    authority, other = Authority(work / "ca"), Authority(work / "other")
    certificate, client = authority.issue("server", "IP:127.0.0.1"), authority.issue("client")
    flags = ["--cert-file", certificate[0], "--key-file", certificate[1], "--trusted-ca-file", authority.ca, "--client-cert-auth"]
    context = context_for(authority.ca, client)
    with SecureServer(install.etcd(), work / "secure", free_ports(2), [*flags, *ETCD_FLAGS], context=context) as server:
        server.start()
        places = {"ca": authority.ca, "other": other.ca, "cert": client[0], "key": client[1]}
        for text in SECURE_LINES:
            expected, found = (Run(name, work, server.endpoint, **places).output(line(text)) for name in (etcdctl, program))
            report.check(f"with certificates: {text}", expected == found, difference(expected, found))


def check_import(report, program, work):
    """A snapshot in the format of etcd 0.4."""

    def node(path, value="", children=None, expires="0001-01-01T00:00:00Z"):
        return {"Path": path, "CreatedIndex": 1, "ModifiedIndex": 1, "ExpireTime": expires, "Value": value, "Children": children}

    shown = node("/d", children={"a": node("/d/a", "1"), "b": node("/d/b", "2")})
    tree = node("/", children={"d": shown, "_h": node("/_h", children={"c": node("/_h/c", "3")})})
    (work / "old.snap").write_text(json.dumps({"Root": tree, "CurrentIndex": 9, "CurrentVersion": 2}))
    with Server(install.etcd(), work / "import", free_ports(2), ETCD_FLAGS) as server:
        run = Run(program, work, server.start().endpoint)
        done = run.output(line("import --snap old.snap --hidden /_h --c 2"))
        said = "starting to import snapshot old.snap with 2 clients\nfinished importing 3 keys\n"
        found = [run.output(line(text))[1] for text in ("ls --sort -r /", "get /d/a", "get /d/b", "get /_h/c")]
        written = found == ["/d\n/d/a\n/d/b\n", "1\n", "2\n", "3\n"]
        report.check("import writes the keys of an old snapshot", done[:2] == (0, said) and written, (done, found))
        missing = run.output(line("import --snap nothing"))
        report.check("import refuses a missing file", missing == (1, "cannot read snapshot file nothing\n", ""), missing)


def check_backups(report, options, etcdctl, program, work):
    ports = free_ports(2)
    # With so few entries in a snapshot, the copy has one, and entries after it.
    flags = [*ETCD_FLAGS, "--snapshot-count=20"]
    with Server(install.etcd(), work / "old", ports, flags) as server:
        run = Run(program, work, server.start().endpoint)
        for number in range(50):
            run.output(line(f"set /k/{number} {number}"))
        run.output(line("ETCDCTL_API=3 put v3 kept"))
        copied = [run.output(line("backup --data-dir old --backup-dir live"))]
        server.stop()
    logs = []
    for name, who in (("theirs", etcdctl), ("ours", program)):
        run = Run(who, work, "")
        for target in (name, f"{name}-v3 --with-v3", name):
            copied.append(run.output(line(f"backup --data-dir old --backup-dir {target}")))
        logs.append(re.sub(r"^\S+ \S+ I", "", copied[-1][2].replace(name, "new"), flags=re.M))
    report.check("backups succeed, and never overwrite one", [said[0] for said in copied] == [0, 0, 0, 1, 0, 0, 1], copied)
    report.check("a used directory is refused with the same text", logs[0] == logs[1], logs)
    for name in ("theirs", "ours", "live", "theirs-v3", "ours-v3"):
        with Server(install.etcd(), work / name, ports, [*flags, "--force-new-cluster"]) as server:
            run = Run(etcdctl, work, server.start().endpoint)
            keys = run.output(line("ls -r --sort /k"))[1].split()
            values = [run.output(line(f"get /k/{number}"))[1] for number in (0, 30, 49)]
            old = run.output(line("ETCDCTL_API=3 get v3"))[1]
            written = run.output(line("set /k/new 1"))[0]
            wanted = "v3\nkept\n" if name.endswith("-v3") else ""
            passed = (len(keys), values, old, written) == (50, ["0\n", "30\n", "49\n"], wanted, 0)
            report.check(f"etcd starts on the backup {name}", passed, (keys, values, old, written))
    with Server(options.server, work / "quorate", ports, options.server_flags) as server:
        run = Run(program, work, server.start().endpoint)
        run.output(line("ETCDCTL_API=3 put a 1"))
        run.output(line("set b 2"))
        copied = {"running": run.output(line("backup --data-dir quorate --backup-dir running"))}
        server.kill()
    copied["killed"] = run.output(line("backup --data-dir quorate --backup-dir killed"))
    for name, done in copied.items():
        with Server(options.server, work / name, ports, options.server_flags) as server:
            server.start()
            found = [run.output(line(text))[1] for text in ("ETCDCTL_API=3 get a", "get b")]
        report.check(f"backup copies a {name} member of quorate", (done[0], found) == (0, ["a\n1\n", "2\n"]), (done, found))
