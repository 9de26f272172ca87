"""The tasks of the operations guide (docs/operating.md), as printed, on clean Debian systems with the package."""

import argparse
import random
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from groups.packaging.installed import CONF, NEW, build, journal, main_process, state, until
from groups.packaging.pages import block, follow
from harness import install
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
# The cluster refuses to change its members until all have been connected for five seconds.
CONNECTED_SECS = 6


def settings_of(number: int, page: str = "clustering.md", text: str = "ETCD_LISTEN_PEER_URLS") -> str:
    """The settings that a page shows for the first member, with the name and the address of another one."""
    lines = block(page, text).splitlines(keepends=True)
    return "".join(line if "INITIAL_CLUSTER=" in line else line.replace("infra1", f"infra{number}").replace("10.0.0.1", f"10.0.0.{number}") for line in lines)


def machines(running: ExitStack, work: Path, name: str, count: int, package: Path, volume: Path | None = None) -> list[Machine]:
    """Systems at 10.0.0.1 and the following addresses, with the package installed."""
    network = running.enter_context(Network())
    hosts = [running.enter_context(Machine(work, f"{name}{number}", volume)) for number in range(1, count + 1)]
    for number, host in enumerate(hosts, 1):
        network.connect(host, f"10.0.0.{number}/24")
        host.run("apt-get", "install", "--yes", *host.copy(package))
    return hosts


def follow_together(report: Report, hosts: list[Machine], page: str, text: str) -> list[str]:
    """For commands that wait for the other members."""
    with ThreadPoolExecutor(len(hosts)) as pool:
        return list(pool.map(lambda host: follow(report, host, page, text), hosts))


def serve(hosts: list[Machine]) -> None:
    """Starts members that wait for each other."""
    for host in hosts:
        host.run("systemctl", "start", "--no-block", "quorate")
    for host in hosts:
        until("the member serves", lambda host=host: state(host) == "active", host)


def member_id(host: Machine, name: str) -> str:
    return next(line.split(", ")[0] for line in host.run("quoratectl", "member", "list").splitlines() if f", {name}," in line)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    [package, _] = build("deb.sh", options, work, NEW)
    for part in (check_members, check_restore, check_space, check_sites, check_security, check_migration):
        part(report, package, work)


def bootstrap(report: Report, hosts: list[Machine], more: str = "") -> None:
    for number, host in enumerate(hosts, 1):
        host.write(CONF, settings_of(number) + more)
    follow_together(report, hosts, "clustering.md", "systemctl enable")
    follow(report, hosts[0], "clustering.md", "endpoint health")


def add(report: Report, one: Machine, four: Machine) -> dict[str, str]:
    """Adds and promotes infra4. Returns its id, by the id in the manual."""
    time.sleep(CONNECTED_SECS)
    printed = re.findall(r"^ETCD_.*\n", follow(report, one, "membership.md", "add infra4"), re.MULTILINE)
    kept = [line for line in settings_of(4).splitlines(keepends=True) if "_INITIAL_" not in line and "_NAME" not in line]
    four.write(CONF, "".join(printed + kept))
    four.run("systemctl", "enable", "--now", "quorate")
    own = {"293b22de11ad1e02": member_id(one, "infra4")}
    until("doctor proposes the promotion", lambda: "safe to promote" in " ".join(one.try_run("quoratectl", "doctor").stdout.split()), four)
    follow(report, one, "membership.md", "member promote", own)
    return own


def kill(host: Machine) -> None:
    host.run("systemctl", "kill", "--signal", "KILL", "quorate")
    host.run("systemctl", "stop", "quorate")


def check_members(report: Report, package: Path, work: Path) -> None:
    with ExitStack() as running:
        one, two, three, four = machines(running, work, "members", 4, package)
        bootstrap(report, [one, two, three])
        for text in ("quoratectl doctor", "/readyz", "/metrics"):
            follow(report, one, "monitoring.md", text)
        follow(report, one, "membership.md", "member list")
        follow(report, one, "membership.md", "move-leader")

        own = add(report, one, four)
        four.run("quoratectl", "put", "a", "1")
        time.sleep(CONNECTED_SECS)
        follow(report, one, "membership.md", "remove 293b22de11ad1e02", own)
        until("the removed member ends", lambda: state(four) == "inactive", four)

        kill(two)
        two.run("rm", "-r", DATA)
        refused = two.try_run("systemctl", "start", "quorate")
        log = journal(two)
        report.check("operating: a member without its data is refused", refused.returncode != 0 and "has already been bootstrapped" in log, log)
        follow(report, one, "membership.md", "add infra2")
        follow(report, two, "membership.md", "rm -rf")
        report.check("operating: a lost member is replaced", two.run("quoratectl", "get", "a", "--print-value-only") == "1\n")

        for host in (two, three):
            kill(host)
        until("the leader is gone", lambda: "none leads" in one.try_run("quoratectl", "doctor").stdout, one)
        follow(report, one, "troubleshooting.md", "put a 1")
        for text in ("quoratectl doctor", "echo ETCD_FORCE_NEW_CLUSTER", "sed -i"):
            follow(report, one, "recovery.md", text)
        four.run("rm", "-r", DATA)
        add(report, one, four)
        report.check("operating: the survivor's cluster grows again", four.run("quoratectl", "get", "a", "--print-value-only") == "1\n")


def check_restore(report: Report, package: Path, work: Path) -> None:
    with ExitStack() as running:
        one, two, three = hosts = machines(running, work, "restored", 3, package)
        bootstrap(report, hosts)
        one.run("quoratectl", "put", "a", "1")
        follow(report, one, "backup.md", "save /backup/monday.db\n", {"/backup/": "/root/"})
        one.run("quoratectl", "put", "a", "2")
        for host in hosts:
            host.run("systemctl", "stop", "quorate")
        one.run("mkdir", "--parents", "/var/lib/quorate/old/earlier")
        for number, host in enumerate(hosts, 1):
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
        restored = {host.run("quoratectl", "get", "a", "--print-value-only") for host in hosts}
        report.check("operating: three members continue from the snapshot", restored == {"1\n"}, restored)


def check_space(report: Report, package: Path, work: Path) -> None:
    with ExitStack() as running:
        one, *_ = hosts = machines(running, work, "full", 3, package)
        bootstrap(report, hosts, "ETCD_QUOTA_BACKEND_BYTES=2000000\n")
        values = (random.Random(number).randbytes(50_000).hex() for number in range(40))
        puts = (one.try_run("quoratectl", "put", f"/registry/events/{number % 4}", given=value) for number, value in enumerate(values))
        refused = next((put.stderr for put in puts if put.returncode != 0), "")
        report.check("operating: without space, writes are refused", "database space exceeded" in refused, refused)
        for text in ("alarm list", "quoratectl du", "compaction 4", "defrag --cluster", "reclaim --yes"):
            follow(report, one, "maintenance.md", text)
        report.check("operating: after the alarm, writes succeed", one.run("quoratectl", "put", "a", "3") == "OK\n")


def check_sites(report: Report, package: Path, work: Path) -> None:
    page, doctor = "two-sites.md", ("quoratectl", "doctor", "--ignore=open-keys,open-peer-port")
    with ExitStack() as running:
        one, two, three, four = machines(running, work, "sites", 4, package)
        priorities = re.findall(r"`(ETCD_LEADER_PRIORITY=.*?)`", (install.ROOT / "docs" / page).read_text())
        for number, (host, more) in enumerate(zip((one, two, three), (priorities[0], "", priorities[1]), strict=True), 1):
            host.write(CONF, f"{settings_of(number)}{more}\n")
        serve([one, two, three])

        def leads(name: str) -> bool:
            return f"{name} leads" in " ".join(three.try_run(*doctor).stdout.split())

        until("the main site leads", lambda: leads("infra1"), one)
        follow(report, three, page, "on any member")
        kill(one)
        until("the second site leads", lambda: leads("infra2"), two)
        serve([one])
        until("the main site leads again", lambda: leads("infra1"), one)

        time.sleep(CONNECTED_SECS)
        printed = re.findall(r"^ETCD_.*\n", follow(report, one, page, "add infra4"), re.MULTILINE)
        kept = [line for line in settings_of(4).splitlines(keepends=True) if "_INITIAL_" not in line and "_NAME" not in line]
        four.write(CONF, "".join(printed + kept))
        follow(report, four, page, "enable --now")
        health = follow(report, one, page, "endpoint health")
        report.check("operating: a standby is healthy", health.count(" is healthy") == 4, health)
        one.run("quoratectl", "member", "add", "infra5", "--learner", "--peer-urls=http://10.0.0.5:2380")
        learners = [line.split(", ")[0] for line in one.run("quoratectl", "member", "list").splitlines() if line.endswith("true")]
        report.check("operating: a standby leaves its place to a learner", len(learners) == 2, learners)
        own = {"293b22de11ad1e02": member_id(one, "infra4"), "ee274cacce804b21": member_id(one, "infra2")}
        one.run("quoratectl", "member", "remove", next(learner for learner in learners if learner not in own.values()))

        kill(two)
        follow(report, one, page, "member promote", own)
        follow(report, four, page, "sed -i")
        kill(three)
        until("the standby votes", lambda: four.try_run("quoratectl", "put", "a", "1").stdout == "OK\n", four)


def whole_journal(host: Machine) -> str:
    return host.run("journalctl", "--unit", "quorate", "--no-pager", "--output", "cat")


def restore(host: Machine, number: int, source: str = "restore /backup/monday.db", more: str = "") -> str:
    """Runs the first two steps of the manual, with the command that contains `source`. Returns what they print."""
    commands = block("recovery.md", "systemctl stop quorate") + block("recovery.md", source).replace("/backup/", "/root/").rstrip() + more
    return host.run("sh", "-ec", commands.replace("--name infra1", f"--name infra{number}").replace("-urls http://10.0.0.1", f"-urls http://10.0.0.{number}"))


def check_security(report: Report, package: Path, work: Path) -> None:
    with ExitStack() as running:
        one, two, three = hosts = machines(running, work, "secure", 3, package)
        follow(report, one, "security.md", "openssl req -x509")
        for number, host in enumerate(hosts, 1):
            if host is not one:
                host.copy(*(one.root / "root" / name for name in ("ca.crt", f"infra{number}.crt", f"infra{number}.key")))
            follow(report, host, "security.md", "-g quorate infra1.key", {"infra1": f"infra{number}"})
            host.write(CONF, settings_of(number).replace("http:", "https:") + settings_of(number, "security.md", "ETCD_PEER_KEY_FILE"))
        serve([one, two, three])
        follow(report, one, "security.md", "curl --cacert")

        process, expiry = main_process(one), follow(report, one, "security.md", "openssl s_client")
        follow(report, one, "security.md", "-subj /CN=infra1")
        follow(report, one, "security.md", "-g quorate infra1.key")
        renewed = follow(report, one, "security.md", "openssl s_client")
        report.check("operating: the same process serves the new certificate", renewed != expiry and main_process(one) == process, renewed)

        with_certificate = {"quoratectl ": block("security.md", "export ETCDCTL_ENDPOINTS") + "quoratectl "}
        for text in ("user add root", "role add shop", "auth enable"):
            follow(report, one, "security.md", text, with_certificate, given="secret\nsecret\n")


def check_migration(report: Report, package: Path, work: Path) -> None:
    """Debian's etcd is too old to migrate member by member, so its service runs etcd 3.7."""
    with ExitStack() as running:
        one, *_ = hosts = machines(running, work, "etcd", 3, package)
        for number, host in enumerate(hosts, 1):
            host.run("apt-get", "install", "--yes", "etcd-server")
            host.run("systemctl", "stop", "etcd")
            host.run("rm", "-r", "/var/lib/etcd/default")
            shutil.copy(install.etcd37(), host.root / "usr/bin/etcd")
            host.write("/etc/default/etcd", settings_of(number))
            host.run("systemctl", "start", "--no-block", "etcd")
        for host in hosts:
            until("etcd serves", lambda host=host: state(host, "etcd") == "active", host, "etcd")
        one.run("quoratectl", "put", "a", "1")
        until("etcd has its cluster version", lambda: '"etcdcluster":"3.7' in one.get("http://127.0.0.1:2379/version"), one, "etcd")
        follow(report, one, "migration.md", "quoratectl doctor")
        for host in hosts:
            follow(report, host, "migration.md", "quorate-take-over")
        values = {host.run("quoratectl", "get", "a", "--print-value-only") for host in hosts}
        report.check("operating: three members of Quorate have etcd's data", values == {"1\n"} and {state(host) for host in hosts} == {"active"}, values)
