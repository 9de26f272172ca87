"""quorateutl with real data: of etcd 3.4 to 3.7, and of quorate.

Each server gets the same keys, leases and compactions. Its snapshots are restored, and its data directory is converted
to quorate and back. Afterwards the keys with all their revisions, the leases and the hash of the history must be equal.
The outputs of quorateutl are compared with those of etcdutl 3.7, which runs under the same name.
"""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups.restore import utl_clusters, utl_kills, utl_large, utl_old, utl_v2
from groups.restore.utl_tools import Tools, compare, compare_restored, convert, fill, fill_many, kept_files
from harness.report import Problem, Report

# Each of these must end with the same exit status and the same first lines as in etcdutl. `text`, `dir` and `full` exist.
WRONG_COMMANDS = """
frob
--bad
-x
snapshot status
snapshot status missing
snapshot status text
snapshot status dir
snapshot status text -w xml
snapshot status text --bad
snap stat missing
snapshot restore
snapshot restore missing
snapshot restore text
snapshot restore dir
snapshot restore text --data-dir
snapshot restore text --data-dir full
snapshot restore text --wal-dir dir
snapshot restore text --name m3
snapshot restore text --initial-cluster default=foo
snapshot restore text --initial-advertise-peer-urls http://localhost:2
snapshot restore text --initial-advertise-peer-urls foo
snapshot restore text --skip-hash-check=maybe
snapshot restore text --bump-revision 3
snapshot restore text --mark-compacted
snapshot restore text --bump-revision y
snapshot restore text --bump-revision 99999999999999999999
hashkv
hashkv missing
defrag
defrag --data-dir missing
migrate
migrate --data-dir missing --target-version 3
migrate --data-dir missing --target-version 3.4
migrate --data-dir missing --target-version a.b
migrate --data-dir missing --target-version 3.6
completion
completion foo
""".strip().splitlines()


def check(report, options, work):
    tools = Tools(options, work)
    report.test(check_wrong_commands, tools, work)
    # Most of the time these wait for elections and for the disk.
    with ThreadPoolExecutor() as pool:
        for ended in [pool.submit(report.test, check_server, tools.on_other_ports(), work, kind) for kind in tools.servers]:
            ended.result()
    # These tests need the snapshot that `check_server` has saved.
    if any(map(report.wants, ("bad_snapshots", "clusters", "kills"))) and not report.wants("server"):
        check_server(report, tools, work, "quorate")
    report.test(check_bad_snapshots, tools, work)
    report.test(check_users, tools, work)
    if report.wants("clusters"):
        utl_clusters.check(report, tools, work)
    if report.wants("v2"):
        utl_v2.check(report, tools, work)
    report.test(check_separate_log, tools, work)
    if report.wants("kills"):
        utl_kills.check(report, tools, work, options.full)
    if options.full and report.wants("old"):
        utl_old.check(report, tools, work)
    if options.full and report.wants("large"):
        utl_large.check(report, tools, work)


def check_wrong_commands(report, tools, work):
    (work / "text").write_text("this is no database\n" * 100)
    (work / "dir").mkdir()
    (work / "full").mkdir()
    (work / "full" / "file").write_text("x")
    before, wrong = sorted(work.iterdir()), []
    for line in WRONG_COMMANDS:
        theirs = tools.run(tools.etcdutl, *line.split())
        # etcdutl leaves a directory behind when it fails.
        shutil.rmtree(work / "default.etcd", ignore_errors=True)
        ours = tools.run(tools.quorateutl, *line.split())
        if (ours.status, ours.first_line()) != (theirs.status, theirs.first_line()):
            wrong.append(f"{line}\n  etcdutl    {theirs.status} {theirs.first_line()}\n  quorateutl {ours.status} {ours.first_line()}")
    report.check(f"{len(WRONG_COMMANDS)} wrong command lines get etcdutl's errors", not wrong, "\n".join(wrong))
    report.check("wrong command lines write nothing", sorted(work.iterdir()) == before, sorted(work.iterdir()))


def check_server(report, tools, work, kind):
    """Restores a snapshot of one server, and converts its data directory."""
    name = kind.replace(" ", "")
    data_dir, snapshot = work / name, work / f"{name}.db"
    with tools.server(kind, data_dir).start() as server:
        fill(tools, server)
        tools.ctl(server, "snapshot", "save", snapshot)
        expected = tools.state(server)
        # A killed etcd leaves entries in its log that its database does not contain yet.
        tools.ctl(server, "put", "late", "1")
        later = tools.state(server)
        server.kill()

    for command in (["snapshot", "status", snapshot, "-w", form] for form in ("simple", "json", "fields", "table")):
        theirs, ours = tools.run(tools.etcdutl, *command), tools.run(tools.quorateutl, *command)
        report.check(f"{kind}: snapshot status -w {command[-1]} equals etcdutl's", theirs == ours, f"{theirs}\n{ours}")

    for bump in ([], ["--bump-revision", "1000", "--mark-compacted"]):
        title = f"{kind}: restored{' with a higher revision' if bump else ''}"
        hashes = {}
        for program in (tools.etcdutl, tools.quorateutl):
            restored = work / f"{name}-{program.parent.name}"
            done = tools.run(program, "snapshot", "restore", snapshot, *tools.restore_flags(restored), *bump)
            if done.status != 0:
                raise Problem(f"{title}: {done.err}")
            hashes[program.parent.name] = tools.ours("hashkv", restored).out
        report.check(f"{title}: the same HashKV as with etcdutl", hashes["ours"] == hashes["theirs"], hashes)
        tools.ours("check", "--data-dir", restored)
        with tools.server("quorate", restored).start() as server:
            found = tools.state(server)
            compare_restored(report, f"{title}: the revision rises, and keys and leases stay", found, expected, 1000 if bump else None)
            server.stop()
        for program in ("ours", "theirs"):
            shutil.rmtree(work / f"{name}-{program}")

    tools.ours("snapshot", "restore", snapshot, *tools.restore_flags(restored), "--bump-revision=0")
    with tools.server("quorate", restored).start() as server:
        compare(report, f"{kind}: restored with its keys, revisions, leases and HashKV", tools.state(server), expected)
        server.stop()
    shutil.rmtree(restored)
    tools.ours("snapshot", "restore", data_dir / "member/snap/db", *tools.restore_flags(restored), "--bump-revision=0", "--skip-hash-check")
    with tools.server("quorate", restored).start() as server:
        compare(report, f"{kind}: the database of a killed member is restored with its WAL", tools.state(server), later)
        server.stop()
    shutil.rmtree(restored)

    if kind == "quorate":
        check_restored_by_etcd(report, tools, work, snapshot, expected)
        convert(tools, data_dir, "etcd")
        with tools.server("etcd 3.7", data_dir).start() as server:
            compare(report, "quorate: converted to etcd 3.7", tools.state(server), later)
            server.kill()
        return
    convert(tools, data_dir, "quorate")
    with tools.server("quorate", data_dir).start() as server:
        compare(report, f"{kind}: converted to quorate", tools.state(server), later)
        tools.ctl(server, "put", "new", "1")
        later = tools.state(server)
        server.kill()
    tools.ours("check", "--data-dir", data_dir)
    convert(tools, data_dir, "etcd")
    with tools.server("etcd 3.7", data_dir).start() as server:
        compare(report, f"{kind}: converted back to etcd 3.7", tools.state(server), later)
        server.stop()
    with tools.server("quorate", data_dir, ["--convert"]).start() as server:
        compare(report, f"{kind}: converted by a start with --convert", tools.state(server), later)
        server.stop()


def check_restored_by_etcd(report, tools, work, snapshot, expected):
    """Restores a snapshot of quorate with the tools of each release of etcd, and starts that release. etcd 3.6 refuses data of
    version 3.7, also those of etcd 3.7. So its snapshot is saved after a downgrade was announced."""
    restored, older = work / "restored-by-etcd", work / "older.db"
    if "etcd 3.6" in tools.restoring:
        tools.ours("snapshot", "restore", snapshot, *tools.restore_flags(restored), "--bump-revision=0")
        with tools.server("quorate", restored).start() as server:
            tools.ctl(server, "downgrade", "enable", "3.6")
            deadline = time.monotonic() + 20
            while '"StorageVersion" : "3.6.0"' not in (status := tools.ctl(server, "endpoint", "status", "-w", "fields")):
                if time.monotonic() > deadline:
                    raise Problem(f"the version of the data does not fall: {status}")
                time.sleep(0.2)
            tools.ctl(server, "snapshot", "save", older)
            server.stop()
        shutil.rmtree(restored)
    for kind in tools.restoring:
        for bump in ([], ["--bump-revision", "1000", "--mark-compacted"]):
            if bump and kind == "etcd 3.4":
                continue
            title = f"quorate: restored into {kind} with its own tool{' and a higher revision' if bump else ''}"
            file = older if kind == "etcd 3.6" else snapshot
            done = tools.run(*tools.restorer(kind), file, *tools.restore_flags(restored), *bump)
            if done.status != 0:
                raise Problem(f"{title}: {done.err}")
            with tools.server(kind, restored).start() as server:
                found = tools.state(server)
                if bump:
                    right = found["revision"] == expected["revision"] + 1000 and found["keys"] == expected["keys"]
                    report.check(title, right, f"{found}\n{expected}")
                else:
                    compare(report, title, found, expected)
                server.stop()
            shutil.rmtree(restored)


def check_separate_log(report, tools, work):
    """Converts an etcd whose log has a directory of its own, by a start of quorate, and back."""
    data_dir, log = work / "separate", work / "separate-wal"
    flags = ["--wal-dir", log]
    with tools.server("etcd 3.7", data_dir, flags).start() as server:
        fill(tools, server)
        expected = tools.state(server)
        server.kill()
    with tools.server("quorate", data_dir, [*flags, "--convert"]).start() as server:
        compare(report, "a separate log: converted by a start with --convert", tools.state(server), expected)
        tools.ctl(server, "put", "new", "1")
        expected = tools.state(server)
        server.kill()
    tools.ours("check", "--data-dir", data_dir, *flags)
    for kept in kept_files(data_dir, log):
        shutil.rmtree(kept, ignore_errors=True)
    convert(tools, data_dir, "etcd", log)
    with tools.server("etcd 3.7", data_dir, flags).start() as server:
        compare(report, "a separate log: converted back to etcd 3.7", tools.state(server), expected)
        tools.ctl(server, "snapshot", "save", work / "for-scripts.db")
        server.stop()
    check_scripts(report, tools, work, work / "for-scripts.db", expected)


def check_scripts(report: Report, tools: Tools, work: Path, snapshot: Path, expected: dict[str, object]) -> None:
    """Scripts for etcd move `member` away, and then restore with etcdutl, or copy a snapshot into the database's place."""
    data_dir = work / "scripts"
    steps = [("etcdutl", []), ("etcdutl", ["--wal-dir", work / "scripts-wal"]), ("cp", [])]
    for tool, flags in steps:
        if tool == "cp":
            (data_dir / "member/snap").mkdir(parents=True)
            shutil.copy(snapshot, data_dir / "member/snap/db")
        elif (done := tools.run(tools.etcdutl, "snapshot", "restore", snapshot, *tools.restore_flags(data_dir))).status != 0:
            raise Problem(f"etcdutl refuses the directory that a killed member has left: {done.err}")
        with tools.server("quorate", data_dir, flags).start() as server:
            compare_restored(report, f"a script restores with {tool}, and starts {'with' if flags else 'without'} --wal-dir", tools.state(server), expected)
            server.kill()
        shutil.rmtree(data_dir / "member")
    tools.ours("snapshot", "restore", snapshot, *tools.restore_flags(data_dir))
    (mounted := work / "scripts-mounted").mkdir()
    server = tools.server("quorate", data_dir, ["--wal-dir", mounted])
    mount = 'mount --bind "$0" "$1" && shift && exec "$@"'
    server.prefix = ["unshare", "--map-root-user", "--mount", "--fork", "sh", "-c", mount, data_dir / "member/wal", mounted]
    with server.start():
        compare_restored(report, "a restored member keeps its log if --wal-dir is a bind mount of it", tools.state(server), expected)


def check_bad_snapshots(report, tools, work):
    whole = (work / "quorate.db").read_bytes()
    flipped = bytearray(whole)
    flipped[len(whole) // 2] ^= 1
    for what, content in {"cut off": whole[: len(whole) // 2], "with a flipped byte": bytes(flipped)}.items():
        bad = work / "bad.db"
        bad.write_bytes(content)
        done = tools.run(tools.quorateutl, "snapshot", "restore", bad, *tools.restore_flags(work / "bad"))
        report.check(f"a snapshot {what} is refused, and nothing is written", done.status == 1 and not (work / "bad").exists(), done)
    with tools.server("quorate", work / "running").start() as server:
        for command in ("convert", "defrag", "check"):
            flags = ["--to", "etcd"] if command == "convert" else []
            done = tools.run(tools.quorateutl, command, "--data-dir", server.data_dir, "--timeout", "10ms", *flags)
            report.check(f"{command} is refused while the member runs", done.status == 1 and "a member runs on" in done.err, done)
        fill_many(server, 1000)
        tools.ours("backup", "--data-dir", server.data_dir, "--to", work / "live-copy")
        server.stop()
    tools.ours("defrag", "--data-dir", work / "running")
    tools.ours("backup", "--data-dir", work / "running", "--to", work / "copy")
    hashes = [tools.ours("hashkv", work / name).out for name in ("running", "copy", "live-copy")]
    report.check("backups of a stopped and of a running member have its HashKV", len(set(hashes)) == 1, hashes)


ROOT = ["--user", "root:secret"]


def check_users(report, tools, work):
    """Users, roles and passwords are restored and converted, and clients must log in afterwards."""
    data_dir, snapshot, again = work / "users", work / "users.db", work / "users-again.db"
    restored, back = work / "users-restored", work / "users-back"
    with tools.server("etcd 3.7", data_dir).start() as server:
        tools.ctl(server, "user", "add", "root:secret")
        tools.ctl(server, "user", "grant-role", "root", "root")
        tools.ctl(server, "put", "key", "value")
        tools.ctl(server, "auth", "enable")
        tools.ctl(server, *ROOT, "snapshot", "save", snapshot)
        server.stop()
    tools.ours("snapshot", "restore", snapshot, *tools.restore_flags(restored))
    check_login(report, tools, "quorate", restored, "restored", again)
    done = tools.run(*tools.restorer("etcd 3.7"), again, *tools.restore_flags(back))
    if done.status != 0:
        raise Problem(f"restoring users into etcd: {done.err}")
    check_login(report, tools, "etcd 3.7", back, "restored into etcd again", work / "users-last.db")
    convert(tools, data_dir, "quorate")
    check_login(report, tools, "quorate", data_dir, "converted", work / "users-converted.db")


def check_login(report, tools, kind, data_dir, what, snapshot):
    """Starts a member, and saves a snapshot of it."""
    with tools.server(kind, data_dir).start() as server:
        value = tools.ctl(server, *ROOT, "get", "key", "--print-value-only").strip()
        refused = tools.run(tools.etcdctl, "--endpoints", server.endpoint, "get", "key")
        report.check(f"users are {what}", value == "value" and "user name is empty" in refused.err, f"{value}\n{refused}")
        tools.ctl(server, *ROOT, "snapshot", "save", snapshot)
        server.stop()
