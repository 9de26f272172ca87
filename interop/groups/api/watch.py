"""Watches: compares the output of Debian's etcdctl for etcd and for quorate. Go tests in watch/ compare every field of
every response with etcd 3.7.

Each scenario starts an `etcdctl watch`, waits until the server's metric shows its watchers, runs commands, and compares
the output of the watch.
"""

import os
import re
import shlex
import signal
import subprocess
import time
import urllib.request

from groups.tools import etcdctl
from harness import gotests, install
from harness.report import Problem
from harness.server import Server, free_ports

TESTS_MIN = 6
LINE_TIMEOUT_SECS = 10
# etcd serves watchers that start in the past every 100 ms.
CATCH_UP_SECS = 0.25
# Time after the last expected line in which no further one may come.
QUIET_SECS = 0.3

WATCHERS = re.compile(r"^etcd_debugging_mvcc_watcher_total (\d+)", re.M)
# cluster_id, member_id and raft_term in headers differ between the servers.
MASKED = re.compile(r'("(?:cluster_id|member_id|raft_term)":)\d+|^("(?:ClusterID|MemberID|RaftTerm)" : )\d+$', re.M)


class Scenario:
    """A watch and what happens meanwhile. `watch` has etcdctl's arguments, and `asks` the input of an interactive
    watch. `before` runs before the watch starts, and `commands` once the server has as many watchers as `watchers`
    says."""

    def __init__(self, name, watch, commands=(), before=(), asks=(), watchers=1):
        self.name, self.watch, self.before, self.commands = name, watch, before, commands
        self.asks, self.watchers = asks, watchers


# Variables that etcdctl sets for a command that it runs for each event.
EVENT = "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCD_WATCH_REVISION"

SCENARIOS = [
    Scenario("a key", "watch a", ["put a 1", "put b 1", "put a 2", "del a", "del a"]),
    Scenario("a prefix", "watch --prefix a", ["put a 1", "put ab 2", "put b 3", "del --prefix a"]),
    Scenario("a range", "watch b d", ["put a 1", "put b 1", "put c 1", "put d 1", "del a z"]),
    Scenario("everything", 'watch --prefix ""', ["put a 1", "del a"]),
    Scenario("with previous values", "watch --prev-kv a", ["put a 1", "put a 2", "del a", "put a 3"]),
    Scenario("as JSON", "watch -w json --prev-kv --prefix a", ["put a 1", "put a 2", "del a"]),
    Scenario("as fields", "watch -w fields --prev-kv a", ["put a 1", "put a 2", "del a"]),
    Scenario("from the first revision", "watch --rev 1 --prefix a", ["put a 9"], ["put a 1", "put ab 2", "del a"]),
    Scenario("from the past, as JSON", "watch -w json --rev 3 a", ["put a 9"], ["put a 1", "put a 2", "put b 1", "put a 3"]),
    Scenario("from the future", "watch --rev 6 a", ["put a 1", "put a 2", "put a 3", "put a 4", "put a 5", "put a 6"]),
    Scenario("a compacted revision", "watch --rev 2 a", [], ["put a 1", "put a 2", "put a 3", "compact 4"], watchers=None),
    Scenario("the compacted revision itself", "watch --rev 4 a", ["put a 4"], ["put a 1", "put a 2", "put a 3", "compact 4"]),
    Scenario("a command for each event", f"watch a -- sh -c 'echo {EVENT}'", ["put a 1", "del a"]),
    Scenario("several, interactively", "watch -i", ["put a 1", "put b 2", "put c 3", "del a"], asks=["watch a", "watch b d"], watchers=2),
    Scenario("from the past, interactively", "watch -i", ["put a 3"], ["put a 1", "put a 2"], asks=["watch --rev=2 a"], watchers=1),
]


def check_etcdctl(report, options, work):
    ports = free_ports(2)
    for number, scenario in enumerate(SCENARIOS):
        said = []
        for kind, binary, flags in (
            ("etcd", install.etcd(), ["--logger=zap"]),
            ("quorate", options.server, options.server_flags),
        ):
            with Server(binary, work / f"{kind}-{number}", ports, flags=flags) as server:
                server.start()
                wanted = len(said[0][1]) if said else None
                said.append(play(scenario, server, wanted))
                server.stop()
        report.check(f"etcdctl {scenario.watch}: {scenario.name}", said[0] == said[1], difference(*said))
        report.check(f"etcdctl {scenario.watch}: there is output", any(said[0][1:]))


def check(report, options, work):
    report.test(check_etcdctl, options, work)
    timeout_secs = 1200 if options.full else gotests.TIMEOUT_SECS
    gotests.check(report, "watch", install.GROUPS / "api/watch", gotests.with_both_servers(options, work), TESTS_MIN, timeout_secs)


def play(scenario, server, wanted_lines):
    """Plays a scenario. Returns the exit status if the watch ended by itself, and the lines of standard output and
    standard error."""
    for command in scenario.before:
        run(command, server)
    environment = {k: v for k, v in os.environ.items() if not k.startswith(("ETCD_", "ETCDCTL_"))}
    environment |= {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": server.endpoint}
    out_path, err_path = server.data_dir.with_suffix(".out"), server.data_dir.with_suffix(".err")
    with open(out_path, "wb") as out, open(err_path, "wb") as err:
        watching = subprocess.Popen(
            [install.etcdctl(), *shlex.split(scenario.watch)], stdin=subprocess.PIPE, stdout=out, stderr=err, env=environment
        )
        try:
            for line in scenario.asks:
                watching.stdin.write(f"{line}\n".encode())
                watching.stdin.flush()
            if scenario.watchers is not None:
                wait_for_watchers(server, scenario.watchers)
                time.sleep(CATCH_UP_SECS)
            for command in scenario.commands:
                run(command, server)
            wait_for_lines(out_path, wanted_lines, watching)
            status = watching.poll()
        finally:
            if watching.poll() is None:
                watching.send_signal(signal.SIGKILL)
            watching.wait()
    return status, lines_of(out_path), lines_of(err_path)


def run(command, server):
    status, _, stderr = etcdctl.run_command(etcdctl.Command(0, command), server.endpoint)
    if status != 0:
        raise Problem(f"etcdctl {command} against {server.binary} ended with status {status}: {stderr}")


def wait_for_watchers(server, count):
    deadline = time.monotonic() + LINE_TIMEOUT_SECS
    while True:
        with urllib.request.urlopen(server.endpoint + "/metrics", timeout=5) as response:
            found = WATCHERS.search(response.read().decode())
        if found and int(found[1]) >= count:
            return
        if time.monotonic() > deadline:
            raise Problem(f"{server.binary} has no {count} watchers after {LINE_TIMEOUT_SECS} s")
        time.sleep(0.01)


def wait_for_lines(path, wanted, process):
    """Waits until the output has the wanted number of lines and stops growing. For the first server, whose number of
    lines is not known yet, the pause must be longer."""
    deadline = time.monotonic() + LINE_TIMEOUT_SECS
    size, since = -1, time.monotonic()
    quiet = QUIET_SECS if wanted is not None else 3 * QUIET_SECS
    while time.monotonic() < deadline:
        now = path.stat().st_size
        if now != size:
            size, since = now, time.monotonic()
        enough = wanted is None or len(lines_of(path)) >= wanted
        if enough and time.monotonic() - since > quiet and (size > 0 or process.poll() is not None):
            return
        time.sleep(0.02)


def lines_of(path):
    text = MASKED.sub(lambda found: (found[1] or found[2]) + "*", path.read_text(errors="replace"))
    return etcdctl.MASKED_WARNING.sub("*", text).splitlines()


def difference(theirs, ours):
    def text(said):
        status, out, err = said
        return (str(status), "\n".join(out) + "\n", "\n".join(err))

    return etcdctl.difference(text(theirs), text(ours))
