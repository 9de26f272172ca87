"""Checks the calls of the PyPI client `python-etcd`, which speaks the v2 API, on a new server: `v2.py HOST PORT`."""

import sys
import threading
import traceback

import etcd
import etcd.auth
from checks import check, fail

TIMEOUT_SECS = 20


def check_refused(name, call, error):
    try:
        found = call()
    except error:
        check(name, True, True)
    else:
        fail(name, f"responded with {found!r}, expected {error.__name__}")


def keys(client):
    written = client.write("/nodes/n1", "one")
    check("write responds with the action and the value", (written.action, written.value, written.newKey), ("set", "one", True))
    check("read returns the value", client.read("/nodes/n1").value, "one")
    check("a quorum read returns the value", client.read("/nodes/n1", quorum=True).value, "one")
    written.value = "two"
    check("update changes the value", client.update(written).action, "compareAndSwap")
    check_refused("a comparison that fails", lambda: client.test_and_set("/nodes/n1", "three", "one"), etcd.EtcdCompareFailed)
    check("a comparison that fits", client.test_and_set("/nodes/n1", "three", "two").value, "three")
    check_refused("a missing key", lambda: client.get("/none"), etcd.EtcdKeyNotFound)
    check_refused("a file as a directory", lambda: client.write("/nodes/n1/x", "1"), etcd.EtcdNotDir)
    check_refused("a new key that exists", lambda: client.write("/nodes/n1", "1", prevExist=False), etcd.EtcdAlreadyExist)
    check("keys in order", [client.write("/queue", value, append=True).value for value in ("a", "b")], ["a", "b"])
    check("a directory lists its keys", [child.value for child in client.read("/queue", sorted=True).children], ["a", "b"])
    check("a time to live", client.write("/short", "x", ttl=60).ttl, 60)
    check("refresh keeps the value", client.refresh("/short", 100).value, "x")
    check("pop returns the last value", client.pop("/short").value, "x")
    check_refused("a directory with content", lambda: client.delete("/queue", dir=True), etcd.EtcdDirNotEmpty)
    client.delete("/queue", recursive=True)
    check("a deleted directory is gone", "/queue" in client, False)


def watches(client, other):
    before = client.write("/watched", "0").modifiedIndex
    timer = threading.Timer(0.3, lambda: other.write("/watched", "1"))
    timer.start()
    check("watch returns the next change", client.watch("/watched", timeout=TIMEOUT_SECS).value, "1")
    timer.join()
    check("watch returns a change of the past", client.watch("/watched", index=before, timeout=TIMEOUT_SECS).value, "0")


def cluster(client, endpoint):
    check("machines lists the client URLs", client.machines, [endpoint])
    check("members lists the member", [member["name"] for member in client.members.values()], ["m1"])
    check("the leader is known", client.leader["name"], "m1")
    check("statistics name the leader", client.stats["state"], "StateLeader")
    check("statistics of the store count", client.store_stats["setsSuccess"] > 0, True)


def lock(client, other):
    first, second = etcd.Lock(client, "job"), etcd.Lock(other, "job")
    check("a lock is acquired", first.acquire(blocking=True, lock_ttl=60, timeout=TIMEOUT_SECS), True)
    check("a second client does not get it", second.acquire(blocking=False, lock_ttl=60), False)
    first.release()
    check("after the release it does", second.acquire(blocking=True, lock_ttl=60, timeout=TIMEOUT_SECS), True)
    second.release()


def users(client):
    root = etcd.auth.EtcdUser(client, "root")
    root.password = "secret"
    root.write()
    role = etcd.auth.EtcdRole(client, "reader")
    role.acls = {"/nodes/*": "R"}
    role.write()
    role.read()
    check("a role has its rights", role.acls, {"/nodes/*": "R"})
    check("a user has its roles", [user["user"] for user in etcd.auth.EtcdUser(client, "root").names], ["root"])


def main():
    host, port = sys.argv[1], int(sys.argv[2])
    client, other = (etcd.Client(host=host, port=port, read_timeout=TIMEOUT_SECS) for _ in range(2))
    for part in (
        lambda: keys(client), lambda: watches(client, other), lambda: cluster(client, f"http://{host}:{port}"),
        lambda: lock(client, other), lambda: users(client),
    ):
        try:
            part()
        except Exception:
            fail("python-etcd", traceback.format_exc())
    print("end", flush=True)


if __name__ == "__main__":
    main()
