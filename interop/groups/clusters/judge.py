"""Plays drawn cases on etcd 3.7, on the previous release and on this build. No client may be worse off on this build.

judge_cases.py draws a case, judge/ plays it on the three programs at the same time, and judge_verdict.py has the rules.
An error, a loss, spinning or a play that breaks off fails its case at once. Times are partly luck, so they fail a case
only if the same client is slower than on the same program in each of three plays. Each run draws new seeds.
"""

import argparse
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict, dataclass, field
from pathlib import Path

from groups.clusters.judge_cases import Case, draw
from groups.clusters.judge_verdict import WAYS_OF_TIME, Figures, Finding, findings, standing
from harness import gotests, install
from harness.report import Report

CASES_SHORT, CASES_FULL = 20, 200
PLAYS = 3
PLAY_TIMEOUT_SECS = 240
PROGRAMS = {"etcd": "etcd 3.7", "previous": install.PREVIOUS_VERSION, "this": "this build"}
# Each case has a network of its own, so it shares no port with another one. That needs no root.
# The relays read its table of sockets for each connection. An outer network makes that table small, and the read quick.
OWN_NETWORK = [
    "unshare", *["--map-root-user"] * (os.geteuid() != 0), "--net", "sh", "-c", 'echo 4096 >/proc/sys/net/ipv4/tcp_child_ehash_entries; exec "$0" "$@"',
    "unshare", "--net", "sh", "-c", '"$0" link set lo up && exec "$@"',
]
# A JVM that starts with little CPU time.
JAVA_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xss512k"]


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("the group judge")
    group.add_argument("--cases", type=int, metavar="N", help=f"number of cases ({CASES_SHORT}, with --full {CASES_FULL})")
    group.add_argument("--first-seed", type=int, metavar="N", help="seed of the first case (default: from the clock)")
    group.add_argument("--case", type=int, nargs="+", metavar="SEED", help="play only the cases of these seeds, and print their figures")
    group.add_argument("--cases-at-a-time", type=int, default=4, metavar="N", help="number of parallel cases, one of them heavy (%(default)s)")
    group.add_argument("--previous", type=Path, help="an optimised build of the previous release (default: it is built from the history)")


def worker(library: str) -> list[str]:
    """The command that makes calls with a library other than Go's."""
    if library == "node":
        return ["node", str(install.node_with("etcd3") / "judged.js")]
    if library == "java":
        return [*install.java_build("java"), *JAVA_FLAGS, "Judged"]
    return [str(install.python_with(library)), str(install.CLIENTS / "python" / "judged.py"), library]


@dataclass
class Outcome:
    case: Case
    # The figures and the findings of each play that came to its end.
    plays: list[dict[str, list[Figures]]] = field(default_factory=list)
    found: list[set[Finding]] = field(default_factory=list)
    # The output of a play that broke off, for example because a member has ended.
    broken: str = ""
    secs: float = 0
    cpu_secs: float = 0

    @property
    def replays(self) -> int:
        return len(self.plays) + bool(self.broken) - 1

    @property
    def is_good(self) -> bool:
        return not self.broken and not standing(self.found)

    @property
    def needs_play(self) -> bool:
        ways = {finding.way for finding in standing(self.found)}
        return not self.broken and (not self.plays or len(self.plays) < PLAYS and bool(ways) and ways <= WAYS_OF_TIME)

    def headline(self) -> str:
        case = self.case
        clients = ", ".join(f"{client.library} {client.pace} {client.verb}" for client in case.clients)
        notes = [f"{self.secs:.0f} s, {self.cpu_secs:.1f} CPU s"] + [f"{self.replays} replayed"] * bool(self.replays)
        if self.broken:
            notes.append("not played to the end")
        if passing := set().union(*self.found) - standing(self.found):
            notes.append(f"not repeated: {listed(passing)}")
        return f"seed {case.seed}: {case.condition.name}; {clients} ({'; '.join(notes)})"

    def story(self) -> str:
        counted = standing(self.found)
        lines = [f"worse off: {listed(counted)}"] * bool(counted) + [str(self.case)]
        for n in range(len(self.case.clients)):
            for number, figures in enumerate(self.plays, 1):
                lines.append(f"client {n + 1} in play {number}:")
                lines += [f"    {title:10}  {figures[name][n]}" for name, title in PROGRAMS.items()]
        return "\n".join(lines + [self.broken] * bool(self.broken))


def listed(found: set[Finding]) -> str:
    return ", ".join(map(str, sorted(found)))


def judged(case: Case, play: Callable[[Outcome], None]) -> Outcome:
    """Plays the case until it is decided. `play` adds its figures to the outcome, or says why it broke off."""
    outcome, began = Outcome(case), time.monotonic()
    while outcome.needs_play:
        play(outcome)
        outcome.found = [findings(case, figures) for figures in outcome.plays]
    outcome.secs = time.monotonic() - began
    return outcome


def seeds(options: argparse.Namespace) -> list[int]:
    count = options.cases if options.cases is not None else CASES_FULL if options.full else CASES_SHORT
    first = options.first_seed if options.first_seed is not None else int(time.time()) * 10_000
    return list(dict.fromkeys(options.case or range(first, first + count)))


def replay_command(options: argparse.Namespace, previous: Path, seed: int) -> str:
    programs = ["--server", str(options.server), *(f"--server-flag={flag}" for flag in options.server_flags), "--previous", str(previous)]
    return shlex.join([sys.argv[0], "--only", "judge", *programs, "--case", str(seed)])


class Stage:
    """The programs that play the cases."""

    def __init__(self, options: argparse.Namespace, work: Path, cases: list[Case]) -> None:
        self.work, self.is_stopped = work, False
        self.players: list[subprocess.Popen] = []
        self.previous = options.previous.absolute() if options.previous else install.previous_quorate()
        self.environment = os.environ | gotests.with_both_servers(options, work) | {"QUORATE_PREVIOUS": str(self.previous)}
        self.workers = {name: worker(name) for name in {client.library for case in cases for client in case.clients} - {"go"}}
        player = install.cache_dir() / "bin" / "judge.test"
        install.run([install.go(), "test", "-c", "-o", str(player), "."], "building the judge", cwd=install.GROUPS / "clusters/judge")
        self.command = [*OWN_NETWORK, install.debian_tool("ip", "iproute2"), str(player), f"-test.timeout={PLAY_TIMEOUT_SECS}s"]

    def play(self, outcome: Outcome) -> None:
        """Plays the case once. Its logs stay in the work folder."""
        if self.is_stopped:
            outcome.broken = "interrupted"
            return
        case = outcome.case
        folder = self.work / f"{case.seed}-{outcome.replays + 2}"
        (folder / "data").mkdir(parents=True)
        workers = {name: command for name, command in self.workers.items() if any(client.library == name for client in case.clients)}
        (folder / "case.json").write_text(json.dumps({"case": asdict(case), "workers": workers}))
        environment = self.environment | {"QUORATE_CASE": str(folder), "TMPDIR": str(folder / "data")}
        # In its own session the player gets its own share of the CPU, and no Ctrl-C.
        with open(folder / "output.log", "w") as output:
            player = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, start_new_session=True)
        self.players.append(player)
        _, player.returncode, usage = os.wait4(player.pid, 0)
        outcome.cpu_secs += usage.ru_utime + usage.ru_stime
        shutil.rmtree(folder / "data", ignore_errors=True)
        if player.returncode != 0:
            lines = (folder / "output.log").read_text(errors="replace").splitlines()
            # The members' log lines would hide the cause.
            outcome.broken = "\n".join([f"from {folder}/output.log:", *[line for line in lines if not line.lstrip().startswith("{")][:25]])
            return
        outcome.plays.append({name: [Figures(**each) for each in clients] for name, clients in json.loads((folder / "figures.json").read_text()).items()})

    def stop(self) -> None:
        """Kills the players that still run. Their members and workers end with them."""
        self.is_stopped = True
        for player in self.players:
            if player.returncode is None:
                os.kill(player.pid, signal.SIGKILL)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    cases = [draw(seed) for seed in seeds(options)]
    stage, outcomes = Stage(options, work, cases), []
    # Heavy cases take turns. Together they would saturate the machine, and hide the differences between the programs.
    heavy = ThreadPoolExecutor(1)
    light = ThreadPoolExecutor(options.cases_at_a_time - 1) if options.cases_at_a_time > 1 else heavy
    try:
        begun = [(heavy if any(client.is_heavy for client in case.clients) else light).submit(judged, case, stage.play) for case in cases]
        for ended in as_completed(begun):
            outcomes.append(outcome := ended.result())
            why = f"{outcome.story()}\nto play it again: {replay_command(options, stage.previous, outcome.case.seed)}"
            if report.check(f"{len(outcomes)}/{len(cases)} {outcome.headline()}", outcome.is_good, why) and options.case:
                print("      " + outcome.story().replace("\n", "\n      "), flush=True)
    finally:
        # After Ctrl-C, no case must go on or begin.
        stage.stop()
        for pool in (heavy, light):
            pool.shutdown(cancel_futures=True)
    failed = sorted(outcome.case.seed for outcome in outcomes if not outcome.is_good)
    replays, cpu_secs = [outcome.replays for outcome in outcomes if outcome.replays], sum(outcome.cpu_secs for outcome in outcomes)
    print(f"      {len(cases)} cases, {sum(replays)} replays of {len(replays)} of them, {cpu_secs:.0f} CPU s; failed seeds: {failed or 'none'}", flush=True)
