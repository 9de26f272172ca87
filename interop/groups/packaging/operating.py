"""The steps of docs/operating.md on clean Debian systems, with quoratectl and quorateutl of the installed package."""

import argparse
import re
from contextlib import ExitStack
from pathlib import Path

from groups.packaging.installed import CONF, NEW, build, journal, state, until
from harness import install
from harness.install import ROOT
from harness.machine import Machine, Network
from harness.report import Report

SETTINGS = """\
ETCD_NAME="infra{number}"
ETCD_LISTEN_PEER_URLS="http://10.0.0.{number}:2380"
ETCD_LISTEN_CLIENT_URLS="http://10.0.0.{number}:2379,http://127.0.0.1:2379"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://10.0.0.{number}:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://10.0.0.{number}:2379"
ETCD_INITIAL_CLUSTER="{initial}"
ETCD_AUTO_COMPACTION_RETENTION="1h"
"""
DATA = "/var/lib/quorate/member.etcd"
INITIAL = ",".join(f"infra{number}=http://10.0.0.{number}:2380" for number in (1, 2, 3))


def block(page: str, text: str) -> str:
    """The one block of code in a page of the manual that contains `text`, without prompts."""
    [found] = [code for code in re.findall(r"^```\w+\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL) if text in code]
    return re.sub(r"^\$ ", "", found, flags=re.MULTILINE)


def serve(hosts: list[Machine]) -> None:
    """Starts members that wait for each other."""
    for host in hosts:
        host.run("systemctl", "start", "--no-block", "quorate")
    for host in hosts:
        until("the member serves", lambda host=host: state(host) == "active", host)


def changed(host: Machine, *words: str) -> str:
    """Runs `quoratectl member`. The cluster refuses it until all members have been connected for five seconds."""
    until(f"member {words[0]}", lambda: "healthy" in host.try_run("quoratectl", "endpoint", "health", "--cluster").stdout, host)
    said = ""

    def done() -> bool:
        nonlocal said
        result = host.try_run("quoratectl", "member", *words)
        said = result.stdout + result.stderr
        return result.returncode == 0

    until(f"quoratectl member {' '.join(words)}", done, host)
    return said


def member_id(host: Machine, name: str) -> str:
    return next(line.split(", ")[0] for line in host.run("quoratectl", "member", "list").splitlines() if f", {name}," in line)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    [package, _] = build("deb.sh", options, work, NEW)
    check_cluster(report, package, work)
    check_certificates(report, package, work)


def check_cluster(report: Report, package: Path, work: Path) -> None:
    with Network() as network, ExitStack() as running:
        hosts = [running.enter_context(Machine(work, f"m{number}")) for number in (1, 2, 3, 4)]
        one, two, three, four = hosts
        for number, host in enumerate(hosts, 1):
            network.connect(host, f"10.0.0.{number}/24")
            host.run("apt-get", "install", "--yes", *host.copy(package))
            host.write(CONF, SETTINGS.format(number=number, initial=INITIAL))
        serve(hosts[:3])
        health = one.try_run("quoratectl", "endpoint", "health", "--cluster")
        report.check("operating: three members are healthy", (health.stdout + health.stderr).count("is healthy") == 3, health)

        # Grow and shrink.
        said = changed(one, "add", "infra4", "--peer-urls=http://10.0.0.4:2380")
        printed = dict(re.findall(r'^(ETCD_\w+)="(.*)"$', said, re.MULTILINE))
        kept = [line for line in SETTINGS.format(number=4, initial="").splitlines() if line.split("=")[0] not in printed]
        four.write(CONF, "\n".join([*kept, *(f'{name}="{value}"' for name, value in printed.items())]) + "\n")
        serve([four])
        four.run("quoratectl", "put", "a", "1")
        report.check("operating: a member is added with the printed lines", len(printed) == 4, said)
        changed(one, "remove", member_id(one, "infra4"))
        until("the removed member ends", lambda: state(four) == "inactive", four)

        # Replace a lost member.
        two.run("systemctl", "kill", "--signal", "KILL", "quorate")
        two.run("systemctl", "stop", "quorate")
        two.run("rm", "-r", DATA)
        refused = two.try_run("systemctl", "start", "quorate")
        log = journal(two)
        report.check("operating: a member without its data is refused", refused.returncode != 0 and "has already been bootstrapped" in log, log)
        two.run("systemctl", "stop", "quorate")
        changed(one, "remove", member_id(one, "infra2"))
        changed(one, "add", "infra2", "--peer-urls=http://10.0.0.2:2380")
        two.write(CONF, SETTINGS.format(number=2, initial=INITIAL) + "ETCD_INITIAL_CLUSTER_STATE=existing\n")
        serve([two])
        report.check("operating: a lost member is replaced", two.run("quoratectl", "get", "a", "--print-value-only") == "1\n")

        # Back up and restore.
        one.run("quoratectl", "--endpoints", "http://127.0.0.1:2379", "snapshot", "save", "/root/monday.db")
        table = one.run("quorateutl", "snapshot", "status", "/root/monday.db", "--write-out=table")
        report.check("operating: a snapshot is saved", "TOTAL KEYS" in table.upper(), table)
        one.run("quoratectl", "put", "a", "2")
        for host in hosts[:3]:
            host.run("systemctl", "stop", "quorate")
        one.run("mkdir", "--parents", "/var/lib/quorate/old/earlier")
        for number, host in enumerate(hosts[:3], 1):
            if host is not one:
                host.copy(one.root / "root/monday.db")
            if number < 3:
                restore(host, number)
        # The third member was down meanwhile. Its log is longer than those of the restored members, so it would win an election.
        three.run("systemctl", "start", "--no-block", "quorate")
        one.run("systemctl", "start", "--no-block", "quorate")
        until("the old member is refused, or leads", lambda: "cluster ID mismatch" in whole_journal(three) or state(three) == "active", three)
        serve([one, two])
        restored = {host.run("quoratectl", "get", "a", "--print-value-only") for host in (one, two)}
        report.check("operating: a member with old data does not undo a restore", restored == {"1\n"} and state(three) != "active", restored)
        restore(three, 3)
        serve([three])
        restored = {host.run("quoratectl", "get", "a", "--print-value-only") for host in hosts[:3]}
        report.check("operating: three members continue from the snapshot", restored == {"1\n"}, restored)

        # The space is used up.
        one.run("quoratectl", "put", "a", "2")
        one.get("http://127.0.0.1:2379/v3/maintenance/alarm", '{"action": "ACTIVATE", "alarm": "NOSPACE"}')
        refused = one.try_run("quoratectl", "put", "a", "3")
        alarms = one.run("quoratectl", "alarm", "list")
        report.check("operating: without space, writes are refused", "NOSPACE" in alarms and refused.returncode != 0, alarms)
        revision = re.search(r'"revision":(\d+)', one.run("quoratectl", "endpoint", "status", "--write-out=json"))
        one.run("quoratectl", "compaction", revision[1] if revision else "")
        one.run("quoratectl", "defrag", "--cluster")
        one.run("quoratectl", "alarm", "disarm")
        report.check("operating: after the alarm, writes succeed", one.run("quoratectl", "put", "a", "3") == "OK\n")


def whole_journal(host: Machine) -> str:
    return host.run("journalctl", "--unit", "quorate", "--no-pager", "--output", "cat")


def restore(host: Machine, number: int, source: str = "--mark-compacted", more: str = "") -> str:
    """Runs the first two steps of the manual, with the command that contains `source`. Returns what they print."""
    commands = block("recovery.md", "systemctl stop quorate") + block("recovery.md", source).replace("/backup/", "/root/").rstrip() + more
    return host.run("sh", "-ec", commands.replace("--name infra1", f"--name infra{number}").replace("-urls http://10.0.0.1", f"-urls http://10.0.0.{number}"))


def check_certificates(report: Report, package: Path, work: Path) -> None:
    """The certificates of docs/security.md, with the service of the package."""
    made = work / "made-by-the-guide"
    made.mkdir()
    install.run(["sh", "-ec", block("security.md", "openssl req -x509")], "making certificates", cwd=made)
    with Network() as network, Machine(work, "secure") as host:
        network.connect(host, "10.0.0.1/24")
        host.run("apt-get", "install", "--yes", *host.copy(package))
        host.copy(*made.iterdir())
        host.run("sh", "-ec", "cd /root\n" + block("security.md", "-g quorate m1.key"))
        settings = SETTINGS.format(number=1, initial="infra1=http://10.0.0.1:2380").replace("http:", "https:")
        host.write(CONF, settings + block("security.md", "ETCD_PEER_KEY_FILE"))
        host.try_run("systemctl", "start", "quorate")
        files = ["--cacert=/root/ca.crt", "--cert=/root/client.crt", "--key=/root/client.key"]
        done = host.try_run("quoratectl", "--endpoints=https://10.0.0.1:2379", *files, "put", "a", "1")
        report.check("operating: the service reads its key", done.stdout == "OK\n", done.stderr + journal(host))
