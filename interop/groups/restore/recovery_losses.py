"""Archives that break without a sound: the members must repair them, and the tools must tell. Also encryption."""

import json
import shlex
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from groups.restore.recovery_fussy_s3 import ROLE, SESSION_SECS, fussy_s3
from groups.restore.recovery_page import make_key
from groups.restore.recovery_tools import Bucket, Ended, Three, Tools, Word, metric, put, until
from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

OWN_MOUNTS = ["unshare", "--map-root-user", "--mount", "--fork"]
LAG = "quorate_archive_lag_seconds"
REQUESTS_PER_SEC_MAX = 2.7


def restore(tools: Tools, archive: Word, *flags: Word, **variables: str) -> Ended:
    shutil.rmtree(tools.work / "restored", ignore_errors=True)
    return tools.utl("snapshot", "restore", "--archive", archive, "--data-dir", "restored", *flags, **variables)


def restorable(tools: Tools, archive: Word, *flags: Word) -> int:
    """The revision of the last state; 0 if the restore fails."""
    ended = restore(tools, archive, "-w=json", *flags)
    return int(ended.json()["revision"]) if ended.status == 0 else 0


def write(tools: Tools, member: Server, count: int, value: str = "x") -> int:
    """Puts for `count` tenths of a second, and returns the revision."""
    for _ in range(count):
        put(member.endpoint, "key", value)
        time.sleep(0.1)
    return tools.revision(member.endpoint)


@contextmanager
def with_own_mounts(tools: Tools, name: str, *flags: Word) -> Iterator[Server]:
    with Server(tools.server, tools.work / name, free_ports(2), [str(flag) for flag in flags], OWN_MOUNTS) as member:
        yield member.start()


def as_member(tools: Tools, member: Server, *command: Word) -> None:
    ended = tools.run(["nsenter", "--target", member.process.pid, "--user", "--mount", "--preserve-credentials", *command])
    if ended.status != 0:
        raise Problem(f"{command}: {ended}")


def check_unmounted(report: Report, tools: Tools) -> None:
    archive = tools.work / "unmounted"
    with with_own_mounts(tools, "unmounted-member", "--archive", archive) as member:
        tools.await_archived(archive, write(tools, member, 5))
        # The member sees an empty folder on another volume, as it does after `umount`.
        as_member(tools, member, "mount", "-t", "tmpfs", "-o", "size=8m", "bare", archive)
        write(tools, member, 30)
        lag, strays = metric(member, LAG), list(Path(f"/proc/{member.process.pid}/root{archive}").iterdir())
        as_member(tools, member, "umount", "--lazy", archive)
        report.check("an unmounted volume: the lag grows, and nothing lands in the mount point", lag > 1 and not strays, (lag, strays))
        revision = write(tools, member, 10)
        until("the lag has ended", lambda: metric(member, LAG) == 0 and tools.series(archive)[-1]["to"]["revision"] == revision)
    verified = tools.utl("archive", "verify", archive)
    report.check("an unmounted volume: nothing is lost when it is back", restorable(tools, archive) == revision and verified.status == 0, verified)


def check_full(report: Report, tools: Tools) -> None:
    volume = tools.work / "full-volume"
    volume.mkdir()
    script = f'mount -t tmpfs -o size=2m full {shlex.quote(str(volume))} && exec "$@"'
    flags = ["--archive", str(volume), "--archive-snapshot-interval=1s", "--archive-retention=5s"]
    with Server(tools.server, tools.work / "full-member", free_ports(2), flags, [*OWN_MOUNTS, "sh", "-c", script, "-"]) as member:
        member.start()
        archive = Path(f"/proc/{member.process.pid}/root{volume}")
        until("there are snapshots", lambda: write(tools, member, 5) and len(list(archive.glob("*/snapshots/*"))) >= 4)
        # Twice, because the member may free a block at any moment.
        for name in ("filler", "filler2"):
            tools.run(["dd", "if=/dev/zero", f"of={archive}/{name}", "bs=4k"])
        until("a write fails", lambda: write(tools, member, 1) and metric(member, "quorate_archive_failures_total") > 0)
        revision = write(tools, member, 5)
        until("the archive goes on", lambda: restorable(tools, archive) == revision)
        report.ok("a full volume: the retention makes room, and the archive goes on")


def check_lost_objects(report: Report, tools: Tools) -> None:
    archive = tools.work / "lost"
    with tools.member("lost-member", "--archive", archive) as member:
        tools.await_archived(archive, 1)
        revision = write(tools, member, 20)
        until("all is archived", lambda: restorable(tools, archive) == revision)
        for part in archive.glob("*/parts/*"):
            part.unlink()
        until("the member has repaired the archive", lambda: restorable(tools, archive) == revision)
        until("the metrics tell", lambda: metric(member, "quorate_archive_losses_total") == 1 and metric(member, LAG) == 0)
        report.ok("an idle member notices a lost snapshot, and writes a new one")
        moment = f"@{time.time():.3f}"
        until("the idle member confirms its state", lambda: restorable(tools, archive, "--to-time", moment) == revision)
        last = write(tools, member, 10)
        member.stop()
    first, second = sorted(archive.glob("*-*"))
    shutil.rmtree(first)
    next((archive / "series").glob(f"{first.name}-*")).unlink()
    fresh = tools.utl("archive", "verify", archive, "--max-age=10m")
    stale, late = tools.utl("archive", "verify", archive, "--max-age=1ms"), restore(tools, archive, "--to-time=now")
    report.check("verify --max-age tells a fresh archive from a stalled one", (fresh.status, stale.status) == (0, 1) and " s old" in stale.out, (fresh, stale))
    report.check("a time after the end is refused, with the last state", late.refuses(f"its last state is revision {last} at"), late)

    with tools.member("lost-member") as member:
        write(tools, member, 3)
    with tools.member("lost-member", "--archive", archive) as member:
        tools.await_archived(archive, write(tools, member, 20))
        member.stop()
    told = [tools.utl("archive", "verify", archive), tools.utl("archive", "list", archive), restore(tools, archive)]
    is_named = all(f"gap between revision {last} at" in " ".join(ended.out.split()) for ended in told)
    report.check("a gap between series is named by every command", is_named and [ended.status for ended in told] == [1, 0, 0], told)
    for snapshot in sorted(archive.glob("*/snapshots/*")):
        if snapshot.parts[-3] != second.name:
            snapshot.unlink()
    verified, refused = tools.utl("archive", "verify", archive), restore(tools, archive)
    is_told = verified.status == 1 and "no complete snapshot" in verified.out and refused.refuses(f"the last state before it is revision {last} at")
    report.check("the newest series has lost its snapshot: verify fails, and a restore refuses", is_told, (verified, refused))


def check_emptied(report: Report, tools: Tools) -> None:
    archive = tools.work / "emptied"
    with tools.member("emptied-member", "--archive", archive) as member:
        write(tools, member, 5)
        until("the member has checked the archive", lambda: list(archive.glob("*/head")))
        # Long enough for the writer to respond to the first failed check with a snapshot.
        write(tools, member, 45)
        archive.rename(tools.work / "emptied-away")
        (archive / "series").mkdir(parents=True)
        revision = write(tools, member, 5)
        until("the member has repaired the archive", lambda: restorable(tools, archive) == revision)
        until("the loss is counted", lambda: metric(member, "quorate_archive_losses_total") > 0)
        report.ok("an archive that was replaced by an empty one counts as a loss")


def check_dropped(report: Report, tools: Tools) -> None:
    (tools.work / "keys").write_text("AWS_ACCESS_KEY_ID=a; AWS_SECRET_ACCESS_KEY=b;\n")
    with fussy_s3() as bucket:
        archive = f"s3://backups/etcd?keys={tools.work}/keys&endpoint={bucket.endpoint}"
        with tools.member("dropped", "--archive", archive) as member:
            until("the member has checked the archive", lambda: any(key.endswith("/head") for key in list(bucket.objects)))
            bucket.drops_puts, began = True, time.monotonic()
            revision = write(tools, member, 1)
            until("the member notices", lambda: "lacks entries" in member.log_text())
            time.sleep(3)
            age, lag, failures = time.monotonic() - began, metric(member, LAG), metric(member, "quorate_archive_failures_total")
            report.check("a change that the store has dropped counts as lag and as a failure", lag > age - 2.5 and failures > 0, (age, lag, failures))
            bucket.drops_puts = False
            until("the lag has ended", lambda: metric(member, LAG) == 0 and restorable(tools, archive) == revision)
            member.stop()
        bucket.objects |= {key: None for key in bucket.objects if "/series/" in key}
        refused = restore(tools, archive)
        report.check("S3: a series that has lost its name is found", refused.refuses("has lost its name", "--series 1-"), refused)


def check_restart(report: Report, tools: Tools) -> None:
    archive = tools.work / "restarted"
    for run in range(3):
        with tools.member("restarted-member", "--archive", archive) as member:
            tools.await_archived(archive, last := write(tools, member, 10))
            member.stop()
        if run == 0:
            shutil.copytree(tools.work / "restarted-member", tools.work / "restarted-copy")
    verified = tools.utl("archive", "verify", archive)
    report.check("a lone member continues its series after a restart", verified.status == 0 and len(tools.series(archive)) == 1, verified)
    with tools.member("restarted-copy", "--archive", archive, at="restarted-member") as member:
        write(tools, member, 1, "other")
        until("the old copy has a series of its own", lambda: [one for one in tools.series(archive)[1:] if one["to"]])
        tools.await_archived(archive, write(tools, member, 30, "other"))
        member.stop()
    verified = tools.utl("archive", "verify", archive)
    report.check("verify names a fork that the new log has overtaken", verified.status == 1 and "the history forks" in verified.out, verified)
    report.check("the series of the old log stays whole", restorable(tools, archive, "--series=1") == last)


def check_traces(report: Report, tools: Tools) -> None:
    """Each case damages a copy of one stopped archive."""
    whole, archive = tools.work / "traces-whole", tools.work / "traces"
    with tools.member("traces-member", "--archive", whole) as member:
        until("the member has checked the archive", lambda: list(whole.glob("*/head")))
        last = write(tools, member, 20)
        member.stop()
    [series], [name] = [path.name for path in whole.glob("1-*")], [path.name for path in whole.glob("series/*")]

    def verified(damage: Callable[[], object]) -> tuple[int, str]:
        shutil.rmtree(archive, ignore_errors=True)
        shutil.copytree(whole, archive)
        damage()
        ended = tools.utl("archive", "verify", archive, "--max-age=10m")
        return ended.status, " ".join(ended.out.split())

    status, out = verified(lambda: max(archive.glob("*/changes/*")).unlink())
    report.check("after a clean stop the loss of the last piece shows", status == 1 and f"the cluster reached revision {last} " in out, out)
    status, out = verified(lambda: (archive / series / "head").write_text("junk"))
    report.check("a damaged head is named", status == 1 and "head is damaged" in out and "damaged" in restore(tools, archive).out, out)
    status, out = verified((archive / series / "head").unlink)
    report.check("without a head verify says what it has not checked", status == 0 and "NOT CHECKED" in out, out)
    status, out = verified((archive / "series" / name.replace("1-", "2-", 1)).touch)
    is_refused = restore(tools, archive).refuses("no complete snapshot", f"before it is revision {last} ")
    report.check("the newest series has lost its folder: verify fails, and a restore refuses", status == 1 and is_refused, out)
    status, out = verified((archive / "series" / name).unlink)
    is_found = restore(tools, archive).refuses(f"--series {series}") and restorable(tools, archive, "--series", series) == last
    report.check("a series without its name is named, and --series restores it", status == 1 and "lost its name" in out and is_found, out)


def check_drill(report: Report, tools: Tools) -> None:
    archive = tools.work / "drilled"
    with tools.member("real", "--archive", archive) as real:
        tools.await_archived(archive, write(tools, real, 3))
        ports = free_ports(2)
        peer = f"http://127.0.0.1:{ports[1]}"
        own = ["--name=m1", "--data-dir=drill", f"--initial-cluster=m1={peer}", f"--initial-advertise-peer-urls={peer}"]
        printed = tools.utl("snapshot", "restore", "--archive", archive, *own)
        report.check("the command that a restore prints has no archive", printed.fits() and "--archive" not in printed.out.rsplit(":\n", 1)[1], printed)
        with Server(tools.server, tools.work / "drill", ports, ["--archive", str(archive)]) as drill:
            write(tools, drill.start(), 3)
            until("the drill gives up", lambda: write(tools, real, 1) and "take-over" in drill.log_text())
        revision = tools.revision(real.endpoint)
        real.stop()
    is_clean = len(tools.series(archive)) == 1 and restorable(tools, archive) == revision
    report.check("a drill with the real cluster's flags stays out of its archive", is_clean, tools.series(archive))


def check_desired_restores(report: Report, tools: Tools) -> None:
    """A member with a desired state loses its volume again and again."""
    archive, state = tools.work / "inherited", tools.work / "desired.json"
    flags = ["--auto-join", f"--desired-state-file={state}", f"--archive={archive}", "--archive-snapshot-interval=2s"]
    for life, restoring in enumerate([{}, {"flags": ["--series=1"]}, {}]):
        state.write_text(json.dumps({"members": ["m1"], "restore": restoring}))
        with tools.member(f"life-{life}", *flags, at="life") as member:
            put(member.endpoint, f"life/{life}", "")
            found = tools.pairs(member.endpoint, "life/")
            report.check(f"after {life} losses of all volumes the cluster has all keys", len(found) == life + 1, found)
            tools.await_archived(archive, tools.revision(member.endpoint))
            member.stop()
    verified = tools.utl("archive", "verify", archive)
    report.check("the archive of a cluster and its restores is whole", verified.status == 0, verified)
    state.write_text(json.dumps({"members": ["m1"], "restore": {"flags": ["--series=1"]}}))
    ended = tools.run(["timeout", "10", *Server(tools.server, tools.work / "forgotten", free_ports(2), flags).command()])
    report.check("an old instruction does not drop the later writes", "may have later writes" in ended.error, ended)


def check_forced_retention(report: Report, tools: Tools) -> None:
    """The last write before a forced start is much older than the retention, but its state has lasted until that start."""
    archive, retention_secs = tools.work / "forced", 12
    flags = [f"--archive={archive}", "--archive-snapshot-interval=1s", f"--archive-retention={retention_secs}s"]
    with tools.member("survivor", *flags) as member:
        tools.do(member.endpoint, "member", "add", "lost", "--learner", f"--peer-urls=http://127.0.0.1:{free_ports(1)[0]}")
        tools.await_archived(archive, revision := write(tools, member, 3))
        time.sleep(2 * retention_secs + 1)
        moment = datetime.now(UTC).isoformat()
        time.sleep(1)
        member.stop()
    with tools.member("survivor", *flags, "--force-new-cluster") as member:
        tools.await_archived(archive, write(tools, member, 30))
        found = restorable(tools, archive, "--to-time", moment)
        report.check("after a forced start, a state within the retention can be restored", found == revision, tools.series(archive))
        until("the old series goes after the retention", lambda: write(tools, member, 1) and len(tools.series(archive)) == 1)


def check_clock_ahead(report: Report, tools: Tools) -> None:
    """To a member that starts, a long stop looks like a clock that is ahead."""
    archive, retention_secs = tools.work / "ahead", 15
    flags = [f"--archive={archive}", "--archive-snapshot-interval=1s", f"--archive-retention={retention_secs}s"]
    with tools.member("booting", *flags) as member:
        tools.await_archived(archive, 1)
        write(tools, member, 30)
        member.stop()
    time.sleep(retention_secs + 1)
    with tools.member("booting", *flags) as member:
        tools.await_archived(archive, write(tools, member, 30))
        report.check("a clock that is ahead at the start removes no state", restorable(tools, archive, "--to-revision=10") == 10, tools.series(archive))
        until("the retention goes on", lambda: tools.series(archive)[0]["from"]["revision"] > 10)


def check_rotation(report: Report, tools: Tools) -> None:
    """The members get new keys one by one under load. Meanwhile members with the old and the new keys lead in turn."""
    (old, old_public), (new, new_public) = (make_key(tools.work, f"rotated-{name}") for name in ("old", "new"))
    archive = tools.work / "rotated"
    cluster = Three(tools, "rotating", ["--archive", archive, "--archive-recipients", old_public])
    with cluster.running():
        tools.await_archived(archive, 1)
        for member in cluster.members:
            member.stop()
            member.flags[-1] = str(new_public)
            member.start()
            for leader in (member, cluster.members[-1], member):
                [status] = json.loads(tools.do(leader.endpoint, "endpoint", "status", "-w=json"))
                tools.do(cluster.leader().endpoint, "move-leader", f"{status['Status']['header']['member_id']:x}")
                last = write(tools, leader, 20)
        until("the new key alone restores the last state", lambda: restorable(tools, archive, "--identity", new) == last)
    report.check("after a rotation both keys restore the first state", restorable(tools, archive, "--to-revision=2", f"--identity={old},{new}") == 2)


def check_encryption(report: Report, tools: Tools) -> None:
    keygen, archive, keys = install.conda_program("age", "age-keygen"), tools.work / "encrypted", {}
    for name, kind in [("old", []), ("spare", []), ("new", ["-pq"])]:
        tools.run([keygen, *kind, "-o", name])
        keys[name] = tools.run([keygen, "-y", name]).out.strip()
    (tools.work / "recipients").write_text(f"# after the change\n{keys['new']}\n")
    with tools.member("encrypting", "--archive", archive, "--archive-recipients", f"{keys['old']},{keys['spare']}") as member:
        before = write(tools, member, 10, "top secret")
        tools.await_archived(archive, before)
        member.stop()
    with tools.member("encrypting", "--archive", archive, "--archive-recipients", tools.work / "recipients") as member:
        tools.await_archived(archive, write(tools, member, 10, "top secret"))
        tools.do(member.endpoint, "del", "key")
        last = tools.revision(member.endpoint)
        until("the new key alone restores the last state", lambda: restorable(tools, archive, "--identity=new") == last)
        undeleted = tools.ctl(member.endpoint, "undelete", "key", "--from", archive, "--identity=old,new", "--yes")
        report.check("encryption: undelete takes the identity", tools.pairs(member.endpoint, "key") == {"key": "top secret"}, undeleted)
        member.stop()
    report.check("encryption: no object has a value", not any(b"top secret" in path.read_bytes() for path in archive.rglob("*") if path.is_file()))
    report.check("encryption: each recipient opens its time", restorable(tools, archive, f"--to-revision={before}", "--identity=spare") == before)
    refused = [restore(tools, archive), restore(tools, archive, "--identity=old"), tools.utl("archive", "verify", archive)]
    report.check("encryption: a missing or wrong identity is named", all(ended.refuses("is encrypted", "--identity") for ended in refused), refused)
    verified = tools.utl("archive", "verify", archive, "--identity=old,new", "-w=json")
    report.check("encryption: verify reads all with both identities", not any(series["faults"] for series in verified.json()["series"]), verified)
    (tools.work / "piece.age").write_bytes(min(archive.glob("1-*/changes/*")).read_bytes()[8:-4])
    opened = tools.run([keygen.with_name("age"), "-d", "-i", "old", "-o", "piece", "piece.age"])
    report.check("encryption: age opens the body of an object", opened.status == 0, opened)
    secret = (tools.work / "old").read_text().split()[-1]
    for given, words in [(secret, "a private key"), ("old", "line 3"), ("age1typo", "no public key"), (f"{keys['old']},{keys['new']}", "post-quantum")]:
        ended = tools.run([tools.server, "--data-dir=refused", "--archive=x", f"--archive-recipients={given}"])
        report.check(f"encryption: wrong recipients are refused: {words}", ended.status != 0 and words in ended.error and secret not in ended.error, ended)


def check_habits(report: Report, tools: Tools) -> None:
    (tools.work / "keys").write_text("[backup]\nexport AWS_ACCESS_KEY_ID='a' # of the backup\nexport AWS_SECRET_ACCESS_KEY='b'\n")
    with fussy_s3() as bucket:
        plain = f"s3://backups/etcd?keys={tools.work}/keys"
        archive, bucket.refuses_puts = f"{plain}&endpoint={bucket.endpoint}", True
        with tools.member("habits", "--archive", archive, "--archive-interval=50ms", "--archive-snapshot-interval=1s", "--archive-retention=1s") as member:
            until("the log has S3's reason", lambda: "does not want that object" in member.log_text())
            bucket.refuses_puts = False
            until("the retention has left markers", lambda: write(tools, member, 5) and list(bucket.objects.values()).count(None) > 20)
            revision = write(tools, member, 3)
            member.stop()
        report.ok("S3: Google's listings are read, puts have a checksum, and the log has the reason of a refusal")
        bucket.objects |= {f"{key}-removed{at}": None for key in bucket.objects if "/changes/" in key for at in range(5)}
        bucket.page_keys = 2
        report.check("S3: empty pages do not end a listing", restorable(tools, archive) == revision)
        bucket.busy_responses = 5
        ended = restore(tools, plain, "-w=json", AWS_ENDPOINT_URL=bucket.endpoint)
        report.check("S3: a restore outlasts SlowDown, at AWS_ENDPOINT_URL", ended.status == 0 and ended.json()["revision"] == revision, ended)
        bucket.objects |= {key: None for key in bucket.objects if "/changes/" in key}
        ended = restore(tools, archive)
        report.check("S3: a listing without the pieces that must be there is reported", ended.refuses("the last state before"), ended)


def check_policies(report: Report, tools: Tools) -> None:
    (tools.work / "keys").write_text("aws_access_key_id = a\naws_secret_access_key = b\n")
    with fussy_s3() as bucket:
        archive, bucket.is_locked = f"s3://backups/etcd?keys={tools.work}/keys&endpoint={bucket.endpoint}", True
        with tools.member("policies", "--archive", archive, "--archive-snapshot-interval=1s") as member:
            tools.await_archived(archive, revision := write(tools, member, 3))
            time.sleep(8)
            verified = tools.utl("archive", "verify", archive, "--max-age=5s")
            report.check("S3: an idle cluster confirms its state in a bucket that replaces no object", verified.status == 0, verified)
            bucket.cold = {key for key in list(bucket.objects) if "/parts/" in key}
            until("the member counts the cold snapshots as lost", lambda: metric(member, "quorate_archive_losses_total") > 0)
            examined = tools.run([tools.server, "quoratectl", "--endpoints", member.endpoint, "doctor"])
            report.check("S3: doctor names snapshots in cold storage as lost", "archive" in str(examined) and examined.status != 0, examined)
            revision = write(tools, member, 3)
            until("a new snapshot can be restored", lambda: restorable(tools, archive) == revision)


def check_web_identity(report: Report, tools: Tools) -> None:
    token, archive = tools.work / "token", "s3://backups/etcd"
    with fussy_s3() as bucket:
        variables = {"AWS_ENDPOINT_URL": bucket.endpoint, "AWS_ROLE_ARN": ROLE, "AWS_WEB_IDENTITY_TOKEN_FILE": str(token)}
        prefix = ["env", "--ignore-environment", *(f"{name}={value}" for name, value in variables.items()), "timeout", "300"]
        bucket.web_token = "first"
        token.write_text("first\n")
        with Server(tools.server, tools.work / "role", free_ports(2), ["--archive", archive], prefix) as member:
            write(tools, member.start(), 10)
            bucket.web_token = "second"
            token.write_text("second")
            revision = write(tools, member, 15 * SESSION_SECS)
            report.check("S3: a web identity outlasts its keys and its token", metric(member, "quorate_archive_failures_total") == 0, member.log_text())
            member.stop()
        ended = restore(tools, archive, "-w=json", **variables)
        report.check("S3: the tools take a web identity", ended.status == 0 and ended.json()["revision"] == revision, ended)
        token.write_text("outdated")
        ended = restore(tools, archive, **variables)
        report.check("S3: a refused token is reported, and not shown", ended.refuses("InvalidIdentityToken") and "outdated" not in ended.error, ended)


def check_secrecy(report: Report, tools: Tools) -> None:
    archive, identity = tools.work / "secret", install.ROOT / "src/tools/quorateutl/fixtures/identity.txt"
    [key] = [word for word in identity.read_text().split() if word.startswith("age1")]
    with tools.member("forgetful", "--archive", archive, "--archive-recipients", key) as member:
        tools.await_archived(archive, write(tools, member, 3))
        member.stop()
    for kind in ("with its mark", "of release 0.3.0"):
        with tools.member("forgetful", "--archive", archive) as member:
            write(tools, member, 30, "top-secret")
            until("the member reports its lag", lambda: metric(member, LAG) > 2)
            member.stop()
        plain = [file for file in archive.rglob("*") if file.is_file() and b"top-secret" in file.read_bytes()]
        report.check(f"a member without recipients writes nothing to an encrypted archive {kind}", not plain, plain)
        shutil.rmtree(archive / "settings", ignore_errors=True)


def check_requests(report: Report, tools: Tools) -> None:
    (tools.work / "keys").write_text("aws_access_key_id = a\naws_secret_access_key = b\n")
    with fussy_s3() as bucket:
        archive = f"s3://backups/etcd?keys={tools.work}/keys&endpoint={bucket.endpoint}"
        cluster = Three(tools, "billed", ["--archive", archive])
        with cluster.running():
            tools.await_archived(archive, 1)
            # Each member checks the archive once a minute, from when it has found the series. The count must have one check of each.
            until("all know the series", lambda: write(tools, cluster.members[0], 10) and all("series of" in each.log_text() for each in cluster.members))
            write(tools, cluster.members[0], 100)
            bucket.requests.clear()
            began = time.monotonic()
            write(tools, cluster.members[0], 600)
            rate = bucket.requests.total() / (time.monotonic() - began)
            report.check(f"three members under light load make {rate:.2f} requests a second: {dict(bucket.requests)}", rate < REQUESTS_PER_SEC_MAX)
            until("all is archived", lambda: all(metric(member, LAG) == 0 for member in cluster.members))
            bucket.busy_responses = 1 << 30
            until("the lag of each idle member shows that the bucket is dead", lambda: all(metric(member, LAG) > 0 for member in cluster.members))
            report.ok("a dead bucket shows in the lag of members that have nothing to write")
            bucket.busy_responses = 0


def check_proxy(report: Report, tools: Tools, bucket: Bucket, archive: str) -> None:
    # A loopback address is never reached through a proxy. Only the proxy knows this name.
    named = bucket.secure_endpoint.replace("127.0.0.1", "s3.test")
    secure = f"{archive.replace(bucket.endpoint, named)}&cacert={bucket.certificate}"
    with fussy_s3() as proxy:
        refused = tools.utl("archive", "list", secure, HTTPS_PROXY=proxy.endpoint)
        proxy.tunnel_port = int(bucket.secure_endpoint.rsplit(":", 1)[1])
        listed = tools.utl("archive", "list", secure, HTTPS_PROXY=proxy.endpoint)
        report.check("S3: HTTPS_PROXY is used, and its refusal is named", listed.status == 0 and refused.refuses("the proxy", "403"), (listed, refused))
