"""A job queue with its runners, on the PyPI client `aetcd` for asyncio: `aio.py ENDPOINT...`.

This client connects to a single server, and a watch ends with its stream. So the program itself must switch to the next
server after a failure, and start the watch again at the next revision.
"""

import asyncio
import contextlib
import sys
import traceback

import aetcd
from checks import check, fail, have_leader_killed

TTL_SECS = 5
CALL_TIMEOUT_SECS = 2
# How long a failing call is repeated. That is far longer than an election, and than a new leader keeps an expired
# lease.
PATIENCE_SECS = 30
PAUSE_SECS = 0.1
COUNT_EVERY_SECS = 0.02
COUNTS_AFTER_MIN = 50
UNREACHABLE = (
    aetcd.exceptions.ConnectionFailedError,
    aetcd.exceptions.ConnectionTimeoutError,
    aetcd.exceptions.InternalError,
    aetcd.exceptions.WatchTimeoutError,
)
# gRPC codes for which the client has no exception type.
UNREACHABLE_CODES = ("UNKNOWN", "CANCELLED", "UNAVAILABLE")

PREFIX = b"queue/"
LIMIT, DONE = PREFIX + b"limit", PREFIX + b"done"
KEPT, FORSAKEN = PREFIX + b"runners/1", PREFIX + b"runners/2"
LOCK = b"locks/reorder"


def unreachable(error):
    cause = error.__cause__ or error
    return isinstance(error, UNREACHABLE) or isinstance(cause, aetcd.rpc.AioRpcError) and cause.code().name in UNREACHABLE_CODES


class Connection:
    """A client for one task. After a failure it is replaced by a client of the next endpoint."""

    def __init__(self, endpoints):
        self.endpoints, self.place = endpoints, 0
        self.client = self.connect()

    def connect(self):
        host, port = self.endpoints[self.place % len(self.endpoints)].removeprefix("http://").split(":")
        return aetcd.Client(host=host, port=int(port), timeout=CALL_TIMEOUT_SECS)

    async def next(self):
        # After a failed watch, closing the client fails too.
        with contextlib.suppress(RuntimeError):
            await self.client.close()
        self.place += 1
        self.client = self.connect()

    async def call(self, function):
        """Calls `function` with the client, and again with another client while no server responds. So `function` must
        be idempotent."""
        deadline = asyncio.get_running_loop().time() + PATIENCE_SECS
        while True:
            try:
                return await function(self.client)
            except aetcd.exceptions.ClientError as error:
                if not unreachable(error) or asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(PAUSE_SECS)
                await self.next()


class Jobs:
    """Increments the counter of finished jobs. If the outcome of an increment is unknown, it reads the counter before
    the next one."""

    def __init__(self, endpoints):
        self.connection, self.count, self.acknowledged, self.go_on = Connection(endpoints), 0, {}, True

    async def run(self):
        while self.go_on:
            await self.step(str(self.count).encode(), str(self.count + 1).encode())
            await asyncio.sleep(COUNT_EVERY_SECS)

    async def step(self, old, new):
        client = self.connection.client
        tx = client.transactions
        compare = tx.value(DONE) == old if self.count else tx.version(DONE) == 0
        try:
            done, responses = await client.transaction([compare], [tx.put(DONE, new)], [])
        except aetcd.exceptions.ClientError as error:
            if not unreachable(error):
                raise
            await self.connection.next()
            found = await self.connection.call(lambda client: client.get(DONE))
            if (found.value if found else b"0") not in (old, new):
                raise AssertionError(f"{found} after {old}") from error
            self.count = int(found.value) if found else 0
            return
        if not done:
            raise AssertionError(f"{old} is not the last value")
        self.count = int(new)
        self.acknowledged[self.count] = responses[0].response_put.header.revision


class Renewals:
    def __init__(self, endpoints, leases):
        self.connection, self.leases, self.lost = Connection(endpoints), leases, []

    async def run(self):
        while True:
            for lease in self.leases:
                response = await self.connection.call(lambda client, lease=lease: client.refresh_lease(lease))
                if response.TTL != TTL_SECS:
                    self.lost.append(lease)
            await asyncio.sleep(TTL_SECS / 5)


class Watcher:
    """Records each event as (revision, key, value). The value of a deleted key is None."""

    def __init__(self, endpoints, revision):
        self.connection, self.next_revision, self.seen = Connection(endpoints), revision, []

    async def run(self):
        while True:
            try:
                async for event in await self.connection.client.watch_prefix(PREFIX, start_revision=self.next_revision):
                    value = event.kv.value if event.kind == aetcd.rtypes.EventKind.PUT.value else None
                    self.seen.append((event.kv.mod_revision, event.kv.key, value))
                    self.next_revision = event.kv.mod_revision + 1
            except (aetcd.exceptions.ClientError, aetcd.rpc.AioRpcError) as error:
                if not unreachable(error):
                    raise
            await asyncio.sleep(PAUSE_SECS)
            await self.connection.next()

    def of(self, key):
        return [value for _, seen, value in self.seen if seen == key]


def start(worker):
    """Starts a task for a worker. An exception in it is a failed check."""

    async def run():
        try:
            await worker.run()
        except Exception:
            fail(f"{type(worker).__name__} ended early", traceback.format_exc()[-1500:])

    return asyncio.create_task(run())


async def wait_until(name, condition):
    deadline = asyncio.get_running_loop().time() + PATIENCE_SECS
    while not condition() and asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(0.05)
    check(name, condition(), True)


def had_by_another(client, timeout=1):
    """Returns true if the lock cannot be acquired within `timeout`."""

    async def attempt():
        return not await client.lock(LOCK, ttl=TTL_SECS).acquire(timeout=timeout)

    return attempt()


def origin(row):
    """Returns fields that only change if the key is deleted and created again."""
    return row and (row.value, row.create_revision, row.lease)


async def main(endpoints):
    connection, rival = Connection(endpoints), Connection(endpoints)
    call = connection.call

    first = (await call(lambda client: client.put(LIMIT, b"10"))).header.revision
    watcher = Watcher(endpoints, first)
    tasks = [start(watcher)]
    check("a limit can be replaced with its current value", await call(lambda client: client.replace(LIMIT, b"10", b"20")), True)
    check("a limit cannot be replaced with an older value", await call(lambda client: client.replace(LIMIT, b"10", b"30")), False)
    await wait_until("the watch sees both values", lambda: watcher.of(LIMIT) == [b"10", b"20"])

    kept, forsaken = [await call(lambda client: client.lease(TTL_SECS)) for _ in range(2)]
    await call(lambda client: client.put(KEPT, b"idle", lease=kept.id))
    await call(lambda client: client.put(FORSAKEN, b"idle", lease=forsaken.id))
    registered = await call(lambda client: client.get(KEPT))
    check("a runner is registered under its lease", registered.lease, kept.id)

    lock = connection.client.lock(LOCK, ttl=TTL_SECS)
    check("the lock is acquired", await lock.acquire(timeout=5), True)
    held = await call(lambda client: client.get(LOCK))
    check("another client cannot acquire the lock", await rival.call(had_by_another), True)

    renewals, jobs = Renewals(endpoints, [kept.id, lock.lease.id]), Jobs(endpoints)
    counting = start(jobs)
    tasks.append(start(renewals))
    await wait_until("jobs are finished", lambda: jobs.count >= 20)

    await asyncio.to_thread(have_leader_killed)
    counted = jobs.count
    await wait_until("jobs are finished after the leader's death", lambda: jobs.count >= counted + COUNTS_AFTER_MIN)
    await wait_until("the runner without renewals is removed", lambda: watcher.of(FORSAKEN) == [b"idle", None])
    check("another client still cannot acquire the lock", await rival.call(had_by_another), True)

    jobs.go_on = False
    await counting
    counter = await call(lambda client: client.get(DONE))
    check("each job is counted once", (int(counter.value), counter.version), (jobs.count, jobs.count))
    await wait_until("the watch has seen the last increment", lambda: len(watcher.of(DONE)) >= jobs.count)
    check("the watch has seen all increments in order", watcher.of(DONE), [str(number).encode() for number in range(1, jobs.count + 1)])
    told = {int(value): revision for revision, key, value in watcher.seen if key == DONE}
    check("the watch has the acknowledged revisions", jobs.acknowledged.items() - told.items(), set())
    revisions = [revision for revision, _, _ in watcher.seen]
    check("the watch has each event once, in the order of revisions", revisions, sorted(set(revisions)))
    check("the watch has seen the other events", (watcher.of(LIMIT), watcher.of(KEPT)), ([b"10", b"20"], [b"idle"]))

    check("no lease expired despite its renewals", renewals.lost, [])
    check("the runner with renewals is still registered", origin(await call(lambda client: client.get(KEPT))), origin(registered))
    remaining = (await call(lambda client: client.get_lease_info(kept.id))).TTL
    check("its lease has time to live", 0 < remaining <= TTL_SECS, True)
    check("the lock still has its holder", origin(await call(lambda client: client.get(LOCK))), origin(held))

    tx = connection.client.transactions
    released, _ = await call(lambda client: client.transaction([tx.value(LOCK) == lock.uuid], [tx.delete(LOCK)], []))
    check("the lock is released", released, True)
    check("another client acquires the lock", await rival.call(lambda client: had_by_another(client, timeout=5)), False)
    for task in tasks:
        task.cancel()
    await call(lambda client: client.revoke_lease(kept.id))
    check("a runner that revokes its lease is removed at once", await call(lambda client: client.get(KEPT)), None)
    print("end", flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
