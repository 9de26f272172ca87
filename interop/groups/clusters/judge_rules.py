"""Checks the rules of the group `judge` with made-up figures, and what its seeds cover. It starts no server."""

import argparse
from dataclasses import replace
from pathlib import Path

from groups.clusters.judge_cases import CONDITIONS, LIBRARIES, Case, Client, Condition, draw
from groups.clusters.judge_verdict import Figures, Finding, findings, repeated, worse
from harness.report import Report

GOOD = Figures(calls=500, attempts=500, requests=500, timed=500, median=2, mean=2, longest=50)
SLOW, FAILING, LOST = replace(GOOD, median=6, mean=6), replace(GOOD, failed=1), replace(GOOD, lost="compacted")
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
        ("requests that the library repeats", replace(GOOD, requests=2000), GOOD, {"spins"}),
        ("requests that the program asks for", replace(GOOD, requests=2000, attempts=2000), GOOD, set()),
        ("a watcher that spins", Figures(requests=300), Figures(requests=2), {"spins"}),
        ("twice the usual time", replace(GOOD, median=4, mean=4), GOOD, set()),
        ("three times the usual time", SLOW, GOOD, {"slow"}),
        ("three times the usual time of five calls", replace(SLOW, timed=5), GOOD, set()),
        ("a mean that an outage has raised", replace(GOOD, mean=60), GOOD, set()),
        ("a hiccup", replace(GOOD, longest=900), GOOD, set()),
        ("a stall", replace(GOOD, longest=1500), GOOD, {"stalls"}),
    ]:
        found = worse(here, there)
        report.check(f"{name}: {', '.join(expected) or 'no finding'}", found == expected, found)


def check_excuses(report: Report) -> None:
    for name, condition, first, this, etcd, previous, expected in [
        ("each of the two others is a measure", "none", PACED, [SLOW, GOOD], [SLOW, GOOD], [GOOD, GOOD], ["client 1 slow (previous)"]),
        ("a greedy client is held to a fair share", "none", GREEDY, [SLOW, GOOD], [GOOD, GOOD], [SLOW, GOOD], ["client 1 slow (etcd)"]),
        ("a greedy client is not held to a starved neighbour's share", "none", GREEDY, [SLOW, GOOD], [GOOD, SLOW], [GOOD, FAILING], []),
        ("a greedy client's errors count", "none", GREEDY, [FAILING, GOOD], [GOOD, SLOW], [FAILING, GOOD], ["client 1 errors (etcd)"]),
        ("a paced client is never excused", "none", PACED, [SLOW, GOOD], [GOOD, SLOW], [SLOW, GOOD], ["client 1 slow (etcd)"]),
        ("slow reads are timed beside the previous release", "slow-reads", PACED, [SLOW, GOOD], [GOOD, GOOD], [GOOD, GOOD], ["client 1 slow (previous)"]),
        ("slow reads excuse no error", "slow-reads", PACED, [FAILING, GOOD], [GOOD, GOOD], [FAILING, GOOD], ["client 1 errors (etcd)"]),
    ]:
        case = Case(0, Condition(condition), length=5000, sync=0, clients=[first, PACED])
        found = [str(finding) for finding in findings(case, {"this": this, "etcd": etcd, "previous": previous})]
        report.check(name, found == expected, found)


def check_replays(report: Report) -> None:
    slow, failing = Finding(0, "slow", "etcd"), Finding(0, "errors", "etcd")
    report.check("a finding may repeat in another way", repeated({slow}, {failing}) == {slow, failing})
    report.check("another client or program is no repeat", not repeated({slow}, {Finding(1, "slow", "etcd"), Finding(0, "slow", "previous")}))


def check_draws(report: Report) -> None:
    cases = [draw(seed) for seed in range(1, 201)]
    report.check("a seed always gives the same case", [str(draw(case.seed)) for case in cases] == list(map(str, cases)))
    drawn = {case.condition.name for case in cases} | {name for case in cases for client in case.clients for name in (client.library, client.route)}
    missing = {*CONDITIONS, *LIBRARIES, "member", "all", "service"} - drawn
    report.check("200 seeds have each condition, library and route", not missing, missing)


def check(report: Report, _options: argparse.Namespace, _work: Path) -> None:
    for test in (check_ways, check_excuses, check_replays, check_draws):
        report.test(test)
