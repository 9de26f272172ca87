#!/usr/bin/env python3
"""Tests a real quorate with real clients and etcd's own code. README.md describes the groups of checks.

    interop/interop.py                      all groups, in their short form
    interop/interop.py --full               all groups, in their full form: 20 kills, 50 rounds of faults, the long migration
    interop/interop.py --only etcdctl wal   some groups
    interop/interop.py --only tls --test rotation     one test of a group
    interop/interop.py --at-a-time 3        runs three groups in parallel, because most of them mainly wait
"""

import argparse
import os
import queue
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

from groups.api import compare, concurrency, gateway, lease, maintenance, traces, v2, watch
from groups.clusters import (
    bootstrap,
    bystanders,
    chaos,
    cluster,
    control_planes,
    discovery,
    healing,
    judge,
    judge_rules,
    mixed,
    moves,
    outages,
    procfile,
    proxies,
)
from groups.files import bolt, durability, syscalls, wal
from groups.libraries import clients, embed, logins, own_tests, postgres
from groups.packaging import chart, packages, take_over, upgrade
from groups.restore import recovery, utl
from groups.security import flaws, tls, tokens
from groups.simulator import browser, cures, incidents, programs, real, sim_manual, soak_job
from groups.tools import ctl, ctl2, doctor, nightly, top, v2_guides
from harness.install import ROOT
from harness.report import Report
from harness.server import port_shares

GROUPS = {
    "etcdctl": ("etcdctl against etcd and quorate", clients.check_etcdctl),
    "ctl": ("quoratectl against etcdctl", ctl.check),
    "ctl2": ("quoratectl against etcdctl with the v2 API", ctl2.check),
    "python": ("the PyPI client etcd3", clients.check_python),
    "go": ("Go's clientv3", clients.check_go),
    "python-asyncio": ("the PyPI client aetcd", clients.check_python_asyncio),
    "node": ("the npm client etcd3", clients.check_node),
    "rust": ("the Rust client etcd-client", clients.check_rust),
    "embed": ("Quorate as a crate, in a crate outside the checkout", embed.check),
    "tonic": ("a million calls on one connection", clients.check_many_calls),
    "java": ("the Java client jetcd", clients.check_java),
    "watch": ("watches: every response compared", watch.check),
    "lease": ("leases: every response compared", lease.check),
    "maintenance": ("maintenance: every response compared", maintenance.check),
    "concurrency": ("locks and elections: every response compared", concurrency.check),
    "compare": ("all services: every response compared", compare.check),
    "http": ("plain HTTP and the JSON gateway: every response compared", gateway.check),
    "flaws": ("published flaws of etcd: their tests find them", flaws.check),
    "v2": ("the v2 API: every response compared", v2.check),
    "v2-clients": ("clients of the v2 API: python-etcd, node-etcd and Go's client", clients.check_v2),
    "v2-guides": ("the steps of the guides for etcd 2", v2_guides.check),
    "browser": ("reports, clicked through in Chromium", browser.check),
    "sim-manual": ("the simulator's packages, and the examples of its manual", sim_manual.check),
    "soak-job": ("a soak as an Indexed Job of Kubernetes", soak_job.check),
    "top": ("quoratectl top: in tmux, and under a kube-apiserver", top.check),
    "traces": ("OpenTelemetry traces are those of etcd", traces.check),
    "patroni": ("Patroni elects a PostgreSQL server", postgres.check),
    "own-tests": ("the examples of docs/testing.md", own_tests.check),
    "tls": ("TLS with etcdctl, curl and a member of etcd", tls.check),
    "logins": ("client libraries log in over TLS", logins.check),
    "tokens": ("signed tokens, exchanged with etcd", tokens.check),
    "wal": ("the write-ahead log is compatible", wal.check),
    "bolt": ("the snapshot format is compatible", bolt.check),
    "utl": ("quorateutl: restoring and converting data of etcd and quorate", utl.check),
    "recovery": ("the archive, history, undelete, export and import", recovery.check),
    "bootstrap": ("creating, joining and forcing clusters", bootstrap.check),
    "discovery": ("initial members find each other", discovery.check),
    "syscalls": ("no response before its fdatasync", syscalls.check),
    "cluster": ("membership changes with etcdctl", cluster.check),
    "proxy": ("proxies in front of quorate and etcd", proxies.check),
    "player": ("quorate-sim plays a scenario on real processes", real.check_player),
    "real": ("the documented failures on real processes", real.check_failures),
    "incidents": ("staged incidents are explained and imported", incidents.check),
    "cures": ("an import fails, and passes with its cure", cures.check),
    "programs": ("users' programs in the ready scenarios", programs.check),
    "outages": ("how long clients wait after a fault", outages.check),
    "bystanders": ("one member's or client's trouble stays its own", bystanders.check),
    "judge": ("drawn cases: no client is worse off than on etcd or the previous release", judge.check),
    "judge-rules": ("the rules by which drawn cases are judged", judge_rules.check),
    "nightly": ("the plan and the script of make nightly", nightly.check),
    "healing": ("members with damaged, lost or rolled-back data are repaired or replaced", healing.check),
    "doctor": ("quoratectl doctor, du and reclaim in staged troubles", doctor.check),
    "procfile": ("the cluster of the Procfile", procfile.check),
    "durability": ("kill -9 under load", durability.check),
    "mixed": ("quorate and etcd in one cluster", mixed.check),
    "migration": ("from etcd to quorate and back under load", mixed.check_migration),
    "moves": ("each release of etcd, each way in and back", moves.check),
    "take-over": ("the packages on a machine that has etcd", take_over.check),
    "upgrade": ("the package of the previous release is upgraded with its data", upgrade.check),
    "packages": ("packages, container image, Kubernetes, monitoring", packages.check),
    "chart": ("the Helm chart and docs/kubernetes.md on a real Kubernetes node", chart.check),
    "control-planes": ("docs/control-planes.md with two real kube-apiservers", control_planes.check),
    "chaos": ("clusters under faults", chaos.check),
}
# The parts of `make nightly`. scripts/nightly.txt gives each its day.
PARTS = {
    "api": ["watch", "lease", "maintenance", "concurrency", "http", "v2", "traces"],
    "compare": ["compare"],
    "clients": ["python", "go", "python-asyncio", "node", "rust", "embed", "tonic", "java", "v2-clients", "patroni", "own-tests", "logins"],
    "tools": ["etcdctl", "ctl", "ctl2", "v2-guides", "top", "doctor", "tls", "flaws", "tokens", "nightly"],
    "files": ["wal", "bolt", "syscalls", "durability", "utl", "recovery"],
    "clusters": ["bootstrap", "discovery", "cluster", "proxy", "procfile", "bystanders", "healing"],
    "mixed": ["mixed", "migration"],
    "moves": ["moves"],
    "chaos": ["chaos"],
    "outages": ["outages"],
    "judge": ["judge-rules", "judge"],
    "simulator": ["browser", "sim-manual", "soak-job", "player", "real"],
    "incidents": ["incidents", "cures", "programs"],
    "packages": ["packages", "upgrade", "take-over"],
    "kubernetes": ["chart"],
    "tenants": ["control-planes"],
}
assert sorted(chain(*PARTS.values())) == sorted(GROUPS), "each group is in one part"
# Each of these is one story, whose checks need those before them. So --test cannot divide it.
UNDIVIDED = {
    "ctl", "ctl2", "python", "go", "python-asyncio", "node", "rust", "embed", "tonic", "java", "v2-clients", "v2-guides", "browser", "sim-manual", "soak-job",
    "patroni", "own-tests", "logins", "syscalls", "player", "procfile", "durability", "upgrade", "judge", "control-planes",
}
# The data of the largest group. It is mainly segments of logs, of 64 MB each.
ROOM_BYTES = 8 * 10**9
WORK_PREFIX = "quorate-interop-"
# This variable is set for the processes that `run_apart` starts.
APART = "QUORATE_INTEROP_APART"


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    built = ROOT / "target" / "optimised"
    parser.add_argument("--server", type=Path, default=built / "quorate", help="the server's binary (%(default)s)")
    parser.add_argument("--server-flag", action="append", default=[], dest="server_flags", help="an additional flag for the server")
    parser.add_argument("--wal-dump", type=Path, default=built / "examples" / "wal_dump", help="prints a log (%(default)s)")
    parser.add_argument("--bolt-copy", type=Path, default=built / "examples" / "bolt_copy", help="copies a bbolt file (%(default)s)")
    parser.add_argument("--snapshot-copy", type=Path, default=built / "examples" / "snapshot_copy", help="imports and exports a snapshot (%(default)s)")
    parser.add_argument("--many-calls", type=Path, default=built / "examples" / "many_calls", help="makes many calls on one connection (%(default)s)")
    parser.add_argument("--ctl", type=Path, default=built / "quoratectl", help="the client for the command line (%(default)s)")
    parser.add_argument("--v2-server", type=Path, help="a server with the v2 API, for the group ctl2 instead of --server")
    parser.add_argument("--utl", type=Path, default=built / "quorateutl", help="the offline tools (%(default)s)")
    parser.add_argument("--sim", type=Path, default=ROOT / "target" / "debug" / "quorate-sim", help="the simulator, to check histories (%(default)s)")
    parser.add_argument(
        "--server-with-bugs", type=Path, default=ROOT / "target" / "debug" / "quorate-with-bugs",
        help="a build of the server whose seeded bugs can be switched on (%(default)s)",
    )
    parser.add_argument("--only", nargs="+", choices=GROUPS, default=list(GROUPS), metavar="GROUP", help=", ".join(GROUPS))
    parser.add_argument("--part", choices=PARTS, help="the groups of one part of `make nightly`, in place of --only")
    parser.add_argument("--list-parts", action="store_true", help="print the names of these parts")
    parser.add_argument("--test", metavar="NAME", help="run only this test of the group; * is any text, and an unknown name lists the tests")
    parser.add_argument("--at-a-time", type=int, default=1, metavar="N", help="number of groups that run in parallel, in the order of --only (%(default)s)")
    parser.add_argument("--full", action="store_true", help="run the full form, with more kills, rounds and data")
    durability.add_options(parser)
    moves.add_options(parser)
    judge.add_options(parser)
    options = parser.parse_args()
    if options.list_parts:
        print(*PARTS)
        parser.exit()
    if options.part and APART not in os.environ:
        options.only = PARTS[options.part]
    # The gate tests the packages with its debug build, which packaging/install.sh would refuse for its seeded bugs.
    os.environ["QUORATE_TEST_PACKAGE"] = "yes"
    if options.test is not None and len(options.only) != 1:
        parser.error("--test needs one group: --only GROUP --test NAME")
    if options.test is not None and options.only[0] in UNDIVIDED:
        parser.error(f"the group {options.only[0]} is a single test: run it without --test")
    return options


def warn_of_little_room() -> None:
    """On a full disk, checks fail in ways that do not name the cause."""
    folder = Path(tempfile.gettempdir())
    free = shutil.disk_usage(folder).free
    if free < ROOM_BYTES:
        has_kept = any(folder.glob(f"{WORK_PREFIX}*"))
        advice = f"remove what failed groups have left ({folder}/{WORK_PREFIX}*)" if has_kept else "make room"
        print(f"{folder} has {free / 1e9:.1f} GB free, and a group needs up to {ROOM_BYTES / 1e9:.0f} GB: {advice}, or set TMPDIR.", flush=True)


def main():
    # A shell that starts this in the background may ignore SIGINT. Child processes would inherit that, and could not be
    # stopped by SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    options = parse_options()
    # Some programs are needed by one group only.
    needed = {
        "sim": ["browser", "sim-manual", "soak-job", "chaos", "player", "real", "incidents", "doctor"],
        "ctl": ["ctl", "ctl2", "doctor", "top", "traces", "recovery", "bystanders", "healing", "control-planes"],
        "utl": ["utl", "moves", "incidents", "doctor", "recovery", "chart", "healing"], "server_with_bugs": ["flaws", "real"],
    }
    needed |= dict.fromkeys(["wal_dump", "bolt_copy", "snapshot_copy", "many_calls"], set(GROUPS) - {"judge", "judge-rules", "nightly"})
    needed = [name for name, groups in needed.items() if set(groups) & set(options.only)]
    for name in ["server", *needed]:
        # The tools are links to the server, which acts by their names. So links stay.
        path = getattr(options, name).absolute()
        if not path.is_file():
            sys.exit(f"{path} is missing: build it with `make server server-with-bugs`, or give another path with --{name.replace('_', '-')}")
        setattr(options, name, path)
    if APART not in os.environ:
        warn_of_little_room()
    if options.at_a_time > 1 and len(options.only) > 1:
        return run_side_by_side(options)
    report = Report(options.test)
    for name in options.only:
        title, check = GROUPS[name]
        work = Path(tempfile.mkdtemp(prefix=f"{WORK_PREFIX}{name}-"))
        failed_before = report.failed
        with report.group(title), step(name):
            check(report, options, work)
        has_run = options.test is None or any(report.offered.values())
        if report.failed == failed_before or not has_run:
            shutil.rmtree(work)
        else:
            print(f"   data and logs are kept in {work}", flush=True)
    return report.finish()


def run_side_by_side(options):
    """Runs each group in its own process, and prints its output when it has ended."""
    report = Report()
    # Groups that run at the same time have different ports, so that none takes the port of a member that another has stopped.
    free_shares: queue.SimpleQueue[dict[str, str]] = queue.SimpleQueue()
    for index in range(options.at_a_time):
        free_shares.put(port_shares(index, options.at_a_time))
    pool = ThreadPoolExecutor(options.at_a_time)
    try:
        for ended in as_completed([pool.submit(run_apart, name, free_shares) for name in options.only]):
            name, output = ended.result()
            shown, _, counts = output.rpartition("\n\n")
            found = COUNTS.fullmatch(counts.strip())
            print(shown if found else output, flush=True)
            if found:
                report.passed += int(found[1])
                report.failed += int(found[2])
            else:
                report.fail(name, "the group ended without printing its counts")
    finally:
        # After Ctrl-C, the groups that wait must not begin.
        pool.shutdown(cancel_futures=True)
    return report.finish()


COUNTS = re.compile(r"(\d+) passed, (\d+) failed")


def run_apart(name: str, free_shares: queue.SimpleQueue[dict[str, str]]) -> tuple[str, str]:
    # If an option is given twice, the last one counts.
    command = [sys.executable, *sys.argv, "--only", name, "--at-a-time", "1"]
    share = free_shares.get()
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
        env=os.environ | share | {APART: "1"},
    )
    free_shares.put(share)
    return name, done.stdout


@contextmanager
def step(name):
    """Adds a line to the gate's table of steps, as scripts/step.sh does."""
    started, used = time.monotonic(), processor_secs()
    yield
    if steps := os.environ.get("QUORATE_STEPS"):
        line = f"{time.monotonic() - started:5.0f} s  {processor_secs() - used:5.0f} s of processor  interop: {name}\n"
        with open(steps, "a") as file:
            file.write(line)


def processor_secs():
    """CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    sys.exit(main())
