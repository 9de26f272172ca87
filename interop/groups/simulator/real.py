"""`quorate-sim scenario --real`: the player itself, and the documented failures on real processes."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

from harness import install
from harness.report import Problem, Report

SCENARIOS = install.ROOT / "scenarios"
TIMEOUT_SECS = 900
NOBODY = 65534

# The clusters mainly wait.
AT_A_TIME = 4

# The beginnings of the files that are played on quorate alone, the longest first, and of those in which m2 is an etcd 3.7.
ON_QUORATE = [
    "F-10", "F-18", "F-19", "F-20", "F-54-a-deposed-leader-is-asked.", "F-14", "F-47", "F-21", "F-04", "F-13-a-neighbour", "F-15", "F-34", "F-02",
    "F-16", "F-17", "F-22", "F-23", "F-30", "F-41", "F-03", "F-12", "F-38", "F-42", "F-44", "F-45", "F-49",
]
WITH_ETCD = ["F-14", "F-21", "F-16", "F-22", "F-23", "F-30", "F-45"]

RECOVERY = [
    "put x = saved", "get x at m1", "back up m1", "put x = lost", "kill all", "restore the snapshot on m1, m2, m3", "start all",
    "declare lost what m1 lacks", "expect get x at m2 = saved", "lose m2, m3", "stop m1", "start m1 with --force-new-cluster --election-timeout 2000",
    "declare lost what m1 lacks", "expect get x at m1 = saved",
]

HEADER = "title: A test\nsource: interop/groups/simulator/real.py\nthen: Nothing.\n"


def play(options: Namespace, file: Path, logs: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Plays a file on one seed. `stdout` of the result has both outputs."""
    command = [str(options.sim), "scenario", str(file), "--logs", str(logs), *arguments]
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", timeout=TIMEOUT_SECS,
    )


def check_failures(report: Report, options: Namespace, work: Path) -> None:
    alone = ["--real", str(options.server)]
    mixed = [*alone, "--real", f"m2={install.etcd37()}"]

    def one(start: str, arguments: list[str], where: str) -> None:
        files = sorted(SCENARIOS.rglob(f"{start}*scenario"))
        if not files:
            raise Problem(f"{SCENARIOS} has no file that begins with {start}")
        for file in (file for file in files if report.wants(file.stem)):
            done = play(options, file, work, *arguments)
            report.check(f"{file.stem} {where}", done.returncode == 0, done.stdout)

    def finds_its_bug() -> None:
        file = next(SCENARIOS.rglob("F-12-*"))
        done = play(options, file, work, "--server", str(options.server_with_bugs), "--seeds", "0", "--bug-seeds", "1")
        report.check(f"{file.stem} finds its seeded bug", done.returncode == 0 and "| advertised-urls-unchecked |" in done.stdout, done.stdout)

    def checker_finds_a_bug() -> None:
        file = SCENARIOS / "v2/F-54-a-deposed-leader-is-asked.scenario"
        done = play(options, file, work, "--real", str(options.server_with_bugs), "--bug", "read-without-quorum")
        report.check("the clients' history shows a stale read", done.returncode == 1 and "FAIL check=linearizable" in done.stdout, done.stdout)

    with ThreadPoolExecutor(AT_A_TIME) as pool:
        jobs = [pool.submit(one, start, mixed, "with an etcd member") for start in WITH_ETCD]
        jobs += [pool.submit(one, start, alone, "on quorate") for start in ON_QUORATE]
        jobs += [pool.submit(test) for test in (finds_its_bug, checker_finds_a_bug) if report.wants(test.__name__)]
        for job in jobs:
            job.result()


def check_player(report: Report, options: Namespace, work: Path) -> None:
    real = ["--real", str(options.server)]

    def written(name: str, text: str) -> Path:
        (work / f"{name}.scenario").write_text(HEADER + text)
        return work / f"{name}.scenario"

    settings = next(SCENARIOS.rglob("F-12-*"))
    done = play(options, settings, work, "--server", str(options.server))
    report.check("a scenario that needs real processes passes with --server", done.returncode == 0, done.stdout)

    wrong = written("wrong", "cluster: 1 member\n\nthen put x = 1\nthen expect revision of m1 is 7\n")
    done = play(options, wrong, work, *real)
    named = done.returncode == 1 and "line 7: expect revision of m1 is 7: the revision of m1 is" in done.stdout
    report.check("a line that does not hold fails the run, whose logs are kept", named and (work / "wrong-0/m1.log").stat().st_size > 0, done.stdout)

    recovery = written("recovery", "cluster: 3 members\nload: 1 register\n\n" + "".join(f"then {line}\n" for line in RECOVERY))
    for program in (options.server, install.etcd37()):
        done = play(options, recovery, work, "--real", str(program))
        report.check(f"a backup, a forced start and a restore are played on {program.name}", done.returncode == 0, done.stdout)

    example = work / "example.scenario"
    example.write_text((SCENARIOS / "README.md").read_text().split("```text\n")[1].split("```")[0])
    for where, arguments in [("simulated", []), ("on quorate", real), ("on etcd", ["--real", str(install.etcd37())])]:
        done = play(options, example, work, *arguments)
        report.check(f"the recovery of scenarios/README.md passes {where}", done.returncode == 0, done.stdout)

    never = work / "never"
    for name, file, arguments, words in [
        ("a line that needs the simulator", written("leap", "\nat 1s leap clocks of m1 by 5s\n"), real, "line 5: these real processes cannot play `leap"),
        ("a workload that needs the simulator", written("v2", "load: 1 v2\n\nat 1s wait\n"), real, "the workload `v2` needs"),
        ("a scenario that needs a program", settings, [], "it needs real processes"),
        ("a missing program", wrong, ["--real", str(work / "nothing")], "cannot run"),
        ("another program", wrong, ["--real", "true"], "is neither a quorate nor an etcd"),
        ("a machine that is not there", wrong, [*real, "--real", f"m2={options.server}"], "there is no such machine"),
        ("etcd 3.4 beside quorate", written("three", "\nat 1s wait\n"), [*real, "--real", f"m2={install.etcd()}"], "refuses it as a peer"),
    ]:
        done = play(options, file, never, *arguments)
        report.check(f"{name} is refused beforehand", done.returncode == 1 and words in done.stdout and not never.exists(), done.stdout)

    check_without_root(report, options, work)
    waits = written("waits", "cluster: 2 members\n\nthen pause m2\nafter 600s wait\n")
    for number in (signal.SIGINT, signal.SIGKILL):
        check_nothing_is_left(report, options, work / number.name, waits, number)


def check_without_root(report: Report, options: Namespace, work: Path) -> None:
    """Plays the faults that look as if they needed privileges. The user's own settings must not reach a member."""
    home = work / "home"
    home.mkdir()
    # The build's directory may be closed to that user.
    programs = [shutil.copy(program, home / name) for program, name in [(options.sim, "quorate-sim"), (options.server, "quorate")]]
    moves = ["then move clock of m2 by +87600h"] if os.uname().machine == "x86_64" else []
    lines = [
        "then put first = 1", *moves, "then slow disk of m2 to 300%", "then isolate m2", "after 1s heal", "then put x = 2 at m2",
        "then crash m1 within 3 disk calls", "then start m1", "then expect get x at m1 = 2", "then stop m2",
    ]
    (home / "user.scenario").write_text(HEADER + "cluster: 2 members\nload: 1 register\n\n" + "\n".join(lines) + "\n")
    user = NOBODY if os.geteuid() == 0 else None
    if user is not None:
        work.chmod(0o755)
        os.chown(home, user, user)
    began = time.time()
    done = subprocess.run(
        [programs[0], "scenario", "user.scenario", "--real", programs[1], "--logs", "."], cwd=home, user=user, group=user,
        env=os.environ | {"ETCD_WAL_DIR": str(home / "own")}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_SECS,
    )
    ended = time.time()
    if not report.check("a user who is not root cuts links, slows disks and moves clocks", done.returncode == 0, done.stdout):
        return
    report.check("the user's own variables reach no member", not (home / "own").exists())
    # madsim is in the program. If it had the clock, waiting would take no real time, and the dates would be others.
    story = (home / "user-0/story.txt").read_text()
    cut, healed = (datetime.fromisoformat(re.findall(rf"(\S+) \S+ {what}", story)[0]).timestamp() for what in ("cut", "heal"))
    report.check("the timeline follows the real clock", began - 1 <= cut <= healed - 0.99 and healed <= ended + 1, story)
    if moves:
        last = [datetime.fromisoformat(re.findall(r'"ts":"([^"]+)"', (home / f"user-0/{name}.log").read_text())[-1]) for name in ("m1", "m2")]
        report.check("only the clock of m2 has moved, also for its next process", 3649 <= (last[1] - last[0]).days <= 3650, last)


def check_nothing_is_left(report: Report, options: Namespace, logs: Path, file: Path, number: signal.Signals) -> None:
    command = [str(options.sim), "scenario", str(file), "--logs", str(logs), "--real", str(options.server)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as player:
        try:
            ran = happens(lambda: len(members_below(logs)) == 2 and "T" in members_below(logs))
            player.send_signal(number)
            gone = happens(lambda: player.poll() is not None and not members_below(logs))
        finally:
            player.kill()
    report.check(f"{number.name} leaves no member behind, also no paused one", ran and gone, f"ran: {ran}, left: {members_below(logs)}")


def members_below(logs: Path) -> list[str]:
    """The state of each process whose data directory is below `logs`."""
    states = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"--data-dir\0{logs}/".encode() in (process / "cmdline").read_bytes():
                states.append((process / "stat").read_text().rpartition(") ")[2][0])
    return states


def happens(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True
