"""Compares quoratectl with etcdctl.

Both run the same command lines against equal new servers, one after the other on the same addresses. quoratectl is started
through a link with the name `etcdctl`. Exit status, standard output and standard error must be equal:

- with etcdctl 3.7: commands.txt, ctl.txt and users.txt
- with Debian's etcdctl 3.4: the first part of commands.txt

Differences that we want are listed below, each with its reason, and counted. A listed difference that does not exist any
more is a failure.

Then quoratectl connects with certificates, copies a cluster with `make-mirror`, and does the work of a shell script while
the leader dies.
"""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups.libraries import scenario
from groups.security.tls import Authority, SecureServer, context_for
from groups.tools.etcdctl import COMMANDS, USERS, Command, difference, read_commands
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

LINES = Path(__file__).resolve().parent / "ctl.txt"
# How many command lines must be equal.
EQUAL_MIN = 300
EQUAL_OLD_MIN = 150
# How many lines of commands.txt run with etcdctl 3.4.
LINES_OLD = 200
TIMEOUT_SECS = 30

# Differences to etcdctl 3.7: each reason with a pattern for command lines.
DIFFERENCES = {
    "one of our own commands is proposed, too": r"^l  ",
    "our own longer explanations": r"^(completion|elect|endpoint status|put|snapshot|txn) --help",
    "errors of snapshots come without their code, as all others": r"^--user ann:secret snapshot save",
    "the help text of --once has a slip in etcdctl": r"^lease keep-alive --help",
}
# Differences to etcdctl 3.4. Version 3.7 has changed the output here.
DIFFERENCES_OLD = {
    "tables have another frame": r"-w table",
    "endpoint status has more columns": r"^endpoint status",
    "healthy endpoints are on standard output": r"^endpoint health  ",
    "responses about members have no revision": r"^member list -w fields",
    "the parts of a transaction have other names in JSON": r"^txn -w json",
}

# Lines on standard error that are not compared:
# - etcdctl logs each failed attempt and each step of a snapshot. quoratectl prints only the error.
# - quoratectl says why it has no connection. etcdctl only logs that.
IGNORED = re.compile(r'^(?:\{"level":"(?:warn|info)".*(?:retry_interceptor|v3_snapshot|maintenance)\.go:.*|(?:https?://)?127\.0\.0\.1:\d+: .*)\n', re.M)

# Values that differ between two runs of the same program.
MASKS = [
    # The commands that etcdctl does not have, in the help text.
    (re.compile(r"^Troubleshooting commands:?\n(?:  .*\n)+\n", re.M), ""),
    (re.compile(r"^  (apply +\t?Sets the RBAC|keep +\t?Removes all members) .*\n", re.M), ""),
    (re.compile(r"^  (export +\t?Writes the keys|import +\t?Writes the keys) .*\n", re.M), ""),
    (re.compile(r'took( = | |":")[0-9.]+(µs|ms|s)'), r"took\1*"),
    (re.compile(r'"Took" : [0-9.]+(µs|ms|s)'), '"Took" : *'),
    (re.compile(r"(│ *)[0-9.]+(µs|ms)"), r"\1*"),
    (re.compile(r'("dbSize"|"dbSizeInUse"|"DBSize"|"DBSizeInUse")( ?: ?)\d+'), r"\1\2*"),
    (re.compile(r"tools/[0-9a-f]+"), "tools/*"),
    (re.compile(r"remaining\(\d+s\)"), "remaining(*)"),
    (re.compile(r'("ttl":|"TTL" : )(?:59\d|600)\b'), r"\1*"),
    # etcdctl logs the value of an unknown variable, which may be a secret.
    (re.compile(r'("environment-variable":"\w+=)[^"]+'), r"\1*"),
    (re.compile(r'"(ts|caller|stacktrace)":"[^"]*",?'), ""),
    (re.compile(r",\}"), "}"),
]
SIZE = re.compile(r"\b[0-9.]+ [kM]?B\b|\b\d+%")
# The random ids of new leases and members.
NEW_ID = re.compile(r"lease ([0-9a-f]{16}) granted|^\"ID\" : (\d+)|\"raft_term\":\d+,\"ID\":(\d+)|Member +([0-9a-f]+) added", re.M)


class Line:
    """A command line with its variables and its input."""

    def __init__(self, command):
        self.name = f"{command.text}  [{command.file}:{command.line_number}]"
        self.newest, self.stdin = command.newest, command.stdin()
        text, self.lines_max = command.text, None
        if until := re.match(r"until (\d+): ", text):
            text, self.lines_max = text[until.end() :], int(until[1])
        self.words, self.variables = shlex.split(text), {}
        while self.words and re.match(r"[A-Z_]+=", self.words[0]):
            name, value = self.words.pop(0).split("=", 1)
            self.variables[name] = value

    def communicate(self, process):
        """Gives the process its input, interrupts it after `lines_max` lines, and returns its two outputs."""
        timer = threading.Timer(TIMEOUT_SECS, process.kill)
        timer.start()
        try:
            first = b""
            if self.lines_max is not None:
                first = b"".join(process.stdout.readline() for _ in range(self.lines_max))
                process.send_signal(signal.SIGINT)
            stdout, stderr = process.communicate(self.stdin)
        finally:
            timer.cancel()
        return first + stdout, stderr


class Run:
    """Runs lines with one program against one server."""

    def __init__(self, program, folder, server, **places):
        self.program, self.folder = str(program), folder
        self.places = {"endpoint": f"127.0.0.1:{server.client_port}", "port": str(server.client_port), "new": "0", **places}
        self.new_ids = []

    def output(self, line):
        """Runs a line, and returns exit status, standard output and standard error, with changing values masked."""
        words = [re.sub(r"\{([a-z]+)\}", lambda found: self.places.get(found[1], found[0]), word) for word in line.words]
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("ETCD_", "ETCDCTL_"))} | line.variables
        if not any(word.startswith("--endpoints") for word in words):
            environment["ETCDCTL_ENDPOINTS"] = self.places["endpoint"]
        process = subprocess.Popen(
            [self.program, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            cwd=self.folder,
        )
        stdout, stderr = line.communicate(process)
        stdout, stderr = (text.decode("utf-8", "backslashreplace") for text in (stdout, stderr))
        if {"grant", "add"} & set(words):
            self.new_ids += [found[1] or found[4] or f"{int(found[2] or found[3]):x}" for found in NEW_ID.finditer(stdout)]
            self.places["new"] = self.new_ids[-1] if self.new_ids else "0"
        return (process.returncode, self.mask(stdout), self.mask(IGNORED.sub("", stderr)))

    def mask(self, text):
        for pattern, replacement in MASKS:
            text = pattern.sub(replacement, text)
        for new_id in self.new_ids:
            text = text.replace(new_id, "*").replace(str(int(new_id, 16)), "*")
        # A member's id is padded to 16 characters, and a random one may lack any number of digits.
        text = re.sub(r"Member +\*", "Member *", text)
        # The order of members depends on their ids.
        text = re.sub(r'(?<=ETCD_INITIAL_CLUSTER=")[^"]*', lambda found: ",".join(sorted(found[0].split(","))), text)
        if SIZE.search(text) or "│ *" in text:
            # The widths of a table's columns depend on the masked values.
            text = re.sub(r" *│ *", "│", re.sub(r"─+", "─", SIZE.sub("*", text)))
        return text


def outputs(program, lines, binary, flags, work, ports):
    """Runs all lines against a new server. `program` may depend on the line."""
    work.mkdir()
    with Server(binary, work / "data", ports[:2], flags=flags) as server:
        server.start()
        run, said = Run("", work, server, dead=f"127.0.0.1:{ports[2]}"), []
        for line in lines:
            run.program = program(line)
            said.append(run.output(line))
            if server.process.poll() is not None:
                raise Problem(f"the server ended during: {line.name}\n{server.log_tail()}")
        server.stop()
    return said


def check(report, options, work):
    link = work / "etcdctl"
    link.symlink_to(options.ctl)
    newest, old = install.newest_etcdctl(), install.etcdctl()
    programs = {"ours": lambda _: str(link), "newest": lambda _: newest, "old": lambda line: newest if line.newest else old}
    # Nothing here depends on the disk or on the strength of the hashes of passwords, and both are slow.
    flags = [*options.server_flags, "--unsafe-no-fsync", "--bcrypt-cost=4"]

    def said(path, reference="newest", lines_max=None):
        """Runs the lines of a file with both programs, each time on a new server with the same addresses. Returns each line
        with the expected and the actual output."""
        lines, ports = [Line(command) for command in read_commands(path)][:lines_max], free_ports(3)
        folder = work / f"{path.stem}-{reference}"
        folder.mkdir()
        both = [outputs(programs[name], lines, options.server, flags, folder / name, ports) for name in (reference, "ours")]
        return list(zip(lines, *both, strict=True))

    # The programs mainly wait, so everything is done at the same time.
    with ThreadPoolExecutor(6) as pool:
        others = [pool.submit(check_long_commands, report, options, work), pool.submit(check_certificates, report, options, work, newest)]
        others.append(pool.submit(check_authority, report, options, work, newest))
        oldest = pool.submit(said, COMMANDS, "old", LINES_OLD)
        parts = [pool.submit(said, path) for path in (COMMANDS, LINES, USERS)]
        for other in others:
            other.result()
    check_version(report, "etcdctl 3.7", DIFFERENCES, EQUAL_MIN, [triple for part in parts for triple in part.result()])
    triples = [triple for triple in oldest.result() if not triple[0].newest]
    check_version(report, "etcdctl 3.4", DIFFERENCES_OLD, EQUAL_OLD_MIN, triples)


def check_version(report, version, differences, equal_min, triples):
    """Compares each line, with its expected and its actual output. Counts those that are equal, and the listed differences."""
    equal, used = 0, {}
    for line, expected, found in triples:
        reason = next((reason for reason, pattern in differences.items() if re.search(pattern, line.name)), None)
        if reason is None:
            equal += report.check(f"{version}: {line.name}", expected == found, difference(expected, found))
        else:
            used[reason] = used.get(reason, 0) + (expected != found)
    for reason in differences:
        count = used.get(reason, 0)
        report.check(f"{version}: {count} lines differ: {reason}", count > 0, "no line differs any more: remove it from the list")
    report.check(f"{version}: {equal} lines are equal", equal >= equal_min, f"expected at least {equal_min}")


# With certificates. Both programs use the same server.
SECURE_LINES = [
    "put a 1 --cacert {ca} --cert {cert} --key {key}",
    "--endpoints https://{endpoint} get a --cacert {ca} --cert {cert} --key {key}",
    "--endpoints https://localhost:{port} get a --cacert {ca} --cert {cert} --key {key}",
    "ETCDCTL_CACERT={ca} ETCDCTL_CERT={cert} ETCDCTL_KEY={key} get a",
    "endpoint health --cacert {ca} --cert {cert} --key {key}",
    "get a --insecure-skip-tls-verify --cert {cert} --key {key}",
    "get a --cacert {ca} --command-timeout 300ms",
    "get a --cacert {other} --cert {cert} --key {key} --command-timeout 300ms",
    "--endpoints http://{endpoint} get a --command-timeout 300ms",
    "get a --cacert {ca} --cert {cert}",
]


def check_certificates(report, options, work, newest):
    authority, other = Authority(work / "ca"), Authority(work / "other")
    certificate, client = authority.issue("server", "IP:127.0.0.1,DNS:localhost"), authority.issue("client")
    flags = ["--cert-file", certificate[0], "--key-file", certificate[1], "--trusted-ca-file", authority.ca, "--client-cert-auth"]
    context = context_for(authority.ca, client)
    with SecureServer(options.server, work / "secure", free_ports(2), [*flags, *options.server_flags], context=context).start() as server:
        places = {"ca": authority.ca, "other": other.ca, "cert": client[0], "key": client[1]}
        for line in (Line(Command(0, text)) for text in SECURE_LINES):
            expected, found = (Run(program, work, server, **places).output(line) for program in (newest, work / "etcdctl"))
            report.check(f"with certificates: {line.name}", expected == found, difference(expected, found))
        ours = Run(work / "etcdctl", work, server, **places)
        files = "--cacert {ca} --cert {cert} --key {key}"
        said = [ours.output(Line(Command(0, f"{files} {text}")))[:2] for text in ("set old 1", "ls")]
        report.check("with certificates: `set` and `ls` take the flags of v3", said == [(0, "1\n"), (0, "/old\n")], said)
        plain = subprocess.run([options.ctl, "--endpoints", f"127.0.0.1:{server.client_port}", "put", "a", "1"], capture_output=True, text=True)
        report.check("a client without TLS is told that the server expects it", "expect TLS" in plain.stderr, plain)


def check_authority(report: Report, options: argparse.Namespace, work: Path, newest: str) -> None:
    """A proxy routes a call by its `:authority`. The server logs it as Go's does."""
    prefix = ["timeout", "60", "env", "GODEBUG=http2debug=2"]
    ports = free_ports(2)
    name, socket = f"localhost:{ports[0]}", work / "localhost:7"
    flags = [*options.server_flags, f"--listen-client-urls=http://127.0.0.1:{ports[0]},unix://{socket}"]
    with Server(options.server, work / "named", ports, flags, prefix).start() as server:
        for program in (Path(newest), options.ctl):
            for endpoint, wanted in [(f"http://{name}", name), (f"unix://{socket}", socket.name), (f"unix:{socket.name}", socket.name)]:
                known = len(server.log_text())
                subprocess.run([program, "--endpoints", endpoint, "put", "a", "1"], capture_output=True, check=True, cwd=work)
                # The server writes its log on another thread, so the line may come after the response.
                deadline = time.monotonic() + 10
                while not (sent := set(re.findall(r'":authority" = "(.*)"', server.log_text()[known:]))) and time.monotonic() < deadline:
                    time.sleep(0.05)
                report.check(f"{program.name} sends {wanted} as :authority of {endpoint}", sent == {wanted}, sent)


def check_long_commands(report, options, work):
    program = str(install.CLIENTS / "python" / "ctl.py")
    scenario.check_failover(report, options, work, "quoratectl", lambda endpoints: [sys.executable, program, str(options.ctl), *endpoints])
    with Server(options.server, work / "from", free_ports(2), options.server_flags) as source, Server(
        options.server, work / "to", free_ports(2), options.server_flags
    ) as target:
        check_mirror(report, options.ctl, source.start().endpoint, target.start().endpoint)
        elected = [options.ctl, "--endpoints", source.endpoint, "elect", "boss", "me", "--", "sh", "-c", "echo $ETCD_ELECT_KEY; exit 3"]
        done = subprocess.run(elected, capture_output=True, text=True)
        report.check("elect runs a command and has its status", done.returncode == 3 and done.stdout.startswith("boss/"), done)


def check_mirror(report, program, source, target):
    """`make-mirror` copies the keys that exist, and then each change."""

    def ctl(endpoint, *words, **more):
        return subprocess.run([program, "--endpoints", endpoint, *words], capture_output=True, text=True, check=True, **more).stdout

    def copied(wanted):
        deadline = time.monotonic() + TIMEOUT_SECS
        while (found := ctl(target, "get", "copy/", "--prefix")) != wanted and time.monotonic() < deadline:
            time.sleep(0.05)
        return found == wanted, f"expected:\n{wanted}\nfound:\n{found}"

    ctl(source, "txn", input="\nput shop/a 1\nput shop/b 2\nput other 3\n\n\n")
    with subprocess.Popen([program, "--endpoints", source, "make-mirror", target, "--prefix=shop/", "--dest-prefix=copy/"]) as mirror:
        report.check("make-mirror copies the keys of a prefix", *copied("copy/a\n1\ncopy/b\n2\n"))
        ctl(source, "txn", input="\nput shop/c 4\ndel shop/a\n\n\n")
        ctl(source, "put", "shop/b", "5")
        report.check("make-mirror copies changes", *copied("copy/b\n5\ncopy/c\n4\n"))
        mirror.terminate()
