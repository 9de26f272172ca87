"""Checks the rules of the group `judge` with made-up figures, and what its seeds cover. It starts no server."""

import argparse
import shlex
import time
from dataclasses import replace
from pathlib import Path
from unittest import mock

from groups.clusters import judge
from groups.clusters.judge_cases import CONDITIONS, LIBRARIES, Case, Client, Condition, draw
from groups.clusters.judge_verdict import EXEMPTIONS, Figures, findings, worse
from harness.install import ROOT
from harness.report import Report

GOOD = Figures(calls=500, attempts=500, requests=500, timed=500, median=2, mean=2, longest=50)
SLOW, FAILING, LOST = replace(GOOD, median=6, mean=6), replace(GOOD, failed=1), replace(GOOD, lost="compacted")
STALLING, SPINNING = replace(GOOD, longest=1500), replace(GOOD, requests=2000)
PACED, GREEDY = Client("loop", "put", period=10), Client("loop", "page")


def check_ways(report: Report) -> None:
    for name, here, there, expected in [
        ("equal figures", GOOD, GOOD, set()),
        ("one error against none", FAILING, GOOD, {"errors"}),
        ("a few errors against one", replace(GOOD, failed=5), FAILING, set()),
        ("many errors against one", replace(GOOD, failed=100), FAILING, {"errors"}),
        ("a lost watch", LOST, GOOD, {"lost"}),
        ("a watch that both lose", LOST, LOST, set()),
        ("late events against a lost watch", SLOW, LOST, set()),
        ("late events of a watch that is lost", replace(SLOW, lost="compacted"), GOOD, {"lost", "slow"}),
        ("requests that the library repeats", SPINNING, GOOD, {"spins"}),
        ("requests that the program asks for", replace(GOOD, requests=2000, attempts=2000), GOOD, set()),
        ("a watcher that spins", Figures(requests=300), Figures(requests=2), {"spins"}),
        ("twice the usual time", replace(GOOD, median=4, mean=4), GOOD, set()),
        ("three times the usual time", SLOW, GOOD, {"slow"}),
        ("three times the usual time of five calls", replace(SLOW, timed=5), GOOD, set()),
        ("a mean that an outage has raised", replace(GOOD, mean=60), GOOD, set()),
        ("a hiccup", replace(GOOD, longest=900), GOOD, set()),
        ("a stall", STALLING, GOOD, {"stalls"}),
    ]:
        found = worse(here, there)
        report.check(f"{name}: {', '.join(expected) or 'no finding'}", found == expected, found)


def check_excuses(report: Report) -> None:
    for name, condition, first, this, etcd, previous, expected in [
        ("each of the two others is a measure", "none", PACED, [SLOW, GOOD], [SLOW, GOOD], [GOOD, GOOD], ["client 1 slow (previous)"]),
        ("a greedy client is held to a fair share", "none", GREEDY, [SLOW, GOOD], [GOOD, GOOD], [SLOW, GOOD], ["client 1 slow (etcd)"]),
        ("a greedy client is not held to a starved neighbour's share", "none", GREEDY, [SLOW, GOOD], [GOOD, FAILING], [SLOW, GOOD], []),
        ("the previous release starves nobody", "none", GREEDY, [SLOW, GOOD], [SLOW, GOOD], [GOOD, SLOW], ["client 1 slow (previous)"]),
        ("a greedy client's errors count", "none", GREEDY, [FAILING, GOOD], [GOOD, SLOW], [FAILING, GOOD], ["client 1 errors (etcd)"]),
        ("a paced client is never excused", "none", PACED, [SLOW, GOOD], [GOOD, SLOW], [SLOW, GOOD], ["client 1 slow (etcd)"]),
        ("slow reads are timed beside the previous release", "slow-reads", PACED, [SLOW, GOOD], [GOOD, GOOD], [GOOD, GOOD], ["client 1 slow (previous)"]),
        ("slow reads excuse no error", "slow-reads", PACED, [FAILING, GOOD], [GOOD, GOOD], [FAILING, GOOD], ["client 1 errors (etcd)"]),
    ]:
        case = Case(0, Condition(condition), length=5000, sync=0, clients=[first, PACED])
        found = [str(finding) for finding in findings(case, {"this": this, "etcd": etcd, "previous": previous})]
        report.check(name, found == expected, found)


def check_limits_of_exemptions(report: Report) -> None:
    far, slow, cut = Condition("distance", delay=50), Condition("slow-reads"), Condition("cut", lasts=20_000)
    renewer, callers = Client("loop", "renew", period=200), replace(PACED, connections=6)
    for name, condition, client, here, expected in [
        ("a renewal may take a round trip", far, renewer, replace(GOOD, median=102, mean=102), set()),
        ("a renewal may not take three", far, renewer, replace(GOOD, median=302, mean=302), {"slow"}),
        ("slow reads excuse no client of another member", slow, replace(PACED, member=1), SLOW, {"slow"}),
        ("a stranded Go client may repeat its calls", cut, callers, SPINNING, set()),
        ("it may not outpace its own backoff", cut, callers, replace(GOOD, requests=2500), {"spins"}),
        ("another library may not repeat its calls", cut, replace(callers, library="java"), SPINNING, {"spins"}),
        ("a client that knows a healthy member may not", cut, replace(callers, route="all"), SPINNING, {"spins"}),
        ("a client of a healthy member may not", cut, replace(callers, member=1), SPINNING, {"spins"}),
        ("without a quorum no member is healthy", replace(cut, name="all-cut"), replace(callers, route="all"), SPINNING, set()),
    ]:
        case = Case(0, condition, length=5000, sync=0, clients=[client])
        found = {finding.way for finding in findings(case, {"this": [here], "etcd": [GOOD], "previous": [here]})}
        report.check(name, found == expected, found)
    manual = (ROOT / "docs/compat.md").read_text()
    missing = [row for row in EXEMPTIONS.values() if f"\n| {row} |" not in manual]
    report.check("docs/compat.md has each exemption", not missing, missing)


def check_replays(report: Report) -> None:
    """Each play has the figures of two clients on this build, or None if it breaks off. On the other programs both are well."""
    well, slow = [GOOD, GOOD], [SLOW, GOOD]
    for name, plays, expected in [
        ("a good play is not repeated", [well], (True, 1)),
        ("a loss counts at once", [[LOST, GOOD], well], (False, 1)),
        ("an error counts at once", [[FAILING, GOOD], well], (False, 1)),
        ("spinning counts at once", [[SPINNING, GOOD], well], (False, 1)),
        ("a play that breaks off counts at once", [None, well], (False, 1)),
        ("a loss counts in a replay too", [slow, [GOOD, LOST], well], (False, 2)),
        ("a time that does not repeat passes", [slow, slow, well], (True, 3)),
        ("another client's time is no repeat", [slow, [GOOD, SLOW]], (True, 2)),
        ("a time counts in three plays, in either way", [slow, [STALLING, GOOD], slow], (False, 3)),
    ]:

        def play(outcome: judge.Outcome, plays=plays) -> None:
            if here := plays[len(outcome.plays)]:
                outcome.plays.append({"this": here, "etcd": well, "previous": well})
            else:
                outcome.broken = "a member has ended"

        outcome = judge.judged(Case(0, Condition("none"), length=5000, sync=0, clients=[PACED, PACED]), play)
        report.check(name, (outcome.is_good, outcome.replays + 1) == expected, f"{outcome.headline()}\n{outcome.story()}")


def check_seeds(report: Report) -> None:
    parser = argparse.ArgumentParser()
    parser.set_defaults(full=True, server=Path("/a b/quorate"), server_flags=[])
    judge.add_options(parser)
    options = parser.parse_args([])
    tonight = judge.seeds(options)
    with mock.patch("time.time", return_value=time.time() + 1):
        report.check("each run has 200 new seeds", len(tonight) == 200 and not {*tonight} & {*judge.seeds(options)})
    again, _ = parser.parse_known_args(shlex.split(judge.replay_command(options, Path("/old/quorate"), tonight[7]))[1:])
    report.check("the command of a failure plays its seed", (judge.seeds(again), again.previous) == ([tonight[7]], Path("/old/quorate")), again)


def check_draws(report: Report) -> None:
    cases = [draw(seed) for seed in range(1, 201)]
    report.check("a seed always gives the same case", [str(draw(case.seed)) for case in cases] == list(map(str, cases)))
    drawn = {case.condition.name for case in cases} | {name for case in cases for client in case.clients for name in (client.library, client.route)}
    missing = {*CONDITIONS, *LIBRARIES, "member", "all", "service"} - drawn
    report.check("200 seeds have each condition, library and route", not missing, missing)


def check(report: Report, _options: argparse.Namespace, _work: Path) -> None:
    for test in (check_ways, check_excuses, check_limits_of_exemptions, check_replays, check_seeds, check_draws):
        report.test(test)
