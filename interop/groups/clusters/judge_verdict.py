"""Decides whether a client of the group `judge` is worse off on this build than on etcd or on the previous release.

A client repeats a failed call until it succeeds, and the call's time includes that. So failing at once is no quicker
than waiting. A client is worse off here than on another program in any of these ways:

- errors: calls fail here and none there. If some fail there too: more than twice as many, plus a tenth of all calls.
- lost: a watch or the wait for a lock ends or misses a value here, and not there.
- spins: its library sends more than twice as many requests for each attempt of the program, plus 200.
- slow: both its median time and its mean without the slowest tenth are more than twice as long, plus 1 ms, plus 250 ms
  divided by the number of times. The last part keeps one hiccup of the machine from deciding among a few calls. Either
  figure alone jumps if some calls wait for an outage and the others do not.
- stalls: its longest time is more than twice as long, plus 1 s, which is the range of an election's random timeout.

The machine's noise changes times, so the last two ways count only if they repeat. The others count at once.

The only exemptions are the differences from etcd that docs/compat.md lists: see `EXEMPTIONS`.
"""

from dataclasses import dataclass, replace

from groups.clusters.judge_cases import OUTAGES, Case, Client, Condition

THIS, OTHERS = "this", ("etcd", "previous")
FACTOR = 2
USUAL_ALLOWANCE_MS, HICCUP_MS, LONGEST_ALLOWANCE_MS = 1, 250, 1000
REQUESTS_ALLOWANCE = 200
WAYS_OF_TIME = {"slow", "stalls"}
# How often etcd's Go client asks an unavailable member by itself (`maxBackoff` in its watch.go), and etcd's longest election timeout.
ETCD_BACKOFF_MS, ETCD_ELECTION_MS = 100, 2000
# The row of docs/compat.md for each exemption.
EXEMPTIONS = {
    "repeats": "A member is partitioned or far behind",
    "renewal": "The leader renews a lease",
    "cold reads": "A member has started, and its disk reads are slow",
    "fair share": "One client saturates a member",
}


@dataclass(frozen=True)
class Figures:
    """What one client has experienced on one program."""

    calls: int = 0
    # The calls whose first attempt has failed, and the first such error.
    failed: int = 0
    error: str = ""
    # Why a watch or a wait is lost, or nothing.
    lost: str = ""
    # What the program has asked of its library, and the requests and connections that the library has made of it.
    attempts: int = 0
    requests: int = 0
    # The number of times, in milliseconds: of calls, of whole bursts, or from a write to its event.
    timed: int = 0
    median: float = 0
    mean: float = 0
    longest: float = 0

    def __str__(self) -> str:
        parts = [f"{self.timed} times: median {self.median:.1f}, mean {self.mean:.1f}, longest {self.longest:.0f} ms", f"{self.requests} requests"]
        if self.calls:
            parts.append(f"{self.failed} of {self.calls} calls failed" + f" ({self.error[:160]})" * bool(self.error))
        return "; ".join(parts + [f"LOST: {self.lost[:200]}"] * bool(self.lost))


@dataclass(frozen=True, order=True)
class Finding:
    client: int
    way: str
    other: str

    def __str__(self) -> str:
        return f"client {self.client + 1} {self.way} ({self.other})"


def worse(here: Figures, there: Figures, repeats: float = 0) -> set[str]:
    """The ways in which a client is worse off `here`."""
    # A client that has lost its watch there has no times for the later events, which an outage delays most.
    are_timed = not there.lost and there.timed > 0
    more_attempts = max(1, here.attempts / there.attempts) if there.attempts else 1
    allowance = USUAL_ALLOWANCE_MS + HICCUP_MS / max(1, here.timed)
    ways = {
        "errors": here.failed > (FACTOR * there.failed + here.calls / 10 if there.failed else 0),
        "lost": here.lost and not there.lost,
        "spins": here.requests > FACTOR * there.requests * more_attempts + REQUESTS_ALLOWANCE + repeats,
        "slow": are_timed and here.median > FACTOR * there.median + allowance and here.mean > FACTOR * there.mean + allowance,
        "stalls": are_timed and here.longest > FACTOR * there.longest + LONGEST_ALLOWANCE_MS,
    }
    return {way for way, holds in ways.items() if holds}


def repeats_allowed(client: Client, condition: Condition) -> float:
    """The requests that the Go client may add while it reaches no member with a leader.

    Calls that pile up get no more than one call does, because their requests would grow without a bound.
    """
    if client.library != "go" or condition.name not in OUTAGES:
        return 0
    is_stranded = condition.name == "cut" and client.member == condition.member and client.route != "all"
    span = condition.lasts if is_stranded or condition.name in ("others-pause", "all-cut") else min(condition.lasts, ETCD_ELECTION_MS)
    return (client.count if client.pace == "burst" else client.connections) * span / ETCD_BACKOFF_MS


def with_round_trip(figures: Figures, condition: Condition) -> Figures:
    trip = 2 * condition.delay
    return replace(figures, median=figures.median + trip, mean=figures.mean + trip, longest=figures.longest + trip)


def reads_slowly(client: Client, condition: Condition) -> bool:
    """Whether the client uses a member with slow disk reads, or waits for it."""
    return condition.name == "slow-reads" and (client.member == condition.member or client.route == "all" or client.verb == "compare")


def findings(case: Case, figures: dict[str, list[Figures]]) -> set[Finding]:
    """Judges one play of a case. `figures` has those of each client, for each program."""
    found, condition = set(), case.condition
    for other in OTHERS:
        pairs = list(zip(figures[THIS], figures[other], strict=True))
        starved_there = {n for n, (here, there) in enumerate(pairs) if worse(there, here) & {"errors", "lost", "slow"}}
        for n, (here, there) in enumerate(pairs):
            client = case.clients[n]
            pays_quorum = (other, condition.name, client.verb) == ("etcd", "distance", "renew")
            ways = worse(here, with_round_trip(there, condition) if pays_quorum else there, repeats_allowed(client, condition))
            # A share that etcd has taken from a starving neighbour is no measure. A paced client asks for a fixed amount, and must get it.
            if other == "etcd" and (reads_slowly(client, condition) or client.is_greedy and starved_there - {n}):
                ways -= WAYS_OF_TIME
            found |= {Finding(n, way, other) for way in ways}
    return found


def standing(plays: list[set[Finding]]) -> set[Finding]:
    """The findings that count after these plays: a time if each play names the same client and program, and all others."""
    timed = [{(each.client, each.other) for each in found if each.way in WAYS_OF_TIME} for found in plays]
    return {each for found in plays for each in found if each.way not in WAYS_OF_TIME or all((each.client, each.other) in named for named in timed)}
