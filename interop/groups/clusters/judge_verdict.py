"""Decides whether a client of the group `judge` is worse off on this build than on etcd or on the previous release.

A client repeats a failed call until it succeeds, and the call's time includes that. So failing at once is no quicker
than waiting. A client is worse off here than on another program in any of these ways:

- errors: calls fail here and none there. If some fail there too: more than twice as many, plus a tenth of all calls.
- lost: a watch or the wait for a lock ends or misses a value here, and not there.
- spins: its library sends more than twice as many requests for each attempt of the program, plus 200. A call that waits
  for the end of an outage may also be repeated after a pause, which makes ten requests a second.
- slow: both its median time and its mean without the slowest tenth are more than twice as long, plus 1 ms, plus 250 ms
  divided by the number of times. The last part keeps one hiccup of the machine from deciding among a few calls. Either
  figure alone jumps if some calls wait for an outage and the others do not.
- stalls: its longest time is more than twice as long, plus 1 s, which is the range of an election's random timeout.

Times are not compared in four cases. Errors, losses and spinning always are.

- The client has lost its watch on either program, so the times are not those of the same events.
- Disk reads are slow, and the other program is etcd. It maps its whole database into memory at its start, and then reads
  nothing. The previous release is the measure there.
- The client renews a lease at a distance, and the other program is etcd. Its leader renews without asking a quorum, so
  a leader that is cut off still confirms renewals. Quorate pays a round trip for that on purpose (docs/compat.md).
- The client takes all that it can get (bursts, or calls without a pause), and the other program gave it more at a
  neighbour's cost: a second client has errors, a loss or is slow there, by the same rules, compared with here. A
  share of a saturated member that was taken from a starving client is no measure. A paced client is never excused:
  it asks for a fixed amount, and must get it whatever the others gain.
"""

from dataclasses import dataclass

from groups.clusters.judge_cases import Case

THIS, OTHERS = "this", ("etcd", "previous")
FACTOR = 2
USUAL_ALLOWANCE_MS, HICCUP_MS, LONGEST_ALLOWANCE_MS = 1, 250, 1000
REQUESTS_ALLOWANCE, RETRY_PAUSE_MS = 200, 100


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


def worse(here: Figures, there: Figures, paused_retries: float = 0) -> set[str]:
    """The ways in which a client is worse off `here`."""
    are_timed = not here.lost and not there.lost and there.timed > 0
    more_attempts = max(1, here.attempts / there.attempts) if there.attempts else 1
    allowance = USUAL_ALLOWANCE_MS + HICCUP_MS / max(1, here.timed)
    ways = {
        "errors": here.failed > (FACTOR * there.failed + here.calls / 10 if there.failed else 0),
        "lost": here.lost and not there.lost,
        "spins": here.requests > FACTOR * there.requests * more_attempts + REQUESTS_ALLOWANCE + paused_retries,
        "slow": are_timed and here.median > FACTOR * there.median + allowance and here.mean > FACTOR * there.mean + allowance,
        "stalls": are_timed and here.longest > FACTOR * there.longest + LONGEST_ALLOWANCE_MS,
    }
    return {way for way, holds in ways.items() if holds}


def findings(case: Case, figures: dict[str, list[Figures]]) -> set[Finding]:
    """Judges one play of a case. `figures` has those of each client, for each program."""
    found = set()
    for other in OTHERS:
        pairs = list(zip(figures[THIS], figures[other], strict=True))
        starved_there = {n for n, (here, there) in enumerate(pairs) if worse(there, here) & {"errors", "lost", "slow"}}
        for n, (here, there) in enumerate(pairs):
            client, condition = case.clients[n], case.condition
            waiting_calls = client.count if client.pace == "burst" else client.connections
            ways = worse(here, there, waiting_calls * condition.lasts / RETRY_PAUSE_MS)
            does_less = other == "etcd" and (condition.name == "slow-reads" or (condition.name, client.verb) == ("distance", "renew"))
            if does_less or client.is_greedy and starved_there - {n}:
                ways -= {"slow", "stalls"}
            found |= {Finding(n, way, other) for way in ways}
    return found


def repeated(earlier: set[Finding], now: set[Finding]) -> set[Finding]:
    """The findings of both sets in which the same client is worse off than on the same program."""
    both = {(each.client, each.other) for each in earlier} & {(each.client, each.other) for each in now}
    return {each for each in earlier | now if (each.client, each.other) in both}
