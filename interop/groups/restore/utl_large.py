"""A million keys: converted to quorate and back, and restored there and back. etcd and quorate must report the same HashKV."""

import json
import os
import pty
import subprocess
import time

from groups.restore.utl_tools import convert, fill_many

KEYS = 1_000_000


def check(report, tools, work):
    data_dir, snapshot = work / "large", work / "large.db"
    with tools.server("etcd 3.7", data_dir).start() as server:
        fill_many(server, KEYS)
        expected = hash_of(tools, server)
        tools.ctl(server, "snapshot", "save", snapshot)
        server.stop()
    for owner, kind in (("quorate", "quorate"), ("etcd", "etcd 3.7")):
        started = time.monotonic()
        convert(tools, data_dir, owner)
        took = time.monotonic() - started
        with tools.server(kind, data_dir).start() as server:
            found = hash_of(tools, server)
            server.stop()
        report.check(f"{KEYS} keys: the same HashKV in {kind} after a conversion of {took:.0f} s", found == expected, f"{found}\n{expected}")

    restored = work / "large-restored"
    started = time.monotonic()
    shown = on_terminal([tools.quorateutl, "snapshot", "restore", snapshot, *tools.restore_flags(restored), "--bump-revision=0"])
    took = time.monotonic() - started
    report.check(f"{KEYS} keys: a restore shows its progress", "verifying" in shown and "restoring" in shown, shown[-2000:])
    again = work / "large-again.db"
    with tools.server("quorate", restored).start() as server:
        found = hash_of(tools, server)
        tools.ctl(server, "snapshot", "save", again)
        server.stop()
    report.check(f"{KEYS} keys: the same HashKV in quorate after a restore of {took:.0f} s", found == expected, f"{found}\n{expected}")
    back = work / "large-back"
    done = tools.run(*tools.restorer("etcd 3.7"), again, *tools.restore_flags(back))
    with tools.server("etcd 3.7", back).start() as server:
        found = hash_of(tools, server)
        server.stop()
    report.check(f"{KEYS} keys: the same HashKV in etcd 3.7 after another restore", found == expected, f"{found}\n{expected}\n{done.err}")


def hash_of(tools, server):
    """The revision and its HashKV, as the server reports it."""
    response = json.loads(tools.ctl(server, "endpoint", "hashkv", "--command-timeout", "60s", "-w", "json"))[0]["HashKV"]
    return response["header"]["revision"], response["hash"]


def on_terminal(command):
    """Runs a command whose errors go to a terminal. Returns what was shown there."""
    terminal, end = pty.openpty()
    process = subprocess.Popen([*map(str, command)], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=end)
    os.close(end)
    shown = b""
    try:
        while part := os.read(terminal, 65536):
            shown += part
    except OSError:
        # The terminal reports an error when the process has ended.
        pass
    os.close(terminal)
    if process.wait() != 0:
        raise AssertionError(f"{command}: {shown.decode(errors='replace')}")
    return shown.decode(errors="replace")
