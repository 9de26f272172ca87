#!/usr/bin/env python3
"""Measures what `quoratectl top` costs a member: its processor time for a put and a get, with top on beside off.

The two alternate on the same member, so that a machine that changes its speed affects both alike.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from groups.simulator.soak_job import process
from harness.server import Server, free_ports

# Where `make measured` builds.
MEASURED = Path(__file__).resolve().parent.parent / "target" / "dist"
# Each with its workload of quorate-bench and the prefix for top. Below `bench/` each key is a row, and nearly each call
# replaces one.
CASES = {"put": ("put", ""), "get": ("get", ""), "get, a row for each key": ("get", "bench/")}


def measure(options: argparse.Namespace, server: Server, workload: str, top: list[str | Path] | None) -> tuple[float, float]:
    """Returns the member's microseconds for a call, and the calls in a second."""
    command = [options.bench, workload, f"--endpoints=127.0.0.1:{server.client_port}", f"--server-pid={server.server_pid()}"]
    command += [f"--duration={options.seconds}s", "--warmup=500ms", f"--key-count={options.keys}", "--json"]
    with ExitStack() as running:
        log = server.log_path.with_name("top.log")
        viewer = running.enter_context(process(top, log)) if top else None
        result = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
        if viewer and viewer.poll() is not None:
            raise SystemExit(f"top has ended before the measurement did:\n{log.read_text()}")
    return result["server"]["cpu_us_per_op"], result["per_second"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", type=Path, default=MEASURED / "quorate", help="the server's program (%(default)s)")
    parser.add_argument("--bench", type=Path, default=MEASURED / "quorate-bench", help="the load generator (%(default)s)")
    parser.add_argument("--rounds", type=int, default=8, help="pairs of measurements for each case (%(default)s)")
    parser.add_argument("--seconds", type=int, default=2, choices=range(1, 51), metavar="N", help="length of a measurement (%(default)s)")
    parser.add_argument("--keys", type=int, default=100_000, help="number of keys (%(default)s)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, Server(options.server.resolve(), Path(work) / "data", free_ports(2), ["--quota-backend-bytes=-1"]) as server:
        ctl = Path(work) / "quoratectl"
        ctl.symlink_to(options.server.resolve())
        server.start()
        load = [options.bench, "load", f"--endpoints=127.0.0.1:{server.client_port}", f"--key-count={options.keys}"]
        subprocess.run(load, stdout=subprocess.DEVNULL, check=True)
        print(f"{'medians':24} {'µs off':>7} {'µs on':>7} {'calls/s off':>11} {'calls/s on':>11}  more time (range of pairs)")
        for name, (workload, prefix) in CASES.items():
            top: list[str | Path] = [ctl, "--endpoints", server.endpoint, "top", "--once", "--interval=1m", prefix]
            runs: dict[bool, list[tuple[float, float]]] = {False: [], True: []}
            for number in range(options.rounds):
                for is_on in (number % 2 == 0, number % 2 == 1):
                    runs[is_on].append(measure(options, server, workload, top if is_on else None))
            more = [100 * (on[0] / off[0] - 1) for off, on in zip(runs[False], runs[True], strict=True)]
            off_us, on_us, off_rate, on_rate = (statistics.median(run[at] for run in runs[is_on]) for at in (0, 1) for is_on in (False, True))
            cost = f"{statistics.median(more):+.1f} % ({min(more):+.1f} to {max(more):+.1f})"
            print(f"{name:24} {off_us:7.2f} {on_us:7.2f} {off_rate:11.0f} {on_rate:11.0f}  {cost}")


if __name__ == "__main__":
    main()
