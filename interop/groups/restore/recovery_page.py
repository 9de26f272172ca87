"""Encrypted snapshots, and the backups and restores of the manual, as printed, on clean Debian systems with the package."""

import argparse
import re
import shutil
import time
from contextlib import ExitStack
from pathlib import Path

from groups.packaging.installed import NEW, build, journal, until
from groups.packaging.operating import DATA, bootstrap, follow_together, machines, restore
from groups.packaging.pages import block, follow
from groups.restore.recovery_tools import Tools, put
from harness import install
from harness.machine import Machine
from harness.report import Report


def make_key(work: Path, name: str) -> tuple[Path, Path]:
    """Returns the files of a new private key and of its public key."""
    keygen, private, public = install.debian_tool("age-keygen", "age"), work / f"{name}.key", work / f"{name}.pub"
    install.run([keygen, "-o", str(private)], "making a key")
    public.write_text(install.run([keygen, "-y", str(private)], "reading a key"))
    return private, public


def check_encrypted_snapshot(report: Report, tools: Tools) -> None:
    (key, public), (spare, spare_public), (stranger, _) = (make_key(tools.work, name) for name in ("first", "spare", "stranger"))
    file, plain, cut = tools.work / "saved.age", tools.work / "opened.db", tools.work / "cut.age"
    with tools.member("saved") as member:
        url = member.endpoint
        put(url, "/app/a", "the secret value")
        for wrong in ("", "age1wrong", key):
            refused = tools.ctl(url, "snapshot", "save", file, "--recipients", wrong)
            report.check(f"snapshot save refuses the recipients '{wrong}'", refused.refuses("public key") and not list(tools.work.glob("saved.age*")), refused)
        tools.do(url, "snapshot", "save", file, "--recipients", f"{public},{spare_public.read_text().strip()}")
        opened = tools.run([install.debian_tool("age", "age"), "--decrypt", "--identity", spare, "--output", plain, file])
        is_hidden = b"the secret value" not in file.read_bytes() and opened.status == 0 and b"the secret value" in plain.read_bytes()
        report.check("the snapshot is encrypted, and age opens it", is_hidden, opened)
        cut.write_bytes(file.read_bytes()[:-1])
        tools.do(url, "del", "/app/a")
        ctl: list[str | Path] = [tools.ctl_program, "--endpoints", url]
        readers: dict[str, list[str | Path]] = {
            "snapshot status": [tools.utl_program, "snapshot", "status"], "hashkv": [tools.utl_program, "hashkv"], "du": [*ctl, "du", "--from"],
            "history": [*ctl, "history", "/app/a", "--from"], "undelete": [*ctl, "undelete", "/app/a", "--dry-run", "--from"],
        }
        for name, words in readers.items():
            found, expected = tools.run([*words, file, "--identity", key]), tools.run([*words, plain])
            report.check(f"{name} reads it with --identity", found.status == 0 and found.out.splitlines()[0] == expected.out.splitlines()[0], found)
            refusals = [tools.run([*words, file]), tools.run([*words, file, "--identity", stranger]), tools.run([*words, cut, "--identity", key])]
            reasons = ["--identity", "other keys", "cut off"]
            is_refused = all(each.status != 0 and why in each.error for each, why in zip(refusals, reasons, strict=True))
            report.check(f"{name} refuses it without the key, and if it is cut", is_refused, refusals)


def start(report: Report, hosts: list[Machine]) -> list[str]:
    """The last step, on all machines at once. Returns the keys that each shows."""
    return [" ".join(said.split()) for said in follow_together(report, hosts, "recovery.md", "systemctl start quorate")]


def restore_others(hosts: list[Machine], said: str) -> None:
    """Runs the command that the restore on the first machine has printed."""
    [printed] = re.findall(r"^  quorateutl snapshot restore(?:.*\\\n)*.*", said, re.MULTILINE)
    for number, host in enumerate(hosts[1:], 2):
        own = printed.replace("NAME", f"infra{number}").replace("URL", f"http://10.0.0.{number}:2380").replace("DIR", DATA)
        host.run("sh", "-ec", block("recovery.md", "systemctl stop quorate") + own)


def archived(host: Machine, key: str, change: str) -> None:
    until(f"the archive has {key}", lambda: change in host.try_run("quoratectl", "history", key, "--from", "/mnt/archive").stdout, host)


def check_point_in_time(report: Report, package: Path, work: Path) -> None:
    (work / "shared").mkdir()
    with ExitStack() as running:
        one, *_ = hosts = machines(running, work, "timed", 3, package, work / "shared")
        bootstrap(report, hosts)
        for host in hosts:
            follow(report, host, "backup.md", "ETCD_ARCHIVE=\"/mnt/archive\"")
        until("the archive has a snapshot", lambda: "from revision" in one.try_run("quorateutl", "archive", "list", "--archive", "/mnt/archive").stdout, one)
        one.run("quoratectl", "put", "/app/colour", "blue")
        one.run("quoratectl", "put", "/app/size", "12")
        archived(one, "/app/size", "create")
        before = time.time() + 2
        time.sleep(6)
        one.run("quoratectl", "del", "--prefix", "/app/")
        archived(one, "/app/size", "delete")
        follow(report, one, "backup.md", "archive list")
        follow(report, one, "undelete.md", "quoratectl history")
        follow(report, one, "undelete.md", "--yes")
        one.run("quoratectl", "put", "later", "1")
        archived(one, "later", "create")

        for host in hosts:
            host.run("sh", "-ec", block("recovery.md", "systemctl stop quorate"))
        restore_others(hosts, follow(report, one, "recovery.md", "--to-time", {"10m ago": f"{int(time.time() - before)}s ago"}))
        shown = start(report, hosts)
        report.check("page: three members continue from a point in time", shown == ["/app/colour /app/size"] * 3, shown)
        one.run("quoratectl", "put", "restored", "1")
        archived(one, "restored", "create")
        follow(report, one, "backup.md", "archive take-over", {"10.0.1.1": "10.0.0.1"})
        one.run("quoratectl", "put", "taken", "1")
        archived(one, "taken", "create")


def check_page(report: Report, options: argparse.Namespace, work: Path) -> None:
    [package, _], (key, public) = build("deb.sh", options, work, NEW), make_key(work, "backup")
    check_point_in_time(report, package, work)
    with ExitStack() as running:
        one, *_ = hosts = machines(running, work, "machine", 3, package)
        for host in hosts:
            host.write("/etc/quorate/backup.pub", public.read_text())
            host.run("install", "-d", "-o", "quorate", "/mnt/archive", "/backup")
            host.copy(key)
        bootstrap(report, hosts, 'ETCD_ARCHIVE="/mnt/archive"\n')
        one.run("quoratectl", "put", "saved", "1")
        follow(report, one, "backup.md", "save /backup/monday.db\n")
        table = follow(report, one, "backup.md", "--recipients /etc/quorate/backup.pub")
        report.check("page: an encrypted snapshot is saved", "TOTAL KEYS" in table.upper(), table)
        one.run("quoratectl", "put", "archived", "1")
        archived(one, "archived", "create")

        # The machines have no shared volume, so each gets a copy of the first one's archive.
        for host in hosts:
            host.run("systemctl", "stop", "quorate")
        for host in hosts[1:]:
            host.run("rm", "-r", DATA, "/mnt/archive")
            shutil.copytree(one.root / "mnt/archive", host.root / "mnt/archive")
            host.run("chown", "--recursive", "quorate:", "/mnt/archive")
        one.run("sh", "-ec", block("recovery.md", "systemctl stop quorate"))
        refused = one.try_run("timeout", "20", "systemctl", "start", "quorate")
        report.check("page: without step 2, no empty cluster starts", refused.returncode != 0 and "/var/lib/quorate/old has one" in journal(one), journal(one))
        restore_others(hosts, follow(report, one, "recovery.md", "snapshot restore --archive"))
        shown = start(report, hosts)
        report.check("page: three members continue from the archive", shown == ["archived saved"] * 3, shown)

        for number, host in enumerate(hosts, 1):
            # The second machine gets the encrypted file, which has the same state.
            shutil.copy(one.root / "backup" / ("monday.db.age" if number == 2 else "monday.db"), host.root / "root/monday.db")
            restore(host, number, more=" --identity /root/backup.key" * (number == 2))
        shown = start(report, hosts)
        report.check("page: three members continue from a snapshot", shown == ["saved"] * 3, shown)
