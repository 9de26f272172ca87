"""`quorate-sim scenario … -- COMMAND`: programs with one mistake are named, and correct ones are not accused."""

import contextlib
import os
import re
import secrets
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

from groups.libraries import postgres
from groups.simulator import real
from harness import install
from harness.report import Report
from harness.server import free_ports

READY = real.SCENARIOS / "programs"

# Each mistake, and the scenario that shows it.
MISTAKES = {
    "never-watched-again": "watch-compacted", "compacted-revision": "watch-compacted", "skipped-changes": "watch-compacted",
    "dead-lease": "lease-ends", "written-twice": "answer-lost", "waits-for-itself": "answer-lost", "gave-up": "no-leader",
    "no-pause": "quota-full", "stale-watch": "stale-member", "stale-read": "stale-member", "future-revision": "restore",
}
IN_PYTHON = ["never-watched-again", "compacted-revision", "dead-lease", "written-twice", "gave-up", "stale-watch"]

FAILS_AT_ITS_END = 'trap "exit 3" TERM; while :; do "$CTL" put a 1; sleep 1; done'
FORGETS_ONE_LEASE = """
register() { lease=$("$CTL" lease grant 5 | cut -d' ' -f2); "$CTL" put "$1" x --lease "$lease"; "$CTL" lease keep-alive "$lease"; }
register /services/db &
while :; do register /services/web; sleep 1; done
"""

TWO_WORKERS = """
work() { "$CTL" lock --ttl 5 jobs -- sh -c 'while :; do "$CTL" put work 1; sleep 1; done'; }
"$CTL" lock --ttl 5 jobs &
while :; do "$CTL" put work 1; sleep 1; done &
sleep 1
while :; do work; done
"""

# Programs that make no named mistake, and must not pass: the scenario, the script, and the reason.
WRITES = 'while :; do "$CTL" --command-timeout 500ms put a 1; sleep 0.5; done'
NOT_JUDGED = {
    "idle": ("lease-ends", '"$CTL" get a; sleep 999', "had no lease"),
    "ends-by-itself": ("no-leader", '"$CTL" get a; sleep 28', "ended with status 0"),
    "own-error": ("quota-full", 'while :; do "$CTL" get a --rev 999999; "$CTL" get a; sleep 0.5; done', "did not hit"),
    "reader-ends": ("no-leader", f'while "$CTL" --command-timeout 2s get b; do sleep 0.5; done & {WRITES}', '"b" regularly'),
    "writer-ends": ("watch-compacted", f'while "$CTL" --command-timeout 1s put b 1; do sleep 0.3; done & {WRITES}', '"b" regularly'),
    "watcher-ends": ("watch-compacted", '"$CTL" watch a --rev 1 & while :; do "$CTL" get a; sleep 0.5; done', "lost 1 of its watches"),
    "late-gap": ("watch-compacted", '"$CTL" watch a --rev 1; sleep 10; "$CTL" watch a', "did not read the keys"),
}

Command = Callable[[Path], list[str]]


def apiserver(home: Path) -> list[str]:
    key, [port] = home / "accounts.key", free_ports(1)
    install.run(["openssl", "genrsa", "-out", str(key), "2048"], "making a key")
    (home / "tokens.csv").write_text(f"{secrets.token_hex()},test,test,system:masters\n")
    return [
        "sh", "-c", 'exec "$@" --etcd-servers="$ETCD_ENDPOINTS"', "-", str(install.kubernetes_server() / "kube-apiserver"),
        "--bind-address=127.0.0.1", f"--secure-port={port}", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
        f"--cert-dir={home}", f"--token-auth-file={home}/tokens.csv", "--service-cluster-ip-range=10.0.0.0/24",
        f"--service-account-issuer=https://127.0.0.1:{port}", f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
    ]


def patroni(home: Path) -> list[str]:
    """With the v3 API, which it calls through the JSON gateway."""
    node = postgres.Node(home, "pg1", postgres.programs(), store="")
    # PostgreSQL refuses to run as root.
    user = ["unshare", "--user", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else []
    script = 'export PATRONI_ETCD3_HOSTS="$(echo "$ETCD_ENDPOINTS" | sed "s|http://||g")"; exec "$@"'
    return ["sh", "-c", script, "-", *user, str(install.python_with("patroni").with_name("patroni")), str(node.file)]


def check(report: Report, options: Namespace, work: Path) -> None:
    go = [str(install.go_build("registry"))]
    python = [str(install.python_with("etcd3")), str(install.CLIENTS / "python/registry.py")]
    etcd, quorate = str(install.etcd37()), str(options.server)
    scenarios = sorted(file.stem for file in READY.glob("*.scenario"))
    report.check("each ready scenario shows a mistake", set(scenarios) == set(MISTAKES.values()), scenarios)

    def one(name: str, scenario: str, server: str, command: Command, wanted: list[str], allowed: tuple[str, ...] = ()) -> None:
        home = work / name
        home.mkdir()
        results = ["--junit", str(home / "junit.xml"), "--report", str(home / "report.html")]
        done = real.play(options, READY / f"{scenario}.scenario", home, "--real", server, *results, "--", *command(home))
        named = re.findall(r"^     ([a-z-]+): ", done.stdout, re.MULTILINE)
        # Without a leader kube-apiserver sometimes does repeat its watches without a pause. Its own log must then show that.
        if name == "apiserver-no-leader" and sum(log.read_bytes().count(b"no leader") for log in home.glob("*/program.txt")) > 100:
            allowed += ("no-pause",)
        # Without events this kube-apiserver has no lease, so that fault cannot hit it.
        if name == "apiserver-lease-ends":
            report.check(f"{name}: not judged", done.returncode == 1 and "had no lease" in done.stdout and not named, done.stdout)
            return
        is_right = [kind for kind in named if kind not in allowed] == wanted and done.returncode == int(bool(named))
        was_judged = bool(named) or "no mistake was seen" in done.stdout
        if report.check(f"{name}: {', '.join(named) or 'no mistake'}", is_right and was_judged, done.stdout) and named:
            failures = "".join(failure.text or "" for failure in ElementTree.parse(home / "junit.xml").iter("failure"))
            report.check(f"{name}: JUnit and the page name it", named[0] in failures and named[0] in (home / "report.html").read_text(), failures)

    def not_judged(name: str, scenario: str, script: str, why: str) -> None:
        done = real.play(options, READY / f"{scenario}.scenario", work / name, "--real", quorate, "--", "env", f"CTL={options.ctl}", "sh", "-c", script)
        report.check(f"{name}: not judged", done.returncode == 1 and "not judged: " in done.stdout and why in done.stdout, done.stdout)

    def fixed(*words: str) -> Command:
        return lambda _: list(words)

    runs: list[tuple[str, str, str, Command, list[str], tuple[str, ...]]] = []
    runs += [(f"go-{kind}", scenario, etcd, fixed(*go, kind), [kind], ()) for kind, scenario in MISTAKES.items()]
    runs += [(f"python-{kind}", MISTAKES[kind], quorate, fixed(*python, kind), [kind], ()) for kind in IN_PYTHON]
    for scenario in scenarios:
        # kube-apiserver does keep lost objects in its caches. That is why it needs a restore with --bump-revision.
        known = ("future-revision",) if scenario == "restore" else ()
        runs += [
            (f"mended-go-{scenario}", scenario, quorate, fixed(*go), [], ()),
            (f"mended-python-{scenario}", scenario, etcd, fixed(*python), [], ()),
            (f"patroni-{scenario}", scenario, etcd, patroni, [], ()),
            (f"apiserver-{scenario}", scenario, etcd, apiserver, [], known),
        ]
    with ThreadPoolExecutor(real.AT_A_TIME) as pool:
        jobs = [pool.submit(not_judged, name, *row) for name, row in NOT_JUDGED.items() if report.wants(name)]
        for job in jobs + [pool.submit(one, *run) for run in runs if report.wants(run[0])]:
            job.result()
    report.test(check_ends, options, work)


def check_ends(report: Report, options: Namespace, work: Path) -> None:
    file, server = READY / "lease-ends.scenario", ["--real", str(options.server)]
    junit, shell = work / "missing.xml", ["--", "env", f"CTL={options.ctl}", "sh", "-c"]
    service = ["--", sys.executable, str(READY / "my-service.py")]
    for name, arguments, status, words in [
        ("the command's status is passed on", [*server, "--", "sh", "-c", "echo $ETCD_ENDPOINTS; exit 7"], 7, "| http://127."),
        ("a program that makes no call fails", [*server, "--", "true"], 1, "proves nothing"),
        ("a missing program is named", [*server, "--junit", str(junit), "--", str(work / "nothing")], 1, "cannot run"),
        ("a check that fails after SIGTERM counts", [*server, "--grace", "0s", *shell, FAILS_AT_ITS_END], 3, "status 3 after SIGTERM"),
        ("a dead lease beside a new one is named", [*server, *shell, FORGETS_ONE_LEASE], 1, '"/services/db" with it'),
        ("a worker that goes on without its lock does not pass", [*server, *shell, TWO_WORKERS], 1, "lease"),
        ("the README's service is named", [*server, *service], 1, "dead-lease"),
        ("its fixed form passes", [*server, *service, "--fixed"], 0, "has recovered"),
        ("such a scenario needs a program", server, 1, "it needs your program"),
        ("a program needs real processes", ["--", "true"], 2, "--real"),
    ]:
        done = real.play(options, file, work, *arguments)
        report.check(name, done.returncode == status and words in done.stdout, done.stdout)
    done = real.play(options, READY / "restore.scenario", work, *server, *shell, '"$CTL" put a 1; exec "$CTL" watch a --rev 1')
    report.check("a restore misleads a watcher of a quiet key", done.returncode == 1, done.stdout)
    report.check("JUnit names a missing program", junit.exists() and "cannot run" in junit.read_text())
    child = work / "child"
    script = f'"$0" -c "import time; time.sleep(600)" & echo $! >{child}; "$1" get x; wait'
    done = real.play(options, file, work, *server, "--grace", "0s", "--", "sh", "-c", script, sys.executable, str(options.ctl))
    report.check("a program that runs on is stopped with its children", ends(child), done.stdout)
    report.check("a run that is too short to judge fails", done.returncode == 1 and "too short" in done.stdout, done.stdout)
    child.unlink()
    command = [options.sim, "scenario", file, "--logs", work, *server, "--", "sh", "-c", script, sys.executable, options.ctl]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as player:
        real.happens(lambda: child.exists() and child.read_text().endswith("\n"))
        time.sleep(1)
        player.kill()
    report.check("its children also end if the player is killed", ends(child))


def ends(file: Path) -> bool:
    """True if the process whose id is in `file` ends."""
    def is_gone() -> bool:
        with contextlib.suppress(OSError):
            return not Path("/proc", file.read_text().strip(), "cmdline").read_bytes()
        return True

    return file.exists() and real.happens(is_gone)
