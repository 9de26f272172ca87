"""Draws a case of the group `judge` from a seed, and says it in words. judge/ plays it. All times are in milliseconds.

The first client is of a kind that the condition is likely to hurt, and the second often competes with the first. Sizes
and rates are drawn on a logarithmic scale, so most cases are light. Any change here gives the seeds other cases.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace

MEMBERS = ("the leader", "follower 1", "follower 2")
# The conditions that begin and end during the play.
OUTAGES = ("pause", "others-pause", "cut", "all-cut")
# The weight of each library, and its verbs. Go's has all of them.
LIBRARIES = {
    "go": (12, None),
    "etcd3": (2, {"put", "get", "list", "lock", "renew", "watch"}),
    "aetcd": (2, {"put", "get", "list", "lock", "renew", "watch"}),
    "etcd3gw": (2, {"put", "get", "list", "lock", "renew", "watch"}),
    "node": (2, {"put", "get", "list", "lock", "watch"}),
    "java": (1, {"put", "get", "list", "lock", "renew", "watch"}),
}
TAKE_SEVERAL_ENDPOINTS = ("go", "node", "java")
LOG_IN_WITHOUT_TLS = ("go", "aetcd", "node", "java")


@dataclass(frozen=True)
class Condition:
    name: str
    member: int = 0
    delay: float = 0
    start: float = 0
    lasts: float = 0

    def __str__(self) -> str:
        member, span = MEMBERS[self.member], f"for {self.lasts / 1000:.1f} s after {self.start / 1000:.1f} s"
        return {
            "none": "no trouble",
            "distance": f"the members are {self.delay:.0f} ms apart",
            "slow-syncs": f"the syncs of {member} take {self.delay:.0f} ms",
            "slow-reads": f"{member} has restarted, and its disk reads take {self.delay:.0f} ms",
            "throttle": f"{member} is stopped for {self.delay:.0f} ms of each 100, as under a CPU limit",
            "pause": f"{member} pauses {span}",
            "others-pause": f"all but {member} pause {span}",
            "cut": f"{member} is cut off {span}",
            "all-cut": f"all members are cut off from each other {span}",
        }[self.name]


@dataclass(frozen=True)
class Client:
    # loop: each connection calls once a period, or without a pause if that is 0. rate: a call begins each period.
    # burst: `count` calls at once each period. watch: `count` watches of a key that is written each period, and at the end.
    # standby: one call that waits for a lock until the end.
    pace: str
    verb: str
    period: float = 0
    connections: int = 1
    # For the verbs `batch` and `page`, the keys of one call.
    count: int = 1
    # The bytes of a value.
    size: int = 0
    # The rows that are stored beforehand for this client to read.
    rows: int = 0
    # For the verb `compare`: how many revisions it lets the slow member fall behind.
    behind: int = 0
    timeout: float = 30_000
    library: str = "go"
    # member: it knows only `member`. all: it knows all members. service: it knows a Service, which tries `member` first.
    route: str = "member"
    member: int = 0

    @property
    def is_greedy(self) -> bool:
        """Whether the client takes all the capacity that it can get."""
        return self.pace == "burst" or self.pace == "loop" and self.period == 0

    @property
    def is_heavy(self) -> bool:
        """Whether the client keeps the machine busy."""
        return self.verb == "batch" or self.count >= 500 or self.rows * self.size > 3e6 and self.verb != "compare" or self.pace == "rate" and self.period < 5

    def __str__(self) -> str:
        rows, member = f"{self.rows} rows of {self.size} B", MEMBERS[self.member]
        what = {
            "put": f"a put of {self.size} B",
            "batch": f"a Txn with {self.count} puts of {self.size} B",
            "get": "a get",
            "list": f"a list of {rows}",
            "keys": f"a list of the keys of {rows}",
            "stream": f"a RangeStream of {rows}",
            "page": f"a page of {self.count} of {rows}",
            "compare": f"a Txn that reads a cold row, while the slow member is at most {self.behind} behind",
            "renew": "the renewal of a lease",
            "lock": "a free lock",
            "mutex": "a shared mutex",
            "login": "a login",
            "compact": "a compaction",
            "campaign": "an election",
            "lock-service": "a lock of the Lock service",
            "watch": "watches",
            "watch-leader": "watches that require a leader",
        }[self.verb]
        often, limit = f"every {self.period:.0f} ms", f"timeout {self.timeout / 1000:.0f} s"
        how = {
            "loop": f"in sequence, {often if self.period else 'without a pause'}, {what}; {limit}",
            "rate": f"{often}, without waiting for the last, {what}; {limit}",
            "burst": f"{often}, {self.count} times at once, {what}; {limit}",
            "watch": f"{self.count} {what}, with prev_kv, of {self.size} B that change {often if self.period else 'only at the end'}",
            "standby": f"waits until the end for {what}",
        }[self.pace]
        where = {"member": member, "all": "all members", "service": f"a Service that begins with {member}"}[self.route]
        return f"{self.library} with {self.connections} connection{'s' * (self.connections > 1)} to {where}: {how}"


@dataclass
class Case:
    seed: int
    condition: Condition
    length: float
    # The time of a sync on all members.
    sync: float
    members: int = 3
    flags: list[str] = field(default_factory=list)
    has_login: bool = False
    # Whether other keys are written and the history is compacted, after the watches have begun and before the play.
    is_compacted: bool = False
    clients: list[Client] = field(default_factory=list)

    def __str__(self) -> str:
        cluster = [f"{self.members} member{'s' * (self.members > 1)} for {self.length / 1000:.0f} s", f"syncs of {self.sync:.0f} ms", *self.flags]
        cluster += ["with authentication"] * self.has_login + ["just compacted"] * self.is_compacted
        return "\n".join([f"{', '.join(cluster)}: {self.condition}", *(f"client {n}: {client}" for n, client in enumerate(self.clients, 1))])


class Rng(random.Random):
    def scale(self, low: float, high: float) -> int:
        return round(math.exp(self.uniform(math.log(low), math.log(high))))

    def weighted(self, weights: dict[str, int]) -> str:
        return self.choices(list(weights), list(weights.values()))[0]


def sequential(rng: Rng, _: Case) -> Client:
    verb = rng.weighted({"put": 5, "get": 2, "renew": 2, "lock": 1})
    return Client("loop", verb, rng.scale(20, 300), size=rng.scale(10, 10_000))


def steady(rng: Rng, case: Case) -> Client:
    # In an outage the calls pile up, and each of them is repeated.
    period = rng.scale(50, 200) if case.condition.name in OUTAGES else rng.scale(2, 20) if case.condition.name == "none" else rng.scale(20, 60)
    return Client("rate", rng.weighted({"put": 4, "get": 1}), period, rng.randint(1, 5), size=rng.scale(10, 2000))


def bursts(rng: Rng, case: Case) -> Client:
    verb, count = rng.weighted({"lock": 3, "put": 2, "get": 1}), rng.scale(10, 100) if case.condition.name in OUTAGES else rng.scale(100, 2000)
    return Client("burst", verb, max(1500, 6 * count), rng.scale(1, 20), count, rng.scale(10, 3000))


def locks(rng: Rng, _: Case) -> Client:
    return Client("loop", "mutex", rng.scale(100, 600), rng.randint(2, 6))


def stored(rng: Rng, case: Case, low: float, high: float) -> int:
    """Draws the bytes that a client lists. Even a slow disk can read them within a client's timeout."""
    most = 4096 * 1000 / case.condition.delay if case.condition.name == "slow-reads" else high
    return min(rng.scale(low, high), int(most))


def lists(rng: Rng, case: Case) -> Client:
    size, total = rng.scale(300, 10_000), stored(rng, case, 20e3, 1e6)
    return Client("loop", rng.weighted({"list": 3, "stream": 3, "keys": 1}), rng.scale(200, 800), size=size, rows=1 + total // size)


def large_lists(rng: Rng, case: Case) -> Client:
    size, total = rng.scale(2000, 30_000), stored(rng, case, 3e6, 25e6)
    return Client("loop", rng.weighted({"list": 3, "stream": 1}), rng.scale(1500, 3000), size=size, rows=1 + total // size)


def pages(rng: Rng, case: Case) -> Client:
    size = rng.scale(30, 200)
    rows = stored(rng, case, 5000 * size, 20_000 * size) // size
    # Only a throttled member can be saturated without saturating the machine.
    if case.condition.name == "throttle":
        return Client("loop", "page", 0, rng.randint(16, 64), rng.scale(500, 2000), size, rows)
    connections = rng.scale(2, 48)
    return Client("loop", "page", connections * rng.scale(40, 200), connections, rng.scale(100, 1500), size, rows)


def watchers(rng: Rng, _: Case) -> Client:
    count, size = rng.choice([1, rng.scale(2, 60)]), rng.scale(10, 30_000)
    period = rng.choice([0, max(rng.scale(80, 600), count * size // 1000)])
    return Client("watch", rng.weighted({"watch": 5, "watch-leader": 1}), period, rng.scale(1, min(count, 8)), count, size)


def standby(rng: Rng, _: Case) -> Client:
    return Client("standby", rng.choice(["campaign", "mutex", "lock-service"]))


def renewals(rng: Rng, _: Case) -> Client:
    return Client("loop", "renew", rng.scale(200, 1500))


def logins(rng: Rng, case: Case) -> Client:
    if not case.has_login:
        case.has_login = True
        case.flags.append(f"--bcrypt-cost={rng.randint(4, 7)}")
    return Client("burst", "login", 5000, rng.randint(1, 8), rng.scale(5, 150))


def compactions(rng: Rng, _: Case) -> Client:
    return Client("loop", "compact", rng.scale(1000, 3000))


def batches(rng: Rng, _: Case) -> Client:
    return Client("rate", "batch", rng.scale(14, 70), 1, rng.randint(40, 128), rng.scale(100, 500))


def comparisons(rng: Rng, case: Case) -> Client:
    read = case.condition.delay
    return Client("loop", "compare", 0.7 * read, size=3700, rows=min(3000, int(2 * case.length / read)), behind=round(rng.scale(250, 1200) / read))


Kind = Callable[[Rng, Case], Client]
ANY: list[Kind] = [sequential, sequential, steady, bursts, locks, lists, pages, watchers, watchers, standby, renewals, logins, compactions]
WAITING: list[Kind] = [watchers, watchers, watchers, standby, standby, renewals, sequential, lists, locks]
# The weight of each condition, and the kinds from which its first client is drawn.
CONDITIONS: dict[str, tuple[int, list[Kind]]] = {
    "none": (16, [steady, steady, steady, batches, lists, bursts, large_lists, logins, watchers]),
    "distance": (12, [bursts, bursts, bursts, locks, steady, renewals]),
    "slow-syncs": (8, [steady, bursts, batches, locks]),
    "slow-reads": (8, [comparisons, comparisons, lists, lists, pages]),
    "throttle": (8, [pages, pages, pages, logins, bursts]),
    "pause": (12, WAITING),
    "cut": (18, WAITING),
    "others-pause": (8, WAITING),
    "all-cut": (4, WAITING),
}
# The kinds that compete with a kind.
RIVALS: dict[Kind, list[Kind]] = {
    steady: [sequential],
    bursts: [sequential, locks, watchers],
    pages: [large_lists, large_lists, sequential],
    large_lists: [sequential, pages, watchers],
    batches: [compactions],
    comparisons: [steady, steady, sequential],
    logins: [sequential],
}


def draw_condition(rng: Rng) -> Condition:
    name, member = rng.weighted({name: weight for name, (weight, _) in CONDITIONS.items()}), rng.randrange(3)
    if name in OUTAGES:
        spans = [rng.scale(500, 7000), rng.scale(7000, 12_000), rng.scale(7000, 20_000)]
        return Condition(name, member, start=rng.scale(1500, 7000), lasts=rng.choice(spans))
    low, high = {"none": (1, 1), "distance": (15, 150), "slow-syncs": (10, 200), "slow-reads": (12, 40), "throttle": (70, 88)}[name]
    return Condition(name, member, rng.scale(low, high))


def place(rng: Rng, case: Case, client: Client, member: int) -> Client:
    """Gives the client a library that can do its work without being the bottleneck, a way to the cluster, and a timeout."""
    is_light = client.rows * client.size < 1e6 and client.count <= 200 and (client.pace != "rate" or client.period >= 20)
    able = {name: weight for name, (weight, verbs) in LIBRARIES.items() if verbs is None or is_light and client.verb in verbs}
    library = rng.weighted({name: weight for name, weight in able.items() if not case.has_login or name in LOG_IN_WITHOUT_TLS})
    if library != "go":
        client = replace(client, connections=1, count=min(client.count, 20 if client.pace == "burst" else 4), period=client.period and max(client.period, 50))
    route = rng.weighted({"member": 6, "service": 2, "all": 2 * (library in TAKE_SEVERAL_ENDPOINTS)})
    timeout = rng.choice([2000, 5000, 10_000, 30_000])
    if client.verb == "batch" or case.condition.name == "throttle" and client.rows:
        # With a shorter timeout these calls and their repeats would overwhelm etcd, which then is no measure.
        timeout = max(timeout, 10_000)
    return replace(client, library=library, route=route, member=member, timeout=timeout)


def draw(seed: int) -> Case:
    rng = Rng(seed)
    condition = draw_condition(rng)
    kinds = [rng.choice(CONDITIONS[condition.name][1])]
    others = WAITING + ANY if condition.name in OUTAGES else ANY
    kinds.append(rng.choice(RIVALS[kinds[0]] if kinds[0] in RIVALS and rng.random() < 0.8 else others))
    kinds += [rng.choice(others)] * (rng.random() < 0.5)

    length = condition.start + condition.lasts + 3000 if condition.name in OUTAGES else rng.randint(4000, 7000)
    # A backlog needs time to grow beyond a timeout or a quota.
    if kinds[0] in (comparisons, batches):
        length = rng.randint(12_000, 18_000) - 3000 * (kinds[0] is comparisons)
    case = Case(seed, condition, length, sync=rng.choice([0, 0, 0, 2, rng.scale(3, 15)]), is_compacted=rng.random() < 0.5)
    # Three members would need too much CPU time for the heaviest kinds.
    if batches in kinds or condition.name in ("none", "throttle") and (pages in kinds or rng.random() < 0.2):
        case.members, case.condition = 1, replace(condition, member=0)

    clients = [kind(rng, case) for kind in kinds]
    if kinds[:2] == [batches, compactions]:
        written = clients[0].count * (clients[0].size + 100) * clients[1].period / clients[0].period
        case.flags.append(f"--quota-backend-bytes={int(4e6 + rng.uniform(3, 6) * written)}")
    for kind, client in zip(kinds, clients, strict=True):
        member = case.condition.member if rng.random() < 0.7 else rng.randrange(case.members)
        case.clients.append(place(rng, case, client, (case.condition.member + 1) % 3 if kind is comparisons else member))
    return case
