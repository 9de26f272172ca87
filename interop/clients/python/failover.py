"""Instances of a service and their configuration, on the PyPI client `etcd3`: `failover.py ENDPOINT...`.

This client connects to a single server. So the program switches to the next server when a call fails (`Connection`),
renews leases in a thread (`Renewals`), and starts a watch again at the next revision when it ends (`Watcher`).
"""

import sys
import time

import etcd3
import grpc
from checks import check, have_leader_killed
from etcd3.events import PutEvent
from worker import PATIENCE_SECS, Worker, wait_until

TTL_SECS = 5
CALL_TIMEOUT_SECS = 2
COUNT_EVERY_SECS = 0.02
# Number of increments that must succeed after the leader's death.
COUNTS_AFTER_MIN = 50
UNREACHABLE = (
    etcd3.exceptions.ConnectionFailedError,
    etcd3.exceptions.ConnectionTimeoutError,
    etcd3.exceptions.WatchTimedOut,
)

PREFIX = "shop/"
CONFIG, COUNTER = PREFIX + "config", PREFIX + "orders"
KEPT, FORSAKEN = PREFIX + "instances/web-1", PREFIX + "instances/web-2"


def unreachable(error):
    """True if the call may succeed on another server. If etcd 3.4 finds no leader in time, it returns the code UNKNOWN,
    for which the client has no exception type."""
    unknown = isinstance(error, grpc.RpcError) and error.code() == grpc.StatusCode.UNKNOWN
    return isinstance(error, UNREACHABLE) or unknown


class Connection:
    """A client. After a failure it is replaced by a client of the next endpoint."""

    def __init__(self, endpoints):
        self.endpoints, self.place = endpoints, 0
        self.connect()

    def connect(self):
        host, port = self.endpoints[self.place % len(self.endpoints)].removeprefix("http://").split(":")
        self.client = etcd3.client(host=host, port=int(port), timeout=CALL_TIMEOUT_SECS)

    def next(self):
        self.client.close()
        self.place += 1
        self.connect()

    def call(self, function):
        """Calls `function` with the client, and again with another client while no server responds. So `function` must
        be idempotent."""
        deadline = time.monotonic() + PATIENCE_SECS
        while True:
            try:
                return function(self.client)
            except Exception as error:
                if not unreachable(error) or time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
                self.next()


class Renewals(Worker):
    def __init__(self, endpoints, leases):
        super().__init__(Connection(endpoints))
        self.leases, self.lost = leases, []

    def step(self):
        for lease in self.leases:
            responses = self.connection.call(lambda client, lease=lease: list(client.refresh_lease(lease)))
            if responses[0].TTL != TTL_SECS:
                self.lost.append(lease)
        time.sleep(TTL_SECS / 5)


class Orders(Worker):
    """Increments a counter. If the outcome of an increment is unknown, it reads the counter first, so that no order
    counts twice."""

    def __init__(self, endpoints):
        super().__init__(Connection(endpoints))
        self.count, self.acknowledged = 0, {}

    def step(self):
        tx = self.connection.client.transactions
        old, new = str(self.count), str(self.count + 1)
        compare = [tx.value(COUNTER) == old] if self.count else [tx.version(COUNTER) == 0]
        try:
            done, responses = self.connection.client.transaction(compare, [tx.put(COUNTER, new)], [])
        except Exception as error:
            if not unreachable(error):
                raise
            self.connection.next()
            value, _ = self.connection.call(lambda client: client.get(COUNTER))
            if (value or b"0") not in (old.encode(), new.encode()):
                raise AssertionError(f"{value} after {old}") from error
            self.count = int(value or 0)
        else:
            if not done:
                raise AssertionError(f"{old} is not the last value")
            self.count += 1
            self.acknowledged[self.count] = responses[0].response_put.header.revision
        time.sleep(COUNT_EVERY_SECS)


class Watcher(Worker):
    """Records each event as (revision, key, value). The value of a deleted key is None."""

    def __init__(self, endpoints, revision):
        super().__init__(Connection(endpoints))
        self.next_revision, self.seen = revision, []
        self.cancel = lambda: None

    def step(self):
        try:
            responses, self.cancel = self.connection.client.watch_prefix_response(PREFIX, start_revision=self.next_revision)
            for response in responses:
                for event in response.events:
                    value = event.value.decode() if isinstance(event, PutEvent) else None
                    self.seen.append((event.mod_revision, event.key.decode(), value))
                    self.next_revision = event.mod_revision + 1
        except Exception as error:
            if not unreachable(error):
                raise
            time.sleep(0.1)
            self.connection.next()

    def of(self, key):
        return [value for _, seen, value in self.seen if seen == key]

    def end(self):
        self.go_on = False
        self.cancel()
        self.join(PATIENCE_SECS)


def release(client, lock):
    lock.etcd_client = client
    return lock.release()


def main(endpoints):
    connection = Connection(endpoints)
    call = connection.call
    tx = connection.client.transactions

    # The configuration can only be replaced at its current revision.
    start = call(lambda client: client.put(CONFIG, "v1")).header.revision
    watcher = Watcher(endpoints, start)
    watcher.start()
    _, metadata = call(lambda client: client.get(CONFIG))
    replace = {"compare": [tx.mod(CONFIG) == metadata.mod_revision], "success": [tx.put(CONFIG, "v2")], "failure": [tx.get(CONFIG)]}
    check("the configuration can be replaced at its current revision", call(lambda client: client.transaction(**replace))[0], True)
    done, responses = call(lambda client: client.transaction(**replace))
    check("the configuration cannot be replaced at an older revision", (done, responses[0][0][0]), (False, b"v2"))

    # Two instances of a service. The lease of the second one is not renewed.
    kept, forsaken = (call(lambda client: client.lease(TTL_SECS)).id for _ in range(2))
    call(lambda client: client.put(KEPT, "10.0.0.1", lease=kept))
    call(lambda client: client.put(FORSAKEN, "10.0.0.2", lease=forsaken))
    _, registered = call(lambda client: client.get(KEPT))
    check("an instance is registered under its lease", registered.lease_id, kept)

    # One client holds the lock, and another one tries to acquire it.
    lock = connection.client.lock("migration", ttl=TTL_SECS)
    check("the lock is acquired", lock.acquire(timeout=5), True)
    _, held = call(lambda client: client.get(lock.key))
    rival = Connection(endpoints)
    check("another client cannot acquire the lock", rival.call(lambda client: client.lock("migration", ttl=TTL_SECS).acquire(timeout=1)), False)

    renewals = Renewals(endpoints, [kept, lock.lease.id])
    renewals.start()
    orders = Orders(endpoints)
    orders.start()
    wait_until("orders are counted", lambda: orders.count >= 20)

    have_leader_killed()
    counted = orders.count
    wait_until("orders are counted after the leader's death", lambda: orders.count >= counted + COUNTS_AFTER_MIN)
    wait_until("the instance without renewals is removed", lambda: watcher.of(FORSAKEN) == ["10.0.0.2", None])
    check("another client still cannot acquire the lock", rival.call(lambda client: client.lock("migration", ttl=TTL_SECS).acquire(timeout=1)), False)

    orders.end()
    value, metadata = call(lambda client: client.get(COUNTER))
    check("each order is counted once", (value.decode(), metadata.version), (str(orders.count), orders.count))
    wait_until("the watch has seen the last increment", lambda: watcher.of(COUNTER)[-1:] == [str(orders.count)])
    watcher.end()
    check("the watch has seen all increments in order", watcher.of(COUNTER), [str(number) for number in range(1, orders.count + 1)])
    revisions = [revision for revision, _, _ in watcher.seen]
    check("the watch has each event once, in the order of revisions", revisions, sorted(set(revisions)))
    told = {int(value): revision for revision, key, value in watcher.seen if key == COUNTER}
    check("the watch has the acknowledged revisions", orders.acknowledged.items() - told.items(), set())
    check("the watch has seen the other events", (watcher.of(CONFIG), watcher.of(KEPT)), (["v1", "v2"], ["10.0.0.1"]))
    check("the configuration has its new value", call(lambda client: client.get(CONFIG))[0], b"v2")

    check("no lease expired despite its renewals", renewals.lost, [])
    value, metadata = call(lambda client: client.get(KEPT))
    check("the instance with renewals is still registered", (value, metadata.create_revision), (b"10.0.0.1", registered.create_revision))
    remaining = call(lambda client: client.get_lease_info(kept)).TTL
    check("its lease has time to live", 0 < remaining <= TTL_SECS, True)
    value, metadata = call(lambda client: client.get(lock.key))
    check("the lock still has its holder", (value, metadata.create_revision), (lock.uuid, held.create_revision))

    check("the lock is released", call(lambda client: release(client, lock)), True)
    check("another client acquires the lock", rival.call(lambda client: client.lock("migration", ttl=TTL_SECS).acquire(timeout=5)), True)
    renewals.end()
    call(lambda client: client.revoke_lease(kept))
    check("an instance that revokes its lease is removed at once", call(lambda client: client.get(KEPT)), (None, None))
    print("end", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
