"""Leases: compares etcdctl's output for etcd and for quorate. Go tests in lease/ compare every field of every response.

Each server chooses its own lease ids, so a command refers to a lease by its position: LEASE1 is the first one that was
granted.
"""

import re

from groups.tools import etcdctl
from harness import gotests, install
from harness.server import Server, free_ports

# Number of Go tests.
TESTS_MIN = 5

COMMANDS = [
    "lease list",
    "lease list -w json",
    "lease grant 600",
    "lease grant 700 -w json",
    "lease grant 800 -w fields",
    "lease grant 0",
    "lease grant 9000000001",
    "lease grant many",
    "lease grant",
    "put a 1 --lease=LEASE1",
    "put b 2 --lease=LEASE1 -w json",
    "put c 3 --lease=LEASE2",
    "put d 4 --lease=1234",
    "put d 4 --lease=xyz",
    "put a 5 --ignore-lease",
    "put a 5 --ignore-lease --lease=LEASE1",
    "get a -w fields",
    "get --prefix '' -w json",
    "lease timetolive LEASE1 --keys",
    "lease timetolive LEASE1 --keys -w json",
    "lease timetolive LEASE2 -w fields",
    "lease timetolive 1234",
    "lease timetolive 1234 --keys -w json",
    "lease timetolive",
    "lease keep-alive --once LEASE1",
    "lease keep-alive --once LEASE1 -w json",
    "lease keep-alive --once 1234",
    "lease revoke LEASE1",
    "lease revoke LEASE1",
    "lease revoke LEASE2 -w json",
    "lease revoke 1234",
    "lease revoke",
    "get --prefix ''",
    "lease timetolive LEASE1 --keys",
]
# etcdctl prints ids in hexadecimal; as JSON and as fields in decimal.
GRANTED = re.compile(r"lease ([0-9a-f]{16}) granted|\"ID\" ?: ?(\d+)")
# etcd lists the keys of a lease in any order, because it keeps them in a hash table.
ATTACHED = re.compile(r"(attached keys\(\[|\"keys\":\[)([^\]]*)\]")
# A second may pass between the grant and the query.
REMAINING = re.compile(r"remaining\(\d+s\)|(\"[Tt][Tt][Ll]\" ?: ?)(59\d|69\d|79\d|[678]00)\b")


def check_etcdctl(report, options, work):
    ports = free_ports(2)
    said = []
    for kind, binary, flags in (("etcd", install.etcd(), ["--logger=zap"]), ("quorate", options.server, options.server_flags)):
        with Server(binary, work / f"lease-{kind}", ports, flags=flags) as server:
            server.start()
            said.append(outputs(server))
            server.stop()
    for command, theirs, ours in zip(COMMANDS, *said, strict=True):
        report.check(f"etcdctl {command}", theirs == ours, f"etcd:    {theirs}\nquorate: {ours}")


def check(report, options, work):
    report.test(check_etcdctl, options, work)
    gotests.check(report, "lease", install.GROUPS / "api/lease", gotests.with_both_servers(options, work), TESTS_MIN)


def outputs(server):
    """Runs all commands. Returns exit status, standard output and standard error of each, with the server's own values
    masked."""
    ids, said = [], []
    for command_line in COMMANDS:
        line = command_line
        for number, id_hex in enumerate(ids, start=1):
            line = line.replace(f"LEASE{number}", id_hex)
        command = etcdctl.Command(0, line)
        output = etcdctl.run_command(command, server.endpoint)
        if line.startswith("lease grant"):
            ids += [hexadecimal or f"{int(decimal):016x}" for hexadecimal, decimal in GRANTED.findall(output[1])]
        status, stdout, stderr = etcdctl.mask(command, output)
        said.append((status, mask(stdout, ids), mask(stderr, ids)))
    return said


def mask(text, ids):
    text = REMAINING.sub(lambda found: f"{found[1] or 'remaining '}NEARLY ALL", text)
    text = ATTACHED.sub(lambda found: f"{found[1]}{sorted(re.split('[ ,]', found[2]))}", text)
    for number, id_hex in enumerate(ids, start=1):
        text = text.replace(id_hex, f"LEASE{number}").replace(str(int(id_hex, 16)), f"LEASE{number}")
    return text
