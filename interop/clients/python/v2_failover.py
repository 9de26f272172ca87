"""Instances of a service and a counter, on the PyPI client `python-etcd` for the v2 API: `v2_failover.py ENDPOINT...`.

The client goes to the next server when a connection breaks. It may then send a write twice, so the program reads the
counter after each doubtful write.
"""

import sys
import time

import etcd
from checks import check, have_leader_killed
from worker import PATIENCE_SECS, Worker, wait_until

TTL_SECS = 8
# A member that has lost its leader may take some seconds to respond.
CALL_TIMEOUT_SECS = 2
COUNT_EVERY_SECS = 0.02
# Number of increments that must succeed after the leader's death.
COUNTS_AFTER_MIN = 50

SHOP = "/shop"
COUNTER, KEPT, FORSAKEN, LOCK = f"{SHOP}/orders", f"{SHOP}/web-1", f"{SHOP}/web-2", f"{SHOP}/lock"
# How the servers respond while they have no leader. The client has a type for the second one only.
NO_LEADER = {300, 301}


def unreachable(error):
    """True if the call may succeed later or at another server."""
    # The client also raises the plain type if no server tells it the list of members.
    has_no_response = type(error) is etcd.EtcdException and not error.payload
    return has_no_response or isinstance(error, etcd.EtcdConnectionFailed) or (getattr(error, "payload", None) or {}).get("errorCode") in NO_LEADER


class Connection:
    def __init__(self, endpoints):
        self.hosts = [(host, int(port)) for host, port in (endpoint.removeprefix("http://").split(":") for endpoint in endpoints)]
        self.connect()

    def connect(self):
        host, port = self.hosts[0]
        self.client = etcd.Client(host=host, port=port, read_timeout=CALL_TIMEOUT_SECS)

    def next(self):
        self.hosts.append(self.hosts.pop(0))
        self.connect()

    def call(self, function):
        """Calls `function` with the client, and again at another server while there is no response."""
        deadline = time.monotonic() + PATIENCE_SECS
        while True:
            try:
                return function(self.client)
            except etcd.EtcdException as error:
                if not unreachable(error) or time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
                self.next()


class Renewals(Worker):
    def step(self):
        self.connection.call(lambda client: client.refresh(KEPT, TTL_SECS))
        time.sleep(TTL_SECS / 5)


class Orders(Worker):
    """Increments a counter by comparing its last value."""

    count = 0

    def step(self):
        old, new = str(self.count), str(self.count + 1)
        try:
            self.connection.client.test_and_set(COUNTER, new, old)
            self.count += 1
        except etcd.EtcdException as error:
            if not unreachable(error) and not isinstance(error, etcd.EtcdCompareFailed):
                raise
            self.connection.next()
            value = self.connection.call(lambda client: client.read(COUNTER, quorum=True)).value
            if value not in (old, new):
                raise AssertionError(f"{value} after {old}") from error
            self.count = int(value)
        time.sleep(COUNT_EVERY_SECS)


class Watcher(Worker):
    """Records each event as (index, action, key, value)."""

    def __init__(self, endpoints, index):
        super().__init__(Connection(endpoints))
        self.next_index, self.seen = index, []

    def step(self):
        try:
            event = self.connection.client.watch(SHOP, index=self.next_index, recursive=True, timeout=2)
        except etcd.EtcdWatchTimedOut:
            return
        except etcd.EtcdException as error:
            if not unreachable(error):
                raise
            time.sleep(0.1)
            self.connection.next()
            return
        self.next_index = event.modifiedIndex + 1
        self.seen.append((event.modifiedIndex, event.action, event.key, event.value))

    def of(self, wanted):
        return [(action, value) for _, action, key, value in self.seen if key == wanted]


def lock(connection):
    """True if no other client holds the lock."""
    try:
        connection.call(lambda client: client.write(LOCK, "me", prevExist=False))
    except etcd.EtcdAlreadyExist:
        return False
    return True


def main(endpoints):
    connection = Connection(endpoints)
    start = connection.call(lambda client: client.write(COUNTER, "0")).modifiedIndex
    watcher = Watcher(endpoints, start)
    watcher.start()
    for instance in (KEPT, FORSAKEN):
        connection.call(lambda client, instance=instance: client.write(instance, "up", ttl=TTL_SECS))
    check("the lock is acquired once", (lock(connection), lock(connection)), (True, False))
    renewals, orders = Renewals(Connection(endpoints)), Orders(Connection(endpoints))
    renewals.start()
    orders.start()
    wait_until("orders are counted", lambda: orders.count >= 20)

    have_leader_killed()
    counted = orders.count
    wait_until("orders are counted after the leader's death", lambda: orders.count >= counted + COUNTS_AFTER_MIN)
    wait_until("the instance without renewals expires", lambda: watcher.of(FORSAKEN)[1:] == [("expire", None)])
    check("the lock is still held", lock(connection), False)
    orders.end()
    found = connection.call(lambda client: client.read(COUNTER, quorum=True)).value
    check("each order is counted once", found, str(orders.count))
    counts = [("set", "0")] + [("compareAndSwap", str(number + 1)) for number in range(orders.count)]
    wait_until("the watch has seen the last increment", lambda: watcher.of(COUNTER)[-1:] == counts[-1:])
    watcher.end()
    check("the watch has seen all increments in order", watcher.of(COUNTER), counts)
    check("the renewed instance is still there", connection.call(lambda client: client.read(KEPT, quorum=True)).value, "up")
    check("the renewed instance never expired", watcher.of(KEPT), [("set", "up")])
    renewals.end()
    print("end", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
