"""Three machines run the Debian package of the previous release, as that release's own scripts make it. They are upgraded
one after the other under load, as docs/upgrade.md says, and must keep everything that they have stored or archived.
"""

import argparse
import json
import os
import random
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from groups.packaging.installed import CONF, NEW, OLD, build, exists, journal, main_process, state, until
from groups.packaging.operating import INITIAL, SETTINGS, serve
from harness import install
from harness.load import PREFIX, Load
from harness.machine import Machine, Network
from harness.report import Problem, Report

ROOT_LOGIN, READER_LOGIN = "--user=root:secret", "--user=reader:public"
V2_KEY = "http://root:secret@127.0.0.1:2379/v2/keys/old"
TRANSACTIONS, PUTS = 20, 100
# Rows are stored in different ways, by their size.
VALUE_SIZES = (10, 900, 1100, 5000, 100_000)
ARCHIVE = "/mnt/archive"
# Both releases take snapshots during the test.
MORE_SETTINGS = f"ETCD_BCRYPT_COST=4\nETCD_ARCHIVE={ARCHIVE}\nETCD_ARCHIVE_SNAPSHOT_INTERVAL=10s\n"
# The cluster serves so many puts of the load in each mix of releases.
PUTS_BETWEEN = 1000
# One election, and a call that waits in vain for the killed member.
PAUSE_SECS_MAX = 5


def previous_package(work: Path) -> Path:
    out = work / "previous"
    out.mkdir()
    command = [str(install.previous_sources() / "packaging/deb.sh"), str(install.previous_quorate()), str(out)]
    install.run(command, "deb.sh of the previous release", env={**os.environ, "VERSION": OLD, "DPKG_DEB_COMPRESSOR_TYPE": "none"})
    return next(out.glob("quorate_*.deb"))


def ask(host: Machine, *words: str) -> Any:
    return json.loads(host.etcdctl(ROOT_LOGIN, "--write-out=json", *words))


def write_values(host: Machine, prefix: str, *login: str) -> dict[str, str]:
    """Writes values of each size: one that repeats itself, and one that does not."""
    values = {f"{prefix}/same/{size}": "x" * size for size in VALUE_SIZES}
    values |= {f"{prefix}/random/{size}": random.Random(size).randbytes(size // 2).hex() for size in VALUE_SIZES}
    for key, value in values.items():
        host.etcdctl(*login, "put", key, value)
    return values


def fill(host: Machine) -> tuple[str, int]:
    """Stores some of everything. Returns the id of a lease, and the revision of the compaction."""
    for number in range(TRANSACTIONS):
        puts = "".join(f"put many/{number}/{at} {'v' * 20 * at}v\n" for at in range(PUTS))
        host.run("quoratectl", "txn", given=f"\n{puts}\n\n")
    write_values(host, "old")
    compacted = TRANSACTIONS + 3
    host.etcdctl("compaction", "--physical", str(compacted))
    host.etcdctl("del", "--prefix", "many/1/")
    host.etcdctl("put", "old/same/10", "overwritten")
    lease = host.etcdctl("lease", "grant", "3600").split()[1]
    host.etcdctl("put", "leased", "1", f"--lease={lease}")
    # v2 writes begin when the member has heard from all others.
    until("a v2 key is written", lambda: host.try_run("env", "ETCDCTL_API=2", "quoratectl", "set", "old", "v2").returncode == 0, host)
    for words in (
        "user add root:secret", "user grant-role root root", "user add reader:public", "role add readers",
        "role grant-permission readers read old/ --prefix", "user grant-role reader readers", "auth enable",
    ):
        host.etcdctl(*words.split())
    return lease, compacted


def keys_at(host: Machine, revision: int, *more: str) -> Any:
    return ask(host, "get", "--from-key", "", f"--rev={revision}", *more)["kvs"]


def revision_of(host: Machine) -> int:
    return int(ask(host, "get", "leased")["header"]["revision"])


def stored(host: Machine, lease: str, compacted: int, revision: int) -> dict[str, Any]:
    """A member's responses about everything that `fill` has stored."""
    return {
        "keys": keys_at(host, revision),
        "history": keys_at(host, compacted),
        "compaction": "has been compacted" in host.try_etcdctl(ROOT_LOGIN, "get", "leased", f"--rev={compacted - 1}").stderr,
        "lease": ask(host, "lease", "timetolive", "--keys", lease)["keys"],
        "members": ask(host, "member", "list")["members"],
        "rights": [host.try_etcdctl(READER_LOGIN, "get", key).returncode for key in ("old/same/10", "leased")],
        "v2": json.loads(host.get(V2_KEY))["node"],
    }


def upgrade(report: Report, host: Machine, package: Path, is_killed: bool) -> None:
    settings, process = host.run("cat", CONF), main_process(host)
    if is_killed:
        host.run("systemctl", "kill", "--signal", "KILL", "quorate")
        host.run("systemctl", "stop", "quorate")
    host.run("apt-get", "install", "--yes", *host.copy(package))
    if is_killed:
        serve([host])
    is_new = main_process(host) != process and host.run("readlink", f"/proc/{main_process(host)}/exe") == "/usr/bin/quorate\n"
    is_right = state(host) == "active" and is_new and host.run("cat", CONF) == settings
    report.check(f"upgrade: {host.name} serves with the program of {NEW}, and keeps its settings", is_right, journal(host))


def check_archive(report: Report, host: Machine, revisions: dict[str, int]) -> None:
    """Restores the state of each revision beside the running member of `host`, and compares it with that member's."""
    verified = host.try_run("quorateutl", "archive", "verify", "--archive", ARCHIVE)
    report.check("upgrade: the archive that both releases have written is whole", verified.returncode == 0, verified.stdout + verified.stderr)
    client, peer = "http://127.0.0.1:22379", "http://127.0.0.1:22380"
    for when, revision in revisions.items():
        member = [f"--data-dir=/root/restored-{revision}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
        host.run("quorateutl", "snapshot", "restore", "--archive", ARCHIVE, f"--to-revision={revision}", *member)
        urls = [f"--listen-peer-urls={peer}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        host.run("systemd-run", "--unit=restored", "--service-type=notify", "quorate", *member, *urls)
        restored, expected = keys_at(host, 0, f"--endpoints={client}"), keys_at(host, revision)
        host.run("systemctl", "stop", "restored")
        report.check(f"upgrade: the archive restores the {len(expected)} keys of the time {when}", restored == expected, f"it has {len(restored)}")


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    if os.geteuid() != 0:
        raise Problem("this test makes namespaces and mounts: run it as root")
    old, [new, _] = previous_package(work), build("deb.sh", options, work, NEW)
    volume = work / "volume"
    volume.mkdir()
    with Network() as network, ExitStack() as running:
        hosts = [running.enter_context(Machine(work, f"m{number}", volume)) for number in (1, 2, 3)]
        first = hosts[0]
        for number, host in enumerate(hosts, 1):
            network.connect(host, f"10.0.0.{number}/24")
            host.run("apt-get", "install", "--yes", *host.copy(old))
            host.write(CONF, SETTINGS.format(number=number, initial=INITIAL) + MORE_SETTINGS)
        first.run("install", "-d", "-o", "quorate", ARCHIVE)
        serve(hosts)
        lease, compacted = fill(first)
        revision = revision_of(first)
        before = stored(first, lease, compacted, revision)
        is_full = len(before["keys"]) > (TRANSACTIONS - 1) * PUTS and before["compaction"] and before["lease"] and before["rights"] == [0, 1]
        report.check(f"upgrade: {OLD} has keys, history, a lease, users and a v2 key", is_full, {**before, "keys": len(before["keys"]), "history": "…"})
        written: dict[str, str] = {}
        revisions = {"before the upgrade": revision}

        def check_members(when: str) -> None:
            newest = revision_of(first)
            for host in hosts:
                changed = [name for name, now in stored(host, lease, compacted, revision).items() if now != before[name]]
                lines = host.etcdctl(ROOT_LOGIN, "get", "--prefix", "new/").splitlines()
                is_complete = dict(zip(lines[::2], lines[1::2], strict=True)) == written
                report.check(f"upgrade: {when}, {host.name} has all data", not changed and is_complete, f"changed: {changed}; has the new keys: {is_complete}")
            hashes = {ask(host, "endpoint", "hashkv", f"--rev={newest}")[0]["HashKV"]["hash"] for host in hosts}
            report.check(f"upgrade: {when}, all members have the same hash", len(hashes) == 1, hashes)

        with Load([f"http://10.0.0.{number}:2379" for number in (1, 2, 3)], writers=6, host=first, login=("root", "secret")) as load:
            def await_puts() -> None:
                wanted = len(load.acks) + PUTS_BETWEEN
                until(f"{PUTS_BETWEEN} puts are acknowledged", lambda: len(load.acks) >= wanted, first)

            await_puts()
            for host in hosts:
                # The new program must also continue the log of an old one that has not closed its files.
                upgrade(report, host, new, is_killed=host is hosts[-1])
                for writer in hosts:
                    written |= write_values(writer, f"new/{host.name}/{writer.name}", ROOT_LOGIN)
                await_puts()
                revisions[f"after the upgrade of {host.name}"] = revision_of(first)
                check_members(f"after the upgrade of {host.name}")
        pause = load.longest_pause_secs()
        report.check(f"upgrade: the longest time without an acknowledged put was {pause:.2f} s", pause <= PAUSE_SECS_MAX, f"at most {PAUSE_SECS_MAX} s")

        for host in hosts:
            host.run("systemctl", "stop", "quorate")
        serve(hosts)
        check_members("after a restart of all")
        for host in hosts:
            lost = load.lost(ask(host, "get", "--prefix", PREFIX)["kvs"])
            report.check(f"upgrade: {host.name} has all {len(load.acks)} acknowledged puts of the load", not lost, lost[:10])
        check_archive(report, first, revisions)
        pages = hosts[0].run("systemctl", "show", "--property=Documentation", "--value", "quorate").replace('"', "").split()
        files = [page.removeprefix("file:").replace("man:", "/usr/share/man/man1/").replace("(1)", ".1.gz") for page in pages]
        report.check("upgrade: the documentation of the service is installed", bool(files) and all(exists(hosts[0], file) for file in files), pages)
