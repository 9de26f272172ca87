"""The archive on real members: all machines are lost under load, the store stalls, and archives are damaged."""

import itertools
import json
import os
import shutil
import signal
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

from groups.restore.recovery_tools import Bucket, Ended, Three, Tools, metric, put, until
from harness.load import PREFIX, Load
from harness.report import Report
from harness.server import Server, free_ports

LOST_SECS_MAX = 1.0
WRITERS = 3


def check_loss(report: Report, tools: Tools, name: str, archive: str) -> None:
    cluster = Three(tools, name, ["--archive", archive, "--archive-snapshot-interval=4s"])
    with cluster.running():
        # More than one part of a snapshot.
        for number in range(6):
            tools.do(cluster.endpoints, "put", f"large/{number}", text=str(number) * 1_000_000)
        tools.await_archived(archive, tools.revision(cluster.endpoints))
        verify = ("archive", "verify", "--archive", archive, "-w", "json")
        until("the last series has a snapshot", lambda: bool(tools.utl(*verify).json()["series"][-1]["whole"]))
        with Load([member.endpoint for member in cluster.members], WRITERS) as load:
            until("the load runs", lambda: len(load.acks) > 100)
            old_leader, before_kill = cluster.leader(), tools.revision(cluster.endpoints)
            old_leader.kill()
            old_leader.start()
            lease = tools.do(cluster.endpoints, "lease", "grant", 600).split()[1]
            tools.do(cluster.endpoints, "put", "leased", "x", "--lease", lease)
            tools.do(cluster.endpoints, "user", "add", "ann:secret")
            enough = len(load.acks) + 500
            until("the load runs again", lambda: len(load.acks) > enough)
            lost_at = time.monotonic()
            for pid in [member.server_pid() for member in cluster.members]:
                os.kill(pid, signal.SIGKILL)
    for member in cluster.members:
        shutil.rmtree(member.data_dir)
    verified = tools.utl(*verify)
    stretches = [(whole["to"]["revision"], whole["from"]["revision"]) for series in verified.json()["series"] for whole in series["whole"]]
    is_whole = verified.status == 0 and max(stretches)[1] <= before_kill
    report.check(f"{name}: one series is whole from before the leader was killed to the end", is_whole, verified)
    for member, member_name, peer in zip(cluster.members, cluster.names, cluster.peers, strict=True):
        restored = tools.utl(
            "snapshot", "restore", "--archive", archive, "--name", member_name, "--data-dir", member.data_dir,
            "--initial-cluster", cluster.initial, "--initial-advertise-peer-urls", peer,
        )
        report.check(f"{name}: {member_name} is restored", restored.status == 0, restored)
    with cluster.running():
        kept = tools.pairs(cluster.endpoints, PREFIX)
        lost = [ack.at for ack in load.acks if ack.key not in kept]
        lost_secs = lost_at - min(lost, default=lost_at)
        title = f"{name}: all machines lost under load: {len(lost)} of {len(load.acks)} puts are lost, those of the last {lost_secs:.2f} s"
        report.check(title, len(kept) > 100 and lost_secs <= LOST_SECS_MAX)
        has_rest = "[leased]" in tools.do(cluster.endpoints, "lease", "timetolive", lease, "--keys") and "ann" in tools.do(cluster.endpoints, "user", "list")
        report.check(f"{name}: leases, users and large values are back", has_rest and tools.pairs(cluster.endpoints, "large/5") == {"large/5": "5" * 1_000_000})
        revision = tools.revision(cluster.endpoints)
        report.check(f"{name}: the revision is raised", 50_000_000 < revision < 2**31, revision)
        tools.do(cluster.endpoints, "put", "after", "x")
        tools.await_archived(archive, revision + 1)
    command = ["snapshot", "restore", "--archive", archive, "--data-dir", f"{name}-again", "-w", "json"]
    again = tools.utl(*command).json()
    is_new = again["revision"] == revision + 1 and not again["series"].startswith("1-")
    report.check(f"{name}: the restored cluster owns the archive, and a restore takes its series", is_new, again)


def check_s3(report: Report, tools: Tools, bucket: Bucket) -> None:
    archive = bucket.place("a folder/stalls")
    with tools.member("stalls", "--archive", archive, "--archive-backlog-bytes=65536") as member:
        tools.await_archived(archive, 1)
        bucket.server.send_signal(signal.SIGSTOP)
        try:
            began = time.monotonic()
            for number in range(40):
                put(member.endpoint, f"during/{number}", "x" * 10_000)
            took = time.monotonic() - began
            report.check(f"S3 stalls: 40 puts take {took:.2f} s all the same", took < 5)
            until("the metric shows the lag", lambda: metric(member, "quorate_archive_lag_seconds") > 3)
        finally:
            bucket.server.send_signal(signal.SIGCONT)
        tools.await_archived(archive, 41)
        until("the lag has ended", lambda: metric(member, "quorate_archive_lag_seconds") == 0)
        report.check("S3 stalls: the log has no key", bucket.keys["AWS_SECRET_ACCESS_KEY"] not in member.log_text())
    gap = tools.utl("snapshot", "restore", "--archive", archive, "--to-revision", 20, "--data-dir", "after-the-stall")
    report.check("S3 stalls beyond the backlog: a new series begins, and the gap is named", gap.refuses("gap", "revision 41 at"), gap)

    plain = f"s3://backups/a folder/stalls?endpoint={bucket.endpoint}"
    listed = tools.utl("archive", "list", plain, **bucket.keys)
    report.check("S3: keys may be in variables", listed.status == 0, listed)
    secure = archive.replace(bucket.endpoint, bucket.secure_endpoint)
    listed = tools.utl("archive", "verify", f"{secure}&cacert={bucket.certificate}", "--series=2")
    report.check("S3: https with a given certificate", listed.status == 0, listed)
    for what, ended, words in [
        ("no keys", tools.utl("archive", "list", plain), "AWS_ACCESS_KEY_ID"),
        ("a wrong key", tools.utl("archive", "list", plain, **bucket.keys | {"AWS_SECRET_ACCESS_KEY": "wrong"}), "check the keys"),
        ("a wrong bucket", tools.utl("archive", "list", archive.replace("backups", "other")), "bucket"),
        ("a wrong prefix", tools.utl("archive", "list", bucket.place("other")), "no archive"),
        ("an unknown certificate", tools.utl("archive", "list", secure), "certificate"),
    ]:
        report.check(f"S3: {what} is named", ended.refuses(words), ended)


def check_idle_leader(report: Report, tools: Tools) -> None:
    archive = tools.work / "idle-archive"
    cluster = Three(tools, "idle", ["--archive", archive, "--snapshot-count=5", "--snapshot-catchup-entries=5"])
    with cluster.running():
        tools.await_archived(archive, 1)
        leader = cluster.leader()
        behind = next(member for member in cluster.members if member is not leader)
        # A member that is started again would publish its name, and that is a write.
        behind.process.send_signal(signal.SIGSTOP)
        time.sleep(8)
        for _ in range(200):
            put(leader.endpoint, "key", "x" * 200_000)
        time.sleep(8)
        behind.process.send_signal(signal.SIGCONT)
        until("the follower has installed a snapshot", lambda: "applied snapshot" in behind.log_text())
        [status] = json.loads(tools.do(behind.endpoint, "endpoint", "status", "-w=json"))
        tools.do(leader.endpoint, "move-leader", f"{status['Status']['header']['member_id']:x}")
        time.sleep(30)
        idle = tools.utl("archive", "verify", archive, "--max-age=25s")
        report.check("an idle leader that has installed a snapshot confirms the last state", idle.status == 0, idle)
        put(behind.endpoint, "key", "later")
        tools.await_archived(archive, tools.revision(behind.endpoint))
        report.check("and it continues the series", len(tools.series(archive)) == 1, tools.series(archive))


def check_own_directories(report: Report, tools: Tools) -> None:
    cluster = Three(tools, "own", ["--archive-snapshot-interval=1s", "--archive-retention=2s"])
    for member in cluster.members:
        member.flags += ["--archive", f"{member.data_dir}.archive"]
    with cluster.running(), Load([cluster.members[0].endpoint], WRITERS):
        def is_pruned(member_dir: Path) -> bool:
            return any(series["from"] and series["from"]["revision"] > wanted for series in tools.series(f"{member_dir}.archive"))

        for member in cluster.members:
            tools.await_archived(f"{member.data_dir}.archive", 2)
        wanted = tools.revision(cluster.endpoints)
        until("old states are removed", lambda: all(is_pruned(member.data_dir) for member in cluster.members))
    verdicts = [tools.utl("archive", "verify", f"{member.data_dir}.archive") for member in cluster.members]
    report.check("members with directories of their own each keep a whole archive, within the retention", all(each.fits() for each in verdicts), verdicts)


def check_points(report: Report, tools: Tools) -> None:
    """Writes an archive with a piece for each revision, restores states of it, and damages copies of it."""
    archive, times, hashes = tools.work / "points", {}, {}
    with tools.member("points-member", "--archive", archive, "--archive-interval=50ms") as member:
        tools.await_archived(archive, 1)
        for revision in range(2, 7):
            tools.do(member.endpoint, "put", f"k{revision}", "x")
            tools.await_archived(archive, revision)
            hashes[revision] = json.loads(tools.do(member.endpoint, "endpoint", "hashkv", "-w", "json"))[0]["HashKV"]["hash"]
            times[revision] = datetime.now(UTC)
        member.stop()
    numbers = itertools.count()

    def restore(place: Path, *flags: str, **variables: str) -> Ended:
        target = tools.work / f"restored-{next(numbers)}"
        ended = tools.utl("snapshot", "restore", "--archive", place, "--data-dir", target, *flags, **variables)
        if ended.status != 0 and target.exists():
            ended.error += "\nthe directory has stayed"
        return ended

    ended = tools.utl("snapshot", "restore", "--archive", archive, "--to-revision=4", "--bump-revision=0", "--data-dir", "at-4")
    has_hash = tools.utl("hashkv", "at-4", "-w", "json").json()["hash"] == hashes[4]
    report.check("a restore to a revision has the hash of that revision", ended.fits() and has_hash, ended)
    listed = tools.utl("archive", "list", archive)
    report.check("archive list fits a terminal", listed.fits(), listed)
    local = times[3].astimezone(timezone(timedelta(hours=9))).strftime("%Y-%m-%d %H:%M:%S.%f")
    for spelling, zone, expected in [(times[4].isoformat(), "UTC0", 4), (local, "JST-9", 3), (times[2].strftime("%b %d %H:%M:%S.%f"), "UTC0", 2)]:
        found = restore(archive, "--to-time", spelling, "-w", "json", TZ=zone).json()["revision"]
        report.check(f"--to-time {spelling!r} in {zone}", found == expected, found)
    for flags, words in [
        (["--to-time", "1 day ago"], "its first state is revision 1 at"), (["--to-time", "2999-01-01"], "in the future"),
        (["--to-time", "1ms ago"], "its last state is revision 6 at"),
        (["--to-time", "teatime"], "10m ago"), (["--to-revision", "99"], "its last state is revision 6 at"),
        (["--to-revision=3", "--to-time=now"], "only one"), (["--series", "7"], "its newest is 1-"),
    ]:
        ended = restore(archive, *flags)
        report.check(f"{' '.join(flags)} is refused", ended.refuses(words), ended)
    ended = restore(tools.work / "nowhere")
    report.check("a place without an archive is refused", ended.refuses("no archive") and not (tools.work / "nowhere").exists(), ended)

    def flip(path: Path) -> None:
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)

    damages: dict[str, Callable[[Path], object]] = {"missing": Path.unlink, "cut": lambda path: path.write_bytes(path.read_bytes()[:-9]), "flipped": flip}
    for name, damage in damages.items():
        copy = Path(shutil.copytree(archive, tools.work / name))
        damage(next(piece for piece in sorted(copy.glob("*/changes/*")) if piece.name.split("-")[2] == "5"))
        ended, verified = restore(copy), tools.utl("archive", "verify", copy)
        is_named = ended.refuses("the last state before it is revision 4 at") and verified.status == 1 and "FAULT" in verified.out
        has_earlier = restore(copy, "--to-revision=4").status == 0
        report.check(f"a {name} piece is found, and the state before it can be restored", is_named and has_earlier, f"{ended}\n{verified}")
    copy = Path(shutil.copytree(archive, tools.work / "no-snapshot"))
    flip(next(copy.glob("*/parts/*")))
    ended = restore(copy)
    report.check("a flipped snapshot is found", ended.refuses("wrong checksum", "no other snapshot"), ended)

    with tools.member("stranger") as stranger:
        tools.utl("archive", "take-over", archive, "--peer-url", f"http://127.0.0.1:{stranger.peer_port}")
    with tools.member("stranger", "--archive", archive, "--archive-snapshot-interval=1s") as stranger:
        until("the second cluster has a snapshot", lambda: [bool(series["to"]) for series in tools.series(archive)] == [True, True])
        ended = tools.ctl(stranger.endpoint, "undelete", "k2", "--from", tools.work / "cut", "--rev=3", "--yes")
        is_refused = ended.refuses("is of cluster", "--series 1-") and tools.revision(stranger.endpoint) == 1
        report.check("undelete refuses the archive of another cluster", is_refused, ended)
    report.check("a restore takes the data of the owner", restore(archive, "-w=json").json()["revision"] == 1)
    shutil.rmtree(archive / "owner")
    ended = restore(archive)
    is_told = ended.refuses("two clusters", "--series") and tools.utl("archive", "verify", archive).status == 1
    report.check("two clusters and no owner need --series", is_told and restore(archive, "--series=1", "-w=json").json()["revision"] == 6, ended)

    for flag, words in [("--archive=gs://x", "a directory, or s3://"), ("--archive=s3:/b/x", "or s3://"), ("--archive-retention=0s", "at least 10ms")]:
        ended = tools.run([tools.server, "--data-dir", "refused", "--archive=x", flag])
        report.check(f"a member refuses {flag}", ended.status != 0 and words in ended.error and not (tools.work / "refused").exists(), ended)


def check_stop(report: Report, tools: Tools) -> None:
    archive = tools.work / "stop"
    with tools.member("stop-member", "--archive", archive, "--archive-interval=2s") as member:
        tools.await_archived(archive, 1)
        put(member.endpoint, "last", "x")
        member.stop()
    report.check("a member that is stopped archives its last change", tools.series(archive)[0]["to"]["revision"] == 2)


def check_beside_etcd(report: Report, tools: Tools, program: Path) -> None:
    archive, ports = tools.work / "of-etcd", free_ports(2)
    with tools.member("leading-etcd", program=program) as etcd:
        peer = f"http://127.0.0.1:{ports[1]}"
        tools.do(etcd.endpoint, "member", "add", "learner", "--learner", "--peer-urls", peer)
        flags = ["--name=learner", "--initial-cluster-state=existing", f"--initial-cluster=m1=http://127.0.0.1:{etcd.peer_port},learner={peer}"]
        with Server(tools.server, tools.work / "learner", ports, [*flags, f"--archive={archive}"]) as learner:
            learner.start()
            tools.await_archived(archive, 1)
            put(etcd.endpoint, "key", "value")
            tools.do(etcd.endpoint, "del", "key")
            tools.do(etcd.endpoint, "compaction", 3)
            tools.await_archived(archive, 3)
        ended = tools.ctl(etcd.endpoint, "undelete", "key", "--from", archive, "--yes")
        report.check("a learner archives the changes of an etcd", tools.pairs(etcd.endpoint, "key") == {"key": "value"}, ended)
