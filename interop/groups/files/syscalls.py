"""Checks in a trace of the server's system calls that no write is acknowledged before it is synced.

The server runs under strace. A client repeatedly puts the same key, one put at a time. Each value contains its number,
and each put asks for the previous value. So the trace shows three events for put number i:

    W  the end of the write of value i to a file of the log
    S  the end of an fdatasync (or fsync) of that file which began after W and succeeded
    A  the beginning of the write of value i-1 to a socket; only the response to put i contains that value

W < S < A must hold for each put. With --unsafe-no-fsync the same check must fail. Otherwise it would prove nothing.
"""

import re
import subprocess

from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

PUTS = 20
TRACED = "write,writev,pwrite64,pwritev,pwritev2,sendto,sendmsg,sendmmsg,fdatasync,fsync,io_uring_enter"
# Long enough to show the values, which are near the beginning of the written data.
SHOWN_BYTES = 65536

# A line is `PID NAME(FD<TARGET>, ...) = RESULT`. It is split in two if another thread makes a call meanwhile.
LINE = re.compile(r"^(\d+)\s+(.*)$")
BEGUN = re.compile(r"^(\w+)\((\d+)<(.*?)>(?=[,)]| <unfinished)")
RESULT = re.compile(r"= (-?\d+)")
RESUMED = re.compile(r"^<\.\.\. (\w+) resumed>")


class Call:
    """A system call. `begin` and `end` are line numbers of the trace, which lists the events in order."""

    def __init__(self, name, target, text, begin):
        self.name, self.target, self.text = name, target, text
        self.begin, self.end, self.result = begin, None, None

    def __repr__(self):
        return f"line {self.begin}-{self.end}: {self.name}({self.target}) = {self.result}"


def parse(lines):
    calls, unfinished = [], {}
    for number, line in enumerate(lines, start=1):
        matched = LINE.match(line)
        if not matched:
            continue
        pid, text = matched.groups()
        if RESUMED.match(text):
            call = unfinished.pop(pid, None)
            if call is None:
                continue
        else:
            begun = BEGUN.match(text)
            if not begun:
                if text.startswith("io_uring_enter("):
                    raise Problem("the server uses io_uring, whose writes strace doesn't show: this check needs another method")
                continue
            call = Call(begun[1], begun[3], text, number)
            calls.append(call)
            if text.endswith("<unfinished ...>"):
                unfinished[pid] = call
                continue
        call.end = number
        result = RESULT.search(text[text.rfind(") ") + 1 :])
        call.result = int(result[1]) if result else None
    return calls


def value(number):
    return f"value-number-{number:06d}"


def is_log(call):
    return call.target.endswith(".wal") or "/wal/" in call.target


def verdicts(calls):
    """Checks each put except the first one, which has no previous value. Returns None for a put whose order is right,
    else the error."""
    syncs = [call for call in calls if call.name in ("fdatasync", "fsync") and call.result == 0 and is_log(call)]
    writes = [call for call in calls if call.name not in ("fdatasync", "fsync")]
    found = []
    for number in range(2, PUTS + 1):
        written = next((c for c in writes if is_log(c) and value(number) in c.text), None)
        served = next((c for c in writes if not c.target.startswith("/") and value(number - 1) in c.text), None)
        if written is None or served is None or written.end is None:
            raise Problem(f"put {number}: write to the log: {written}; response: {served}: the trace lacks one of them")
        synced = next((c for c in syncs if c.begin > written.end and c.target == written.target), None)
        if synced is None:
            found.append(f"put {number}: responded at line {served.begin}, its write ({written}) is never synced")
        elif synced.end >= served.begin:
            found.append(f"put {number}: responded at line {served.begin}, before its sync was done: {synced}")
        else:
            found.append(None)
    return found


def trace(options, work, name, flags):
    """Runs the puts on a traced server, and returns its system calls."""
    path = work / f"{name}.strace"
    prefix = [install.strace(), "-f", "-yy", "-s", str(SHOWN_BYTES), "-e", f"trace={TRACED}", "-e", "signal=none", "-o", str(path)]
    with Server(options.server, work / name, free_ports(2), flags=[*options.server_flags, *flags], prefix=prefix) as server:
        server.start()
        for number in range(1, PUTS + 1):
            done = subprocess.run(
                [install.etcdctl(), f"--endpoints={server.endpoint}", "put", "traced", value(number), "--prev-kv"],
                stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=30,
            )
            expected = ["OK"] if number == 1 else ["OK", "traced", value(number - 1)]
            if done.stdout.split() != expected:
                raise Problem(f"put {number} printed {done.stdout!r} {done.stderr!r}\n{server.log_tail()}")
        server.stop()
    return parse(path.read_text(errors="replace").splitlines())


def check(report, options, work):
    found = verdicts(trace(options, work, "synced", []))
    wrong = [each for each in found if each]
    report.check(f"no response before the fdatasync that covers it, in {len(found)} puts", not wrong, "\n".join(wrong))
    canary = verdicts(trace(options, work, "unsynced", ["--unsafe-no-fsync"]))
    late = [each for each in canary if each]
    report.check(
        f"the same check fails with --unsafe-no-fsync ({len(late)} of {len(canary)} puts not synced)",
        len(late) == len(canary),
        "the server syncs although the flag forbids it, or this check is wrong",
    )
