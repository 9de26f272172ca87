"""`quoratectl doctor`, `du` and `reclaim` on real clusters of etcd 3.4, etcd 3.7 and quorate.

Each trouble is staged on each of them. The doctor must name its kind and the members to blame, and nothing else than
the listed effects. In a healthy cluster it must find nothing. `quorate-sim` stages what needs its faults.
"""

# The helpers for servers have no types yet.
# mypy: allow-untyped-calls

import base64
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from groups.clusters.cluster import Cluster, ClusterMember
from groups.security.tls import KEY, Authority, SecureServer, context_for
from groups.simulator import real
from harness import install
from harness.report import Problem, Report
from harness.server import free_ports

TROUBLES_MIN = 10
# Some troubles take seconds to show.
PATIENCE_SECS = 45
# On a busy machine the disk is slow in earnest, and the doctor remembers it. Only a new cluster is sure to be free of that.
BUSY_MACHINE = "--ignore=slow-disk"
QUOTA_BYTES = 4_000_000
VALUE = b"x" * 20_000
MARKER = b"the value that will differ"
STATUSES = ["ok", "warning", "critical"]

# The timelines for `quorate-sim`, with the kind, the members and the effects that the doctor may find besides.
PLAYED: list[tuple[str, list[str], list[str], list[str]]] = [
    ("clock", ["m3"], [], ["move clock of m3 by +8h"]),
    ("slow-disk", ["m3"], ["lag"], ["slow disk of m3 to 30000%"]),
    ("lag", ["m3"], ["slow-reads"], ["slow disk of m3 to 400000%"]),
    ("cut-off", ["m3"], [], ["isolate m3"]),
    # etcd 3.7 counts a connection as active although its packets get lost, so m3 must connect anew.
    ("broken-link", ["m2", "m3"], [], ["partition m2 from m3", "kill m3", "start m3"]),
]

Json = dict[str, Any]
Result = TypeVar("Result")


class Patient:
    """Runs quoratectl against the members of one release, and reports the checks."""

    def __init__(self, report: Report, options: Namespace, release: str, binary: Path, work: Path) -> None:
        self.report, self.options, self.release, self.binary, self.work = report, options, release, binary, work
        self.flags: list[str] = []
        self.named: set[str] = set()
        work.mkdir()

    def check(self, name: str, passed: bool, why: object = "") -> None:
        self.report.check(f"{self.release}: {name}", passed, why)

    def run(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")} | {"TMPDIR": str(self.work)}
        command = [self.options.ctl, *self.flags, *words]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment, timeout=120)

    def must(self, *words: str | Path) -> str:
        """Repeats a command until it succeeds. A cluster refuses changes of its members in its first seconds."""
        done = until(lambda: self.run(*words), lambda done: done.returncode == 0)
        if done.returncode != 0:
            raise Problem(f"{self.release}: {done}")
        return done.stdout

    def json(self, *words: str | Path) -> Json:
        done = self.run(*words, "--write-out=json")
        if not done.stdout:
            raise Problem(f"{self.release}: {done}")
        response: Json = json.loads(done.stdout) | {"exit": done.returncode}
        return response

    def finds(self, kind: str, members: list[str], status: int = 1, effects: Sequence[str] = (), words: Sequence[str] = ()) -> Json:
        def is_right(response: Json) -> bool:
            blamed = sorted(name for found in response["findings"] if found["kind"] == kind for name in found["members"])
            kinds = {found["kind"] for found in response["findings"]}
            return kinds - set(effects) == {kind} and blamed == members and (response["exit"], response["status"]) == (status, STATUSES[status])

        excused = [] if kind == "slow-disk" else [BUSY_MACHINE]
        response = until(lambda: self.json("doctor", "--sample=1s", *excused, *words), is_right)
        self.check(f"doctor finds {kind} {' '.join(members)}", is_right(response) and bool(response["next"]), json.dumps(response, indent=1))
        self.named.add(kind)
        return response

    def is_healthy(self, when: str, *words: str, is_new: bool = False) -> Json:
        excused = [] if is_new else [BUSY_MACHINE]
        response = until(lambda: self.json("doctor", "--sample=1s", *excused, *words), lambda response: response["exit"] == 0)
        self.check(f"doctor finds nothing {when}", (response["exit"], response["status"], response["findings"]) == (0, "ok", []), response)
        return response

    def fits(self, *words: str) -> str:
        text = self.run(*words).stdout
        is_tidy = all(len(line) <= 80 and line.isprintable() for line in text.splitlines())
        self.check(f"{' '.join(words)} fits 80 columns, and ends with a command", is_tidy and bool(re.search(r"\n\nNext:\n(  .*\n)+$", text)), text)
        return text

    def refuses(self, why: str, *words: str | Path) -> None:
        done = self.run(*words)
        last = done.stderr.splitlines()[-1:]
        self.check(f"{' '.join(map(str, words))} is refused: {why}", done.returncode != 0 and why in "".join(last) and not done.stdout, done)

    @contextmanager
    def cluster(self, name: str, count: int = 3, flags: Sequence[str] = ()) -> Iterator[Any]:
        """A running cluster. `m4` has ports, and is no member."""
        cluster = Cluster(self.binary, self.work / name, {f"m{number}": free_ports(2) for number in range(1, count + 1)}, list(flags))
        cluster.ports["m4"] = free_ports(2)
        self.flags = [f"--endpoints={cluster.endpoint('m1')}"]
        try:
            yield cluster.__enter__()
        finally:
            cluster.__exit__()


def until(attempt: Callable[[], Result], is_done: Callable[[Result], bool]) -> Result:
    """Returns the first result that is done, or else the last one."""
    deadline = time.monotonic() + PATIENCE_SECS
    while not is_done(result := attempt()) and time.monotonic() < deadline:
        time.sleep(0.2)
    return result


def post(url: str, body: Json) -> Json:
    with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=20) as response:
        parsed: Json = json.load(response)
        return parsed


def put(endpoint: str, key: bytes, value: bytes) -> bool:
    try:
        post(f"{endpoint}/v3/kv/put", {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()})
    except urllib.error.HTTPError:
        return False
    return True


def check(report: Report, options: Namespace, work: Path) -> None:
    programs = {"etcd-3.4": Path(install.etcd()), "etcd-3.7": install.etcd37(), "quorate": options.server}
    etcd36 = install.go_build("etcd36", install.MIXED / "etcd36", ".")
    parts: dict[str, Callable[[Patient], None]] = {"members": check_members, "space": check_space, "learner": check_learner, "login": check_login}
    parts |= {"doors": check_doors, "lost-voters": check_lost_voters} | {played[0]: partial(check_played, *played) for played in PLAYED}
    parts = {name: part for name, part in parts.items() if report.wants(name)}
    jobs = [(parts[name], Patient(report, options, release, programs[release], work / f"{release}-{name}")) for name in parts for release in programs]
    if report.wants("mixed"):
        jobs.append((partial(check_mixed, etcd36), Patient(report, options, "mixed", programs["etcd-3.7"], work / "mixed")))
    with ThreadPoolExecutor(real.AT_A_TIME) as pool:
        for job in [pool.submit(*job) for job in jobs]:
            job.result()
    if report.only_test is not None:
        return
    for release in programs:
        named = {kind for _, patient in jobs if patient.release == release for kind in patient.named}
        report.check(f"{release}: {len(named)} kinds of trouble were staged", len(named) >= TROUBLES_MIN)


def check_members(patient: Patient) -> None:
    with patient.cluster("cluster") as cluster:
        one, two, three = cluster.members.values()
        put(one.endpoint, b"marked", MARKER)
        healthy = patient.is_healthy("in a healthy cluster", "--hashes", is_new=True)
        patient.check("doctor names the leader", healthy["leader"] == cluster.leader(), healthy)
        patient.check("the hashes agree", [member["hash"] for member in healthy["members"]] == ["agrees"] * 3, healthy)
        way = "".join(note["text"] for note in healthy["notes"])
        expected = {"etcd-3.4": "stop all members", "etcd-3.7": "one at a time"}.get(patient.release)
        patient.check("doctor says how an etcd can move", expected in way if expected else not way, way)

        three.process.send_signal(signal.SIGSTOP)
        patient.finds("member-hangs", ["m3"])
        said = patient.run("--command-timeout=1s", "endpoint", "status", "--cluster").stderr
        patient.check("a timeout says that the member hangs", "does not respond" in said and "context deadline exceeded" in said, said)
        three.kill()
        patient.finds("member-down", ["m3"])
        patient.refuses("m3 does not respond", "reclaim", "--command-timeout=1s")
        patient.must("put", "newer", "1")
        two.kill()
        patient.finds("no-quorum", ["m2", "m3"], 2, ["member-down"])
        patient.fits("doctor")
        said = patient.run("--command-timeout=1s", "put", "a", "1").stderr
        patient.check("a timeout says that there is no leader", "has no leader" in said and "context deadline exceeded" in said, said)
        one.kill()
        patient.finds("endpoint", [], 2)
        check_restart_alone(patient, cluster)

        three.stop()
        three.flags = ["--max-request-bytes=1000000"]
        three.start()
        patient.finds("settings-differ", ["m3"])
        patient.is_healthy("that is to be ignored", "--ignore=settings-differ")
        three.flags = []
        falsify(patient, cluster, three, patient.release == "quorate")
        patient.finds("data-differs", ["m3"], 2, words=["--hashes"])
        post(f"{one.endpoint}/v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": str(int(cluster.id("m3"), 16))})
        patient.finds("corrupt", ["m3"], 2)
        patient.refuses("alarm CORRUPT", "reclaim")
        patient.must("alarm", "disarm")

        three.kill()
        shutil.rmtree(three.data_dir)
        three.initial_ports = {"m3": three.peer_port}
        three.start()
        patient.finds("foreign-member", ["m3"])
        three.kill()
        for _ in range(6):
            patient.must(f"--endpoints={two.endpoint}", "move-leader", cluster.id(cluster.follower()))
        patient.finds("elections", [], effects=["member-down"])

        # A login needs a quorum, and the doctor does not.
        for words in ("user add root:secret", "role add root", "user grant-role root root", "auth enable"):
            patient.run(*words.split())
        two.kill()
        missing = ["m2", "m3"] if patient.release == "etcd-3.4" else []
        patient.finds("no-quorum", missing, 2, ["member-down", "not-examined", "elections"], ["--user=root:secret"])


def check_restart_alone(patient: Patient, cluster: Any) -> None:
    """m1 has the newest data, and starts while the others are down."""
    one = cluster.members["m1"]
    one.spawn()
    if patient.release == "quorate":
        said = patient.must("--command-timeout=1s", "endpoint", "status")
        patient.check("a member that has started without a quorum tells its status", "etcdserver: no leader" in said, said)
        said = patient.run("--command-timeout=1s", "endpoint", "status", "--cluster").stdout
        patient.check("it does so with --cluster", one.endpoint in said, said)
        read = patient.run("--command-timeout=1s", "get", "marked", "--consistency=s")
        patient.check("it serves no keys yet", "has no leader" in read.stderr and "ready to serve" not in one.log_text(), read)
        text = patient.finds("no-quorum", ["m2", "m3"], 2, ["member-down"])["findings"][0]["text"]
        patient.check("doctor says who has the newest data", "the newest data are on m1" in text, text)
    else:
        patient.finds("no-quorum", ["m2", "m3"], 2, ["member-down", "member-waits", "not-examined"], [f"--endpoints={cluster.peer('m1')}"])
    for name in ("m2", "m3"):
        cluster.members[name].spawn()
    for member in cluster.members.values():
        member.wait_ready()
    patient.is_healthy("when all are back")


def falsify(patient: Patient, cluster: Any, member: Any, is_quorate: bool) -> None:
    """Changes a value in the database of `member`. etcd's file has no checksums, so a Quorate becomes an etcd meanwhile."""
    member.stop()
    convert = [patient.options.utl, "convert", "--skip-peer-check", "--data-dir", member.data_dir]
    if is_quorate:
        install.run([*convert, "--to", "etcd"], "converting to etcd")
    database = member.data_dir / "member/snap/db"
    database.write_bytes(database.read_bytes().replace(MARKER, MARKER.upper()))
    if not is_quorate:
        member.start()
        return
    install.run(convert, "converting back")
    # At its start, a converted member compares its data with the peers that run, and would refuse them.
    peers = [peer for peer in cluster.members.values() if peer is not member]
    for peer in peers:
        peer.stop()
    member.spawn()
    until(lambda: "no leader" in patient.run("endpoint", "status", f"--endpoints={member.endpoint}").stdout, bool)
    for peer in peers:
        peer.spawn()
    for each in cluster.members.values():
        each.wait_ready()


def check_space(patient: Patient) -> None:
    has_v2 = patient.release != "etcd-3.7"
    with patient.cluster("cluster", flags=[f"--quota-backend-bytes={QUOTA_BYTES}", *["--enable-v2"] * has_v2]) as cluster:
        one = cluster.members["m1"]
        if has_v2:
            urllib.request.urlopen(urllib.request.Request(f"{one.endpoint}/v2/keys/old/a", b"value=1", method="PUT"), timeout=20).close()
        for key in (b"/app/pods/a", b"/app/pods/b", b"/app/gone/c", b"\x1b[2J\xff/" + b"long" * 50):
            put(one.endpoint, key, VALUE)
        patient.must("del", "/app/gone/c")
        writes, is_enough = 0, threading.Event()

        def write(pause_secs: float) -> bool:
            nonlocal writes
            time.sleep(pause_secs)
            writes += (is_written := put(one.endpoint, b"/app/events/hot", VALUE))
            return is_written

        def flood() -> None:
            while not is_enough.is_set() and write(0.4):
                pass

        flooding = threading.Thread(target=flood)
        flooding.start()
        trend = until(lambda: patient.json("doctor")["findings"], lambda found: "quota-trend" in [each["kind"] for each in found])
        is_enough.set()
        flooding.join()
        patient.check("doctor finds quota-trend", "quota-trend" in [each["kind"] for each in trend], trend)
        patient.named.add("quota-trend")
        while writes < 60:
            write(0.02)
        patient.finds("no-compaction", [])
        while min(cluster.status(name)["dbSize"] for name in cluster.members) < 0.8 * QUOTA_BYTES:
            for _ in range(5):
                write(0.03)
        patient.finds("quota-near", ["m1", "m2", "m3"], effects=["no-compaction"])
        usage = check_du(patient, writes, has_v2)

        while write(0.02):
            pass
        alarmed = sorted(name for name in cluster.members if str(int(cluster.id(name), 16)) in patient.must("alarm", "list"))
        patient.finds("no-space", alarmed, 2)
        patient.fits("reclaim", "--dry-run")
        patient.check("--dry-run changes nothing", patient.json("du")["compact_revision"] <= 0 and "NOSPACE" in patient.must("alarm", "list"))
        with subprocess.Popen([patient.options.ctl, *patient.flags, "reclaim", "--yes"], stdout=subprocess.PIPE, text=True) as first:
            said = next((line for line in first.stdout or [] if " went from " in line), "")
            first.kill()
        done = patient.json("reclaim", "--yes")
        is_small = all(member["after_bytes"] < QUOTA_BYTES / 10 for member in done["members"])
        patient.check("reclaim finishes what kill -9 has interrupted", bool(said) and (done["exit"], is_small) == (0, True), done)
        patient.check("writes succeed again", write(0) and patient.must("alarm", "list") == "")
        patient.is_healthy("after reclaim")
        patient.fits("reclaim", "--yes")
        after = patient.json("du")
        patient.check("reclaim leaves all keys and no history", (after["v3"]["keys"], after["v3"]["history_rows"]) == (usage["v3"]["keys"], 0), after)

        patient.refuses("a member runs on", "du", "--from", one.data_dir)
        one.stop()
        stopped = patient.json("du", "--from", one.data_dir)
        patient.check("du counts a stopped member", (stopped["v3"], stopped["revision"]) == (after["v3"], after["revision"]), stopped)
        one.start()
        number = 0
        while put(one.endpoint, b"/living/%d" % number, VALUE):
            number += 1
            time.sleep(0.01)
        for member in cluster.members.values():
            member.stop()
            member.flags = [*member.flags, f"--quota-backend-bytes={QUOTA_BYTES // 4}"]
        cluster.__enter__()
        full = patient.json("reclaim", "--yes")
        patient.check("reclaim keeps the alarm while living keys fill the quota", (full["exit"], full["alarm"]) == (1, "raised"), full)


def check_du(patient: Patient, writes: int, has_v2: bool) -> Json:
    usage = patient.json("du", "--depth=3")
    rows = {row["prefix"]: (row["level"], row["keys"], row["history_rows"]) for row in usage["prefixes"]}
    expected = {"/app/": (0, 3, writes + 1), "/app/events/": (1, 1, writes - 1), "/app/events/hot": (2, 1, writes - 1)}
    patient.check("du finds the key with the long history", list(rows.items())[:3] == list(expected.items()), usage)
    live, history = usage["v3"]["live_bytes"], usage["v3"]["history_bytes"]
    patient.check("du counts the bytes", 1 < live / (4 * len(VALUE)) < 1.02 and 1 < history / (writes * len(VALUE)) < 1.02, usage)
    patient.check("du counts the keys of the v2 API", usage["v2"]["keys"] == has_v2, usage)
    pods = patient.json("du", "/app/pods")
    patient.check("du counts below a prefix", [row["prefix"] for row in pods["prefixes"]] == ["/app/pods/a", "/app/pods/b"], pods)
    patient.check("du escapes keys", r"\x1b[2J\xff/" in patient.fits("du"))
    patient.check("du leaves no file behind", not list(patient.work.glob("quoratectl-*")))
    snapshot = patient.work / "snapshot.db"
    patient.must("snapshot", "save", snapshot)
    saved = patient.json("du", "--from", snapshot)
    apis = ["v3", "v2"] if patient.release == "quorate" else ["v3"]
    patient.check("du counts a snapshot alike", all(saved[api] == usage[api] for api in apis), saved)
    snapshot.write_bytes(snapshot.read_bytes().replace(VALUE, VALUE.upper(), 1))
    patient.refuses("is damaged", "du", "--from", snapshot)
    patient.refuses("no such file", "du", "--from", patient.work / "nothing")
    return usage


def add_learner(patient: Patient, cluster: Any, binary: Path) -> Any:
    added = patient.must("member", "add", "m4", "--learner", f"--peer-urls={cluster.peer('m4')}")
    patient.finds("member-not-started", [added.split()[1]], effects=["versions"])
    learner = ClusterMember(binary, cluster.work, "m4", cluster.ports["m4"], {name: cluster.ports[name][1] for name in [*cluster.members, "m4"]})
    learner.state = "existing"
    cluster.members["m4"] = learner
    return learner.start()


def judge_learner(patient: Patient, cluster: Any, learner: Any, is_quorate: bool, *words: str) -> None:
    """The learner agrees, also after a compaction at the newest revision. Then it gets other data."""
    for when in ("with a learner", "with a learner after reclaim"):
        response = patient.is_healthy(when, *words)
        promote = f"member promote {cluster.id('m4')}"
        patient.check("the learner is safe to promote", response["members"][-1]["hash"] == "agrees" and response["next"][0].endswith(promote), response)
        patient.must("reclaim", "--yes")
    put(cluster.endpoint("m1"), b"later", b"1")
    until(lambda: cluster.status("m4")["header"]["revision"], lambda revision: revision == cluster.status("m1")["header"]["revision"])
    falsify(patient, cluster, learner, is_quorate)
    response = patient.finds("data-differs", ["m4"], 2, words=words)
    patient.check("it is not proposed for promotion then", "member promote" not in json.dumps(response), response)


def check_learner(patient: Patient) -> None:
    with patient.cluster("cluster", 1) as cluster:
        put(cluster.endpoint("m1"), b"marked", MARKER)
        judge_learner(patient, cluster, add_learner(patient, cluster, patient.binary), patient.release == "quorate")


def check_lost_voters(patient: Patient) -> None:
    """A learner goes on naming the leader that it has last heard."""
    with patient.cluster("cluster") as cluster:
        add_learner(patient, cluster, patient.binary)
        leader = cluster.leader()
        survivor, other = sorted({"m1", "m2", "m3"} - {leader})
        patient.flags = [f"--endpoints={cluster.endpoint(survivor)}"]
        for name in (leader, other):
            cluster.members[name].kill()
        patient.finds("no-quorum", sorted([leader, other]), 2, ["member-down", "not-examined"])
        refused, rescued = (patient.run("snapshot", "save", *flags, patient.work / "survivor.db") for flags in ([], ["--rescue"]))
        patient.check("without a quorum only a rescue copy is saved", refused.returncode == 5 and rescued.returncode == 0, (refused, rescued))
        cluster.members[survivor].kill()
        patient.flags = [f"--endpoints={cluster.endpoint('m4')}"]
        response = until(lambda: patient.json("doctor", "--sample=1s"), lambda response: response["exit"] == 2)
        patient.check("doctor finds no quorum at a learner alone", response["exit"] == 2 and "the learner" in response["findings"][0]["text"], response)


def check_mixed(etcd36: Path, patient: Patient) -> None:
    """A Quorate as a learner of etcd, whose upgrade is not finished."""
    newer, patient.binary = patient.binary, etcd36
    with patient.cluster("cluster") as cluster:
        put(cluster.endpoint("m1"), b"marked", MARKER)
        three = cluster.members["m3"]
        three.stop()
        three.binary = str(newer)
        three.start()
        patient.finds("versions", ["m3"])
        judge_learner(patient, cluster, add_learner(patient, cluster, patient.options.server), True, "--ignore=versions")


def issue(authority: Any, name: str, days_left: int) -> tuple[str, str]:
    """A certificate for a year, which began in the past."""
    folder = authority.directory
    settings = "database=index.txt\nnew_certs_dir=.\nrand_serial=yes\nunique_subject=no\ndefault_md=sha256\npolicy=any\ncopy_extensions=copy"
    (folder / "dated.conf").write_text(f"[ca]\ndefault_ca=only\n[only]\n{settings}\n[any]\ncommonName=supplied\n")
    authority.openssl("req", *KEY, "-subj", f"/CN={name}", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", f"{name}.key", "-out", f"{name}.csr")
    start, end = (f"{datetime.now(UTC) + timedelta(days=days):%y%m%d%H%M%SZ}" for days in (days_left - 365, days_left))
    by = ["-config", "dated.conf", "-keyfile", "ca.key", "-cert", "ca.crt"]
    authority.openssl("ca", "-batch", *by, "-startdate", start, "-enddate", end, "-in", f"{name}.csr", "-out", f"{name}.crt")
    return str(folder / f"{name}.crt"), str(folder / f"{name}.key")


def check_login(patient: Patient) -> None:
    """Certificates that end, and users without the right."""
    authority = Authority(patient.work / "ca")
    cert, key = issue(authority, "m1", 9)
    flags = [f"--cert-file={cert}", f"--key-file={key}", "--bcrypt-cost=4"]
    context = context_for(authority.ca)
    with SecureServer(patient.binary, patient.work / "m1", free_ports(2), flags, context=context) as server:
        server.start()
        endpoint = [f"--endpoints={server.endpoint}", f"--cacert={authority.ca}"]
        patient.flags = [*endpoint, "--dial-timeout=20s", "--command-timeout=20s"]
        text = patient.finds("certificate", ["m1"])["findings"][0]["text"]
        patient.check("doctor says when the certificate ends", "ends in 9 days" in text, text)
        if patient.release == "quorate":
            patient.check("the member warns of its certificate", "a certificate ends soon" in server.log_text(), server.log_tail())
            with urllib.request.urlopen(f"{server.endpoint}/metrics", context=context, timeout=20) as page:
                shown = page.read().decode()
            needed = set(re.findall(r"quorate_tls_\w+", (install.ROOT / "packaging/monitoring/alerts.yaml").read_text()))
            patient.check("it has the metrics of the alert", len(needed) == 2 and all(f'{name}{{flag="cert-file"}}' in shown for name in needed), needed)
        issue(authority, "m1", 300)
        patient.is_healthy("after the renewal")

        for words in ("user add root:secret", "role add root", "user grant-role root root", "user add ann:secret", "put a 1", "put a 2", "auth enable"):
            patient.run(*words.split())
        patient.is_healthy("as root", "--user=root:secret", "--hashes")
        patient.is_healthy("as a user without rights", "--user=ann:secret")
        patient.finds("not-examined", ["m1"], words=["--user=ann:secret", "--hashes"])
        patient.refuses("authentication failed", "doctor", "--user=root:wrong")
        if patient.release != "etcd-3.4":
            patient.finds("not-examined", [])
        for user in ([], ["--user=ann:secret"]):
            patient.refuses("needs the role root", "du", *user)
            patient.refuses("needs the role root", "reclaim", *user)
        usage = patient.json("du", "--user=root:secret")
        patient.check("nothing was compacted, and no password is shown", usage["v3"]["history_rows"] == 1 and "secret" not in str(usage), usage)
        patient.check("root reclaims", patient.json("reclaim", "--yes", "--user=root:secret")["exit"] == 0)
        issue(authority, "m1", -3)
        patient.flags = endpoint
        patient.finds("certificate", [server.endpoint], 2, ["endpoint"])


# Runs a member at an address that is not the loopback's, in a network of its own. Arguments: server, quoratectl.
DOORS = """
ip link set lo up; ip address add 192.0.2.1/32 dev lo
url=http://192.0.2.1
"$0" --listen-client-urls $url:2379 --advertise-client-urls $url:2379 --listen-peer-urls $url:2380 --initial-advertise-peer-urls $url:2380 \
    --initial-cluster default=$url:2380 --bcrypt-cost=4 --enable-pprof $2 2>log &
export ETCDCTL_ENDPOINTS=$url:2379
"$1" --command-timeout=60s user add root:secret >&2
"$1" doctor --write-out=json
{ "$1" role add root; "$1" user grant-role root root; "$1" auth enable; } >&2
"$1" doctor --write-out=json --user=root:secret
"""


def check_doors(patient: Patient) -> None:
    has_v2 = patient.release != "etcd-3.7"
    apart = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"]
    is_etcd = patient.release.startswith("etcd")
    opens_v2 = "--enable-v2" if is_etcd else "--v2-allow-anonymous"
    command = [*apart, "sh", "-c", DOORS, str(patient.binary), str(patient.options.ctl), opens_v2 * has_v2]
    done = subprocess.run(command, cwd=patient.work, capture_output=True, text=True, timeout=120)
    found = [{each["kind"] for each in json.loads(line)["findings"]} - {"slow-disk"} for line in done.stdout.splitlines()]
    before = {"open-peer-port", "open-profiles", "open-keys"}
    after = {"open-peer-port", "plain-text", *["open-v2"] * has_v2, *["open-profiles"] * is_etcd}
    patient.check("doctor finds the open doors", found == [before, after], done)
    patient.named |= {kind for kinds in found for kind in kinds}


def check_played(kind: str, members: list[str], effects: list[str], lines: list[str], patient: Patient) -> None:
    timeline = ["expect all serves within 60s", "move leader to m1", *lines]
    text = "".join(f"then {line}\n" for line in timeline)
    file = patient.work / "staged.scenario"
    # Without it the restarted m3 of etcd 3.4 can make m2 the leader, which it cannot reach, and then never serves.
    option = "option: pre-vote true\n" if kind == "broken-link" else ""
    file.write_text(f"{real.HEADER}cluster: 3 members\n{option}load: 1 register at 10 calls a second\n\n{text}after 600s wait\n")
    command = [patient.options.sim, "scenario", file, "--logs", patient.work, "--real", patient.binary]
    with open(patient.work / "player.log", "w") as log, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as player:
        try:
            patient.flags = [f"--endpoints={until(lambda: url_of_m1(patient.work), bool)}"]
            patient.finds(kind, members, effects=effects)
        finally:
            player.kill()


def url_of_m1(folder: Path) -> str:
    """The client URL of the process whose data directory is below `folder`."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = (process / "cmdline").read_text(errors="replace")
            if f"--data-dir\0{folder}/" in words and "--name=m1\0" in words:
                return str(re.findall(r"--advertise-client-urls=([^\0]*)", words)[0])
    return ""
