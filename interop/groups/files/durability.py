"""Kills the server under load, many times. No acknowledged write may be lost, and each restart must be fast.

The test first puts 100,000 keys. Then, in each round, clients write as fast as they can, the server is killed with
SIGKILL at a random moment, and it is started again on the same directory. Every write that was acknowledged in this or
an earlier round must be there with its value and revision. A write that was in flight may be there or not, but not in
part. The time from the start of the process to the first linearizable get of one of the first keys is limited.

A killed process leaves its writes in the kernel's page cache. So this test cannot find a missing fdatasync; syscalls.py
does that.

    interop/interop.py --only durability --kills 20
"""

import json
import random
import subprocess
import time

from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

KILLS_SHORT, KILLS_FULL = 3, 20
WRITERS = 64
KEYS = 100_000
RESTART_SECS_MAX = 2.0
# The server is killed this long after the first put of every writer was acknowledged.
KILL_AFTER_SECS = (0.1, 0.8)
STEP_TIMEOUT_SECS = 120


def load(*arguments):
    """Runs a command of interop/clients/go/load, and returns its JSON output."""
    command = [str(install.go_build("load")), *map(str, arguments)]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=STEP_TIMEOUT_SECS
        )
    except subprocess.TimeoutExpired:
        raise Problem(f"not finished within {STEP_TIMEOUT_SECS} s: {' '.join(command)}") from None
    if done.returncode != 0:
        raise Problem(f"exit {done.returncode}: {' '.join(command)}\n{done.stderr}")
    return json.loads(done.stdout.splitlines()[-1])


def write_until_killed(server, prefix, acks, kill_after_secs):
    """Writes, and kills the server meanwhile. Returns the number of acknowledged puts."""
    writing = subprocess.Popen(
        [str(install.go_build("load")), "write", "-endpoint", server.endpoint, "-prefix", prefix,
         "-writers", str(WRITERS), "-acks", str(acks)],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )
    try:
        first = writing.stdout.readline().strip()
        if first != "running":
            _, errors = writing.communicate(timeout=STEP_TIMEOUT_SECS)
            raise Problem(f"some writers got no acknowledgement: {first} {errors}\n{server.log_tail()}")
        time.sleep(kill_after_secs)
        if server.process.poll() is not None:
            raise Problem(f"the server ended under load, before it was killed\n{server.log_tail()}")
        server.kill()
        output, errors = writing.communicate(timeout=STEP_TIMEOUT_SECS)
    finally:
        writing.kill()
        writing.wait()
    if writing.returncode != 0:
        raise Problem(f"the writers failed: {errors}")
    return json.loads(output.splitlines()[-1])["acknowledged"]


def restart_secs(server, key):
    """Starts the server. Returns the time until it served a linearizable get of `key`."""
    waiting = subprocess.Popen(
        [str(install.go_build("load")), "await", "-endpoint", server.endpoint, "-key", key],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )
    try:
        time.sleep(0.05)  # the waiting program is running before the measurement starts
        started_ns = time.time_ns()
        server.spawn()
        output, errors = waiting.communicate(timeout=STEP_TIMEOUT_SECS)
    except subprocess.TimeoutExpired:
        raise Problem(f"the restarted server does not respond\n{server.log_tail()}") from None
    finally:
        waiting.kill()
        waiting.wait()
    if waiting.returncode != 0:
        raise Problem(f"after the restart: {errors}\n{server.log_tail()}")
    return (json.loads(output)["answered_unix_ns"] - started_ns) / 1e9


def verify(server, prefix, acks):
    return load("verify", "-endpoint", server.endpoint, "-prefix", prefix, "-acks", acks)


def check_verifier(report, server, prefix, acks):
    """Checks that `load verify` reports an acknowledged write that does not exist, and one with a wrong revision."""
    lines = acks.read_text().splitlines()
    key, revision = lines[0].split("\t")
    forged = acks.with_suffix(".forged")
    forged.write_text("\n".join([f"{prefix}/999/0000000\t{revision}", f"{key}\t{int(revision) + 1}", *lines[1:], ""]))
    result = verify(server, prefix, forged)
    report.check("`load verify` finds a lost write and a changed one", (result["lost"], result["wrong"]) == (1, 1), result)


def check(report, options, work):
    kills = options.kills or (KILLS_FULL if options.full else KILLS_SHORT)
    # The moments of the kills follow from the seed. What a kill interrupts also depends on the machine's timing.
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(1 << 32)
    draw = random.Random(seed)
    print(f"   {kills} kills, {WRITERS} writers, {options.keys} initial keys, --seed {seed}", flush=True)
    with Server(options.server, work / "member", free_ports(2), flags=options.server_flags) as server:
        server.start()
        filled = load("fill", "-endpoint", server.endpoint, "-prefix", "filled", "-keys", options.keys)
        print(f"   put {filled['keys']} keys in {filled['secs']:.1f} s", flush=True)
        probe = f"filled/000/{options.keys - 1:07d}"  # the last of these keys, so recovery replays it last
        rounds = []
        for number in range(1, kills + 1):
            prefix, acks = f"round{number:03d}", work / f"acks-{number:03d}"
            acknowledged = write_until_killed(server, prefix, acks, draw.uniform(*KILL_AFTER_SECS))
            secs = restart_secs(server, probe)
            result = verify(server, prefix, acks)
            rounds.append((prefix, acks, result))
            report.check(
                f"kill {number}: none of {acknowledged} acknowledged writes lost or changed "
                f"({result['unacknowledged_found']} unacknowledged ones are there)",
                acknowledged >= WRITERS and result["acknowledged"] == acknowledged and not (result["lost"] or result["wrong"]),
                json.dumps(result, indent=1),
            )
            report.check(
                f"kill {number}: responds again after {secs:.2f} s (limit {RESTART_SECS_MAX} s)",
                secs < RESTART_SECS_MAX,
                server.log_tail(),
            )
        check_verifier(report, server, prefix, acks)
        changed = [(prefix, now) for prefix, acks, then in rounds if (now := verify(server, prefix, acks)) != then]
        report.check("after the last kill the acknowledged writes of all rounds are still there", not changed, changed)
        count = load("count", "-endpoint", server.endpoint, "-prefix", "filled")["count"]
        report.check("all initial keys are still there", count == options.keys, f"{count} of {options.keys}")
        server.stop()


def add_options(parser):
    parser.add_argument("--kills", type=int, help=f"number of kills ({KILLS_SHORT}, with --full {KILLS_FULL})")
    parser.add_argument("--keys", type=int, default=KEYS, help="number of initial keys (%(default)s)")
    parser.add_argument("--seed", type=int, help="seed for the moments of the kills (default: a random one, which is printed)")
