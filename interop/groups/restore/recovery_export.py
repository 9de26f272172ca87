"""`quoratectl export` and `import` (docs/export.md), against Quorate and etcd."""

import base64
import itertools
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

from groups.packaging.pages import follow_with
from groups.restore.recovery_tools import INCOMPLETE, LOOPBACK, Tools, Word, put, until
from groups.restore.recovery_undelete import answered
from harness.report import Problem, Report

TENANT = "/tenants/a/"


def fill(endpoint: str, pairs: Iterable[tuple[str, bytes]], lease: int = 0, batch: int = 128) -> None:
    rest = iter(pairs)
    while some := list(itertools.islice(rest, batch)):
        puts = [{"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode(), "lease": lease} for key, value in some]
        LOOPBACK.open(f"{endpoint}/v3/kv/txn", json.dumps({"success": [{"requestPut": each} for each in puts]}).encode(), timeout=60).close()


def numbered(count: int, prefix: str = TENANT) -> list[tuple[str, bytes]]:
    return [(f"{prefix}{number:05}", b"%d" % number) for number in range(count)]


def grant(endpoint: str, lease: int, ttl: int) -> int:
    LOOPBACK.open(f"{endpoint}/v3/lease/grant", json.dumps({"ID": lease, "TTL": ttl}).encode(), timeout=10).close()
    return lease


def measured(tools: Tools, words: Sequence[Word]) -> tuple[float, float]:
    """Runs a command that must succeed, and returns its seconds and its peak memory in MB."""
    began, peak_kb = time.monotonic(), 0
    with subprocess.Popen([str(word) for word in words], cwd=tools.work, env=tools.environment, stdout=subprocess.DEVNULL) as started:
        # The figure of `wait4` would include this process, from before the `exec`.
        while started.poll() is None:
            lines = Path(f"/proc/{started.pid}/status").read_text().splitlines()
            peak_kb = next((int(line.split()[1]) for line in lines if line.startswith("VmHWM")), peak_kb)
            time.sleep(0.01)
    if started.returncode != 0:
        raise Problem(f"{words} has ended with status {started.returncode}")
    return time.monotonic() - began, peak_kb / 1000


def state(tools: Tools, url: str, prefix: str = TENANT) -> dict[bytes, tuple[str, int]]:
    """The keys without their prefix, each with its value and its lease."""
    found = json.loads(tools.do(url, "get", "--prefix", prefix, "-w", "json")).get("kvs", [])
    return {base64.b64decode(pair["key"])[len(prefix) :]: (pair.get("value", ""), pair.get("lease", 0)) for pair in found}


def leases(tools: Tools, url: str) -> list[str]:
    return sorted(tools.do(url, "lease", "list").splitlines()[1:])


def check_export_move(report: Report, tools: Tools, name: str, program: Path) -> None:
    """A tenant moves from Quorate to `program`, is copied there, and returns."""
    with tools.member(f"from-{name}") as source, tools.member(f"to-{name}", program=program) as target:
        old, new, file = source.endpoint, target.endpoint, tools.work / f"{name}.export"
        fill(old, [*numbered(2500), (f"{TENANT}\x1b[2J", b""), (TENANT, b"\xff"), ("/tenants/a0", b"other")])
        fill(old, [(f"{TENANT}large", os.urandom(1_400_000))])
        fill(old, numbered(2, f"{TENANT}kept/"), grant(old, 7, 600))
        fill(old, numbered(2, f"{TENANT}taken/"), grant(old, 8, 900))
        fill(new, [("/tenants/b/own", b"1")], grant(new, 8, 500))
        fill(new, [(f"{TENANT}00001", b"other"), *numbered(1500, f"{TENANT}00002/")])
        tools.do(old, "export", "--prefix", TENANT, file)
        report.check(f"{name}: only the owner can read the export", file.stat().st_mode & 0o777 == 0o600, file.stat())

        before = tools.revision(new)
        merged, unasked, dry = (tools.ctl(new, "import", file, *flags) for flags in (["--yes"], ["--replace"], ["--replace", "--dry-run"]))
        is_refused = merged.refuses("nothing was changed", "--replace") and unasked.refuses("nothing was changed", "--yes")
        report.check(f"{name}: import needs --replace and --yes", is_refused and tools.revision(new) == before, (merged, unasked))
        is_told = all(words in dry.out for words in ("2506 keys to write", "1 key to overwrite", "1500 keys to REMOVE", "must rise"))
        report.check(f"{name}: the plan is plain text, and tells that the revision rises", dry.fits() and is_told, dry)

        done, wanted = tools.ctl(new, "import", file, "--replace", "--yes"), state(tools, old)
        found = state(tools, new)
        derived = found[b"taken/00000"][1]
        is_equal = found == {key: (value, derived if lease == 8 else lease) for key, (value, lease) in wanted.items()}
        report.check(f"{name}: import --replace makes the prefix equal", done.status == 0 and "Verified" in done.out and is_equal, done)
        told = tools.do(new, "lease", "timetolive", f"{derived:x}")
        report.check(f"{name}: a lease keeps its TTL, and its id unless another tenant has it", derived not in (0, 8) and "TTL(900s)" in told, told)
        before, granted = tools.revision(new), leases(tools, new)
        again = tools.ctl(new, "import", file, "--replace", "--yes")
        report.check(f"{name}: a second import does nothing", again.status == 0 and (tools.revision(new), leases(tools, new)) == (before, granted), again)

        copied = tools.ctl(new, "import", file, "--prefix", "/copy/", "--yes", "-w", "json").json()
        copy = state(tools, new, "/copy/")
        is_apart = copy.keys() == wanted.keys() and copy[b"kept/00000"][1] == copy[b"kept/00001"][1] not in (0, 7)
        report.check(f"{name}: a copy under another prefix has leases of its own", copied["result"]["verified"] and is_apart, copied)
        tools.do(new, "export", "--prefix", "/copy/", file)
        tools.do(old, "import", file, "--prefix", "/back/", "--yes")
        report.check(f"{name}: its export returns to Quorate", state(tools, old, "/back/").keys() == wanted.keys(), file)
        report.check(f"{name}: the neighbour is untouched", state(tools, new, "/tenants/").get(b"b/own") == ("MQ==", 8) and not tools.pairs(new, "/tenants/a0"))


def check_export_sources(report: Report, tools: Tools) -> None:
    archive = tools.work / "exported-archive"
    with tools.member("exported", "--archive", archive) as member:
        url = member.endpoint

        def run(command: str) -> subprocess.CompletedProcess[str]:
            variables = tools.environment | {"PATH": f"{tools.ctl_program.parent}:{os.environ['PATH']}", "ETCDCTL_ENDPOINTS": url}
            return subprocess.run(["bash", "-ec", command], cwd=tools.work, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True)

        tools.await_archived(archive, 1)
        put(url, f"{TENANT}colour", "blue")
        put(url, f"{TENANT}size", "12")
        fill(url, [(f"{TENANT}lock", b"held")], grant(url, 7, 600))
        wanted = state(tools, url)
        follow_with(report, run, "export.md", "/tenants/a/ a.export")
        follow_with(report, run, "export.md", "/tenants/copy/")
        tools.do(url, "snapshot", "save", "exported.db")
        time.sleep(1)
        moment = time.time()
        time.sleep(1)
        put(url, f"{TENANT}colour", "red")
        put(url, f"{TENANT}intruder", "1")
        tools.do(url, "lease", "revoke", "7")
        tools.await_archived(archive, tools.revision(url))

        plan = tools.ctl(url, "undelete", "--prefix", TENANT, "--rev=4", "--dry-run")
        is_named = "created later, left alone:\n  …intruder" in plan.out and "--replace" in plan.out
        report.check("undelete names the later keys, and how to remove them", is_named, plan)
        tools.do(url, "export", "--prefix", TENANT, "--rev=4", "ended.export")
        for flags, keys in (([], 2), (["--drop-leases"], 3)):
            tools.do(url, "import", "ended.export", "--prefix", f"/ended{keys}/", "--yes", *flags)
            found = state(tools, url, f"/ended{keys}/")
            report.check(f"a key of an ended lease, with {flags}", [lease for _, lease in found.values()] == [0] * keys, found)
        follow_with(report, run, "export.md", "10m ago", {"/mnt/archive": str(archive), "10m ago": f"@{moment:.3f}"})
        report.check("the prefix is as it was at that time, with its lease", state(tools, url) == wanted, state(tools, url))
    # No cluster runs now.
    sources: list[list[Word]] = [["--from", "exported.db"], ["--from", "exported.db", "--rev=3"], ["--from", archive, "--rev=2"]]
    told = [tools.ctl(url, "export", "--prefix", TENANT, "offline.export", "-w", "json", *flags).json() for flags in sources]
    found = [(each["revision"], each["keys"], each["leased"]) for each in told]
    report.check("export reads a snapshot and an archive without a cluster", found == [(5, 3, 1), (3, 2, 0), (2, 1, 0)], told)


def check_export_refusals(report: Report, tools: Tools) -> None:
    with tools.member("refusing") as member:
        url, work = member.endpoint, tools.work
        fill(url, numbered(3000))
        tools.do(url, "export", "--prefix", TENANT, "good.export")
        tools.do(url, "snapshot", "save", "refusing.db")
        tools.do(url, "del", "--prefix", f"{TENANT}0000")
        tools.do(url, "compaction", tools.revision(url))
        good, snapshot, before = (work / "good.export").read_bytes(), (work / "refusing.db").read_bytes(), tools.revision(url)
        for name, content in {"cut": good[:-1], "changed": good[:-99] + b"?" + good[-98:], "empty": b""}.items():
            (work / f"{name}.export").write_bytes(content)
        export, replace = ["export", "--prefix", TENANT], ["import", "--replace", "--yes"]
        for words, why in [
            ([*replace, "cut.export"], "cut off"), ([*replace, "changed.export"], "wrong checksum"), ([*replace, "empty.export"], "not a file of"),
            ([*replace, "refusing.db"], "export --from"), ([*replace, "."], "regular file"), ([*replace, "none"], "cannot open"), (replace, "one file"),
            ([*replace, "good.export", "--prefix="], "slash"), ([*replace, "good.export", "--prefix=/tenants"], "slash"),
            ([*export, "-"], "standard output"),
            (["export", "new.export"], "--prefix"), (["export", "--prefix=", "new.export"], "not empty"), ([*export, "refusing.db"], "another name"),
            (["export", "--prefix=/typo/", "good.export"], "check the spelling"), ([*export, "none/new.export"], "could not open"),
            ([*export, "good.export", "--rev=2"], "compacted"), ([*export, "new.export", "--rev=9999"], "future"),
            ([*export, "new.export", "--rev=0"], "from 1 on"), ([*export, "new.export", "--at=1m ago"], "only an archive"),
            ([*export, "new.export", "--from="], "--from needs"),
        ]:
            refused = tools.ctl(url, *words)
            report.check(f"{' '.join(words)} is refused", refused.refuses(why), refused)
        are_kept = (work / "good.export").read_bytes() == good and (work / "refusing.db").read_bytes() == snapshot
        left = [*work.glob("new.export*"), *work.glob("*.part")]
        report.check("the refusals have changed no key and no file", tools.revision(url) == before and are_kept and not left, left)

        sign = f"{TENANT}masterleases/10.0.0.1"
        fill(url, [(sign, b"renewed")], grant(url, 9, 600))
        refused = tools.ctl(url, *replace, "good.export")
        report.check("import refuses to write under a running kube-apiserver", refused.refuses("nothing was changed", "kube-apiserver"), refused)
        tools.do(url, "export", "--prefix", TENANT, "young.export")
        put(url, f"{TENANT}pods/p", "1")
        tools.do(url, "export", "--prefix", f"{TENANT}pods/", "part.export")
        put(url, f"{TENANT}pods/p", "2")
        for file, case in (("young.export", "whose key is as in the file"), ("part.export", "for a part of its keys")):
            refused = tools.ctl(url, *replace, file)
            report.check(f"import notices a kube-apiserver {case}", refused.refuses("nothing was changed", "kube-apiserver"), refused)
        tools.do(url, "del", f"{TENANT}pods/p")
        tools.do(url, "del", sign)
        outcomes = [(answered(tools, url, answer, "import", str(work / "good.export")), len(state(tools, url))) for answer in (b"\n", b"y\n")]
        report.check("in a terminal import asks, and only yes writes", outcomes == [(1, 2990), (0, 3000)], outcomes)
    check_neighbours(report, tools)
    check_room(report, tools)


def check_neighbours(report: Report, tools: Tools) -> None:
    """No import takes the keys or the lease of another tenant, or gives a lock a second holder."""
    with tools.member("neighbours") as member:
        url, replace = member.endpoint, ["import", "--replace", "--yes"]
        fill(url, [(f"{TENANT}x", b"1")], grant(url, 7, 600))
        tools.do(url, "export", "--prefix", TENANT, "slash.export")
        tools.do(url, "export", "--prefix", TENANT[:-1], "bare.export")
        fill(url, [("/tenants/acme/x", b"1"), ("/registry/pods/p", b"1")], 7)
        before = tools.revision(url)
        for prefix in ("/", "/tenants/", "/registry/"):
            refused = tools.ctl(url, *replace, "slash.export", "--prefix", prefix)
            report.check(f"--replace is refused for the wider prefix {prefix}", refused.refuses("wider") and tools.revision(url) == before, refused)
        refused = tools.ctl(url, *replace, "bare.export")
        is_kept = refused.refuses("no final slash") and tools.revision(url) == before
        report.check("--replace removes no key of a longer name, and shows it whole", is_kept and "  /tenants/acme/x" in refused.out, refused)

        tools.do(url, "del", "--prefix", TENANT)
        tools.do(url, "import", "slash.export", "--yes")
        report.check("the cluster's id does not make another tenant's lease ours", state(tools, url)[b"x"][1] not in (0, 7), state(tools, url))

        # The large values need several rounds.
        queue = [0x20 + number * 7 % 12 for number in range(12)]
        for lease in queue:
            fill(url, [(f"/locks/one/{lease:x}", bytes(1_000_000))], grant(url, lease, 600))
        tools.do(url, "export", "--prefix=/locks/", "locks.export")
        tools.do(url, "del", "--prefix", "/locks/")
        tools.do(url, "import", "locks.export", "--yes")
        pairs = json.loads(tools.do(url, "get", "--prefix", "/locks/", "-w", "json"))["kvs"]
        turns = {pair["create_revision"]: pair["lease"] for pair in pairs}
        report.check("a lock keeps its one holder, and the order of its waiters", [turns[at] for at in sorted(turns)] == queue, turns)


def check_room(report: Report, tools: Tools) -> None:
    """No key is removed for a file that cannot be written."""
    with tools.member("roomy") as member:
        for name, count, size in (("value", 1, 300_000), ("limit", 8, 100_000), ("quota", 60, 100_000), ("fits", 1, 199_940)):
            fill(member.endpoint, ((f"/{name}/{number}", os.urandom(size)) for number in range(count)), batch=1)
            tools.do(member.endpoint, "export", f"--prefix=/{name}/", f"{name}.export")
    (tools.work / "narrow-limits").write_text("/limit/ bytes=500kB\n")
    flags: list[Word] = ["--prefix-limits-file", tools.work / "narrow-limits", "--max-request-bytes=200000", "--quota-backend-bytes=5000000"]
    with tools.member("narrow", *flags) as member:
        url = member.endpoint
        for name, why in (("value", "too large"), ("limit", 'quota of "/limit/"'), ("quota", "quota of the cluster")):
            put(url, f"/{name}/precious", "1")
            before = tools.revision(url)
            outcomes = [tools.ctl(url, "import", f"{name}.export", "--replace", "--keep-revision", flag) for flag in ("--dry-run", "--yes")]
            is_refused = all(each.refuses("nothing was changed", why) for each in outcomes)
            report.check(f"the plan refuses a file beyond the {name}", is_refused and tools.revision(url) == before, outcomes)
        done = tools.ctl(url, "import", "fits.export", "--keep-revision", "--yes")
        report.check("a value that just fits is imported", done.status == 0, done)


def check_export_users(report: Report, tools: Tools) -> None:
    """The tenant moves itself, and another tenant has the id of its lease."""
    with tools.member("export-users") as member:
        url, ann = member.endpoint, "--user=ann:secret"
        fill(url, numbered(200), grant(url, 7, 600))
        tools.do(url, "snapshot", "save", "users.db")
        tools.do(url, "export", "--prefix", TENANT, "--from=users.db", "users.export")
        tools.do(url, "del", "--prefix", TENANT)
        fill(url, [("/tenants/b/own", b"1")], 7)
        for line in [
            "user add root:secret", "user grant-role root root", "role add a", f"role grant-permission a readwrite {TENANT} --prefix",
            "role grant-permission a read /shown/ --prefix", "user add ann:secret", "user grant-role ann a", "auth enable",
        ]:
            tools.do(url, *line.split())
        done = tools.ctl(url, ann, "import", "users.export", "--replace", "--yes")
        told = tools.ctl(url, ann, "export", "--prefix", TENANT, "users.export", "-w", "json").json()
        report.check("the permission for the prefix is enough", done.status == 0 and told["leased"] == 200, (done, told))
        for words in (
            ["import", "users.export", "--prefix=/tenants/b/", "--replace", "--yes"], ["import", "users.export", "--prefix=/shown/", "--dry-run"],
            ["export", "--prefix=/tenants/", "all.export"],
        ):
            refused = tools.ctl(url, ann, *words)
            report.check(f"{' '.join(words)} is refused to a tenant", refused.refuses("permission denied", "may read"), refused)


def check_export_limits(report: Report, tools: Tools) -> None:
    """A rate limit makes the import slow enough for an interruption and for a second client."""
    (tools.work / "limits").write_text("/slow/* bytes=20MB puts-per-second=200\n/small/ bytes=30kB\n")
    with tools.member("limited", "--prefix-limits-file", tools.work / "limits") as member:
        url = member.endpoint
        for lease in range(1, 11):
            fill(url, numbered(100, f"{TENANT}{lease:02}/"), grant(url, lease, 600))
        tools.do(url, "export", "--prefix", TENANT, "limited.export")

        def begun(prefix: str, *flags: str) -> subprocess.Popen[str]:
            words = [str(tools.ctl_program), "--endpoints", url, "import", "limited.export", "--prefix", prefix, "--yes", *flags]
            started = subprocess.Popen(words, cwd=tools.work, env=tools.environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            until("the import writes", lambda: len(state(tools, url, prefix)) > 100)
            return started

        started = begun("/slow/a/")
        started.send_signal(signal.SIGINT)
        said, part = started.communicate()[0], len(state(tools, url, "/slow/a/"))
        report.check("an interrupted import says how to go on", started.returncode == 1 and "run this again" in said and part < 1000, (part, said))
        done = tools.ctl(url, "import", "limited.export", "--prefix=/slow/a/", "--yes")
        is_whole = len(state(tools, url, "/slow/a/")) == 1000 and len(leases(tools, url)) == 20
        report.check("the next one waits at the rate limit, and grants no lease twice", done.status == 0 and "limits the rate" in done.error and is_whole, done)

        fill(url, [("/slow/b/10/00099", b"old")])
        started = begun("/slow/b/", "--replace")
        tools.do(url, "del", "/slow/b/01/00000")
        said = started.communicate()[0]
        report.check("a change by a client is reported", started.returncode == INCOMPLETE and "INCOMPLETE" in said and "Verified" not in said, said)
        full = tools.ctl(url, "import", "limited.export", "--prefix=/small/", "--yes")
        report.check("import refuses what does not fit, and says what to do", full.refuses("nothing was changed", "make room"), full)

        tools.do(url, "del", "--prefix", "/slow/a/")
        back = tools.ctl(url, "undelete", "--prefix", "/slow/a/", "--yes")
        report.check("undelete waits at the rate limit", back.status == 0 and len(state(tools, url, "/slow/a/")) == 1000, back)
        shown = tools.ctl(url, "top", "--interval=100ms", "-w", "json").json()
        report.check("top shows the limited prefixes", shown["limits"][0]["prefix"] == "/small/" and shown["archive_lag_seconds"] is None, shown)


def check_export_memory(report: Report, tools: Tools) -> None:
    """Large values follow small ones, so a page that is sized by the one before would have them all."""
    with tools.member("large") as member:
        ctl: list[Word] = [tools.ctl_program, "--endpoints", member.endpoint, "--command-timeout=60s"]
        fill(member.endpoint, numbered(128))
        fill(member.endpoint, ((f"{TENANT}large/{number:03}", os.urandom(1_000_000)) for number in range(300)), batch=1)
        commands = [["export", "--prefix", TENANT, "large.export"], ["import", "large.export", "--prefix=/b/", "--yes"]]
        peaks = [measured(tools, [*ctl, *words])[1] for words in commands]
        report.check("300 MB are exported and imported in less than 150 MB of memory", 0 < min(peaks) <= max(peaks) < 150, peaks)
