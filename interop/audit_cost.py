#!/usr/bin/env python3
"""Measures what the audit log costs a member: its processor time for a put, with the log on beside off.

Two members take turns, so that a machine that changes its speed affects both alike.
"""

import argparse
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness.server import Server, free_ports
from top_cost import MEASURED, measure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", type=Path, default=MEASURED / "quorate", help="the server's program (%(default)s)")
    parser.add_argument("--bench", type=Path, default=MEASURED / "quorate-bench", help="the load generator (%(default)s)")
    parser.add_argument("--rounds", type=int, default=12, help="pairs of measurements (%(default)s)")
    parser.add_argument("--seconds", type=int, default=2, help="length of a measurement (%(default)s)")
    parser.add_argument("--keys", type=int, default=100_000, help="number of keys (%(default)s)")
    options = parser.parse_args()
    more = []
    for number in range(options.rounds):
        micros = {}
        for is_on in (number % 2 == 0, number % 2 == 1):
            with ExitStack() as running:
                work = Path(running.enter_context(tempfile.TemporaryDirectory()))
                flags = [f"--audit-log-outputs={work / 'audit.log'}"] if is_on else []
                server = running.enter_context(Server(options.server.resolve(), work / "data", free_ports(2), flags))
                server.start()
                micros[is_on], _ = measure(options, server, "put", None)
        more.append(100 * (micros[True] / micros[False] - 1))
        print(f"off {micros[False]:.2f} µs, on {micros[True]:.2f} µs", flush=True)
    print(f"more time for a put: {statistics.median(more):+.1f} % ({min(more):+.1f} to {max(more):+.1f})")


if __name__ == "__main__":
    main()
