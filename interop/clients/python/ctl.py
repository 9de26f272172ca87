"""Uses Debian's etcdctl like a shell script, with a process for each command: `ctl.py ETCDCTL ENDPOINT...`.

`watch`, `lease keep-alive`, `lock` and `elect` run until the end of the scenario, and must find another server
themselves. The other commands end with a status, and are repeated if they fail.
"""

import base64
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback

from checks import check, fail, have_leader_killed

# Longer than the restart of a member. etcdctl gives up a lease if it could not renew it for this time.
TTL_SECS = 8
# For commands that end by themselves.
COMMAND_TIMEOUT = "--command-timeout=3s"
# Far longer than an election, and than a new leader keeps an expired lease.
PATIENCE_SECS = 30
COUNTS_AFTER_MIN = 30

PREFIX = "shop/"
CONFIG, COUNTER = PREFIX + "config", PREFIX + "orders"
KEPT, FORSAKEN = PREFIX + "hosts/a", PREFIX + "hosts/b"


class Etcdctl:
    def __init__(self, program, endpoints):
        self.program = program
        kept = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
        self.environment = {**kept, "ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": ",".join(endpoints)}
        self.lasting = []

    def run(self, *words, stdin=""):
        """Returns the command's response. None if it fails; then the outcome is unknown."""
        command = [self.program, COMMAND_TIMEOUT, "--write-out=json", *words]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=self.environment)
        return json.loads(done.stdout) if done.returncode == 0 else None

    def persist(self, *words, stdin=""):
        """Repeats a command until it succeeds. So the command must be idempotent."""
        deadline = time.monotonic() + PATIENCE_SECS
        while (response := self.run(*words, stdin=stdin)) is None:
            if time.monotonic() > deadline:
                fail("a repeated command succeeds at last", " ".join(words))
                sys.exit(1)
            time.sleep(0.1)
        return response

    def row(self, key):
        return next(iter(self.persist("get", key).get("kvs", [])), None)

    def start(self, *words):
        lasting = LongCommand([self.program, *words], self.environment)
        self.lasting.append(lasting)
        return lasting


class LongCommand:
    """A command that runs until it is interrupted."""

    def __init__(self, command, environment):
        self.output = tempfile.NamedTemporaryFile("r")  # noqa: SIM115 (open as long as the command runs)
        with open(self.output.name, "w") as written:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=written, stderr=written, env=environment)

    def lines(self):
        self.output.seek(0)
        return [line.rstrip("\n") for line in self.output if line.endswith("\n")]

    def running(self):
        return self.process.poll() is None

    def interrupt(self):
        """Interrupts the command like Ctrl-C, and returns its exit status."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(PATIENCE_SECS)


class Orders(threading.Thread):
    """Increments a counter. If the outcome of an increment is unknown, it reads the counter first, so that no order
    counts twice."""

    def __init__(self, ctl):
        super().__init__(daemon=True)
        self.ctl, self.count, self.acknowledged, self.go_on = ctl, 0, {}, True

    def run(self):
        try:
            while self.go_on:
                self.step(self.count, self.count + 1)
        except Exception:
            fail("the counter runs until the end", traceback.format_exc()[-1500:])

    def step(self, old, new):
        compare = f'value("{COUNTER}") = "{old}"' if old else f'version("{COUNTER}") = "0"'
        response = self.ctl.run("txn", stdin=f"{compare}\n\nput {COUNTER} {new}\n\n\n")
        if response is None:
            row = self.ctl.row(COUNTER)
            self.count = int(text(row["value"])) if row else 0
            if self.count not in (old, new):
                raise AssertionError(f"{self.count} after {old}")
        elif not response.get("succeeded"):
            raise AssertionError(f"{old} is not the last value")
        else:
            self.count, self.acknowledged[new] = new, response["header"]["revision"]

    def end(self):
        self.go_on = False
        self.join(PATIENCE_SECS)


def text(encoded):
    return base64.b64decode(encoded).decode()


def changes(watch):
    """Returns (revision, key, value) for each event. The value of a deleted key is None."""
    seen = []
    for line in watch.lines():
        if not line.startswith("{"):
            raise AssertionError(f"the watch has printed {line!r}")
        for event in json.loads(line).get("Events") or []:
            row = event["kv"]
            seen.append((row["mod_revision"], text(row["key"]), None if event.get("type") == 1 else text(row.get("value", ""))))
    return seen


def of(watch, key):
    return [value for _, seen, value in changes(watch) if seen == key]


def origin(row):
    """Returns fields that only change if the key is deleted and created again."""
    return row and (row["create_revision"], row["lease"])


def wait_until(name, condition):
    deadline = time.monotonic() + PATIENCE_SECS
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.1)
    check(name, condition(), True)


def main(ctl):
    first = ctl.persist("put", CONFIG, "v1")["header"]["revision"]
    watch = ctl.start("watch", PREFIX, "--prefix", f"--rev={first}", "--write-out=json")
    replace = f'mod("{CONFIG}") = "{first}"\n\nput {CONFIG} v2\n\nget {CONFIG}\n\n'
    check("the configuration can be replaced at its current revision", ctl.persist("txn", stdin=replace).get("succeeded"), True)
    check("the configuration cannot be replaced at an older revision", ctl.persist("txn", stdin=replace).get("succeeded", False), False)

    kept, forsaken = (f'{ctl.persist("lease", "grant", str(TTL_SECS))["ID"]:x}' for _ in range(2))
    keeper = ctl.start("lease", "keep-alive", kept)
    ctl.persist("put", KEPT, "up", f"--lease={kept}")
    ctl.persist("put", FORSAKEN, "up", f"--lease={forsaken}")
    registered = ctl.row(KEPT)

    lock = ctl.start("lock", "backup", f"--ttl={TTL_SECS}")
    # etcdctl prints the lock's key and its empty value.
    wait_until("the lock is acquired", lambda: len(lock.lines()) == 2)
    held = ctl.row(lock.lines()[0])
    waits = ctl.start("lock", "backup", f"--ttl={TTL_SECS}", "echo", "my turn")
    leads = ctl.start("elect", "primary", "host-a")
    wait_until("the first candidate is elected", lambda: leads.lines()[1:] == ["host-a"])
    follows = ctl.start("elect", "primary", "host-b")
    listens = ctl.start("elect", "--listen", "primary")
    wait_until("the observer sees the elected candidate", lambda: listens.lines()[1:] == ["host-a"])

    def campaigns(name):
        return len(ctl.persist("get", f"{name}/", "--prefix", "--keys-only").get("kvs", []))

    wait_until("the lock and the election have a second client waiting", lambda: (campaigns("backup"), campaigns("primary")) == (2, 2))

    orders = Orders(ctl)
    orders.start()
    wait_until("orders are counted", lambda: orders.count >= 10)
    have_leader_killed()
    counted = orders.count
    wait_until("orders are counted after the leader's death", lambda: orders.count >= counted + COUNTS_AFTER_MIN)
    wait_until("the host without renewals is removed", lambda: of(watch, FORSAKEN) == ["up", None])
    orders.end()

    row = ctl.row(COUNTER)
    check("each order is counted once", (int(text(row["value"])), row["version"]), (orders.count, orders.count))
    wait_until("the watch has seen the last increment", lambda: of(watch, COUNTER)[-1:] == [str(orders.count)])
    check("the watch has seen all increments in order", of(watch, COUNTER), [str(number) for number in range(1, orders.count + 1)])
    seen = changes(watch)
    told = {int(value): revision for revision, key, value in seen if key == COUNTER}
    check("the watch has the acknowledged revisions", orders.acknowledged.items() - told.items(), set())
    revisions = [revision for revision, _, _ in seen]
    check("the watch has each event once, in the order of revisions", revisions, sorted(set(revisions)))
    check("the watch has seen the other events", (of(watch, CONFIG), of(watch, KEPT)), (["v1", "v2"], ["up"]))

    check("all long-running commands are still running", [each.process.args[1:] for each in ctl.lasting if not each.running()], [])
    check("the host with renewals is still registered", origin(ctl.row(KEPT)), origin(registered))
    remaining = ctl.persist("lease", "timetolive", kept)["ttl"]
    check("its lease has time to live", 0 < remaining <= TTL_SECS, True)
    check("the lock still has its holder", origin(ctl.row(lock.lines()[0])), origin(held))
    check("the second client still waits for the lock", waits.lines(), [])
    check("the elected candidate still leads", (leads.lines()[1:], follows.lines()), (["host-a"], []))

    check("the holder releases the lock when it is interrupted", lock.interrupt(), 0)
    wait_until("the second client has had the lock", lambda: not waits.running())
    check("the second client has run its command", (waits.process.returncode, waits.lines()), (0, ["my turn"]))
    leads.interrupt()
    wait_until("the second candidate is elected", lambda: follows.lines()[1:] == ["host-b"])
    wait_until("the observer sees both elected candidates", lambda: listens.lines()[1::2] == ["host-a", "host-b"])
    keeper.interrupt()
    ctl.persist("lease", "revoke", kept)
    check("a host that revokes its lease is removed at once", ctl.row(KEPT), None)
    print("end", flush=True)


if __name__ == "__main__":
    commands = Etcdctl(sys.argv[1], sys.argv[2:])
    try:
        main(commands)
    finally:
        for each in commands.lasting:
            each.process.kill()
