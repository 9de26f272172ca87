#!/usr/bin/env python3
"""Measures puts with the archive beside without it, in alternating rounds, and prints the medians.

    interop/archive_cost.py --server target/dist/quorate --bench target/dist/quorate-bench
"""

import argparse
import shutil
import statistics
import tempfile
from pathlib import Path

from groups.restore.recovery_tools import Tools, metric


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the server's program")
    parser.add_argument("--bench", type=Path, required=True, help="quorate-bench")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (%(default)s)")
    parser.add_argument("--duration", default="5s", help="length of each measurement (%(default)s)")
    options = parser.parse_args()
    rows: dict[str, list[list[float]]] = {"without": [], "with": []}
    with tempfile.TemporaryDirectory() as folder:
        work, server = Path(folder), options.server.absolute()
        tools = Tools(server, server, server, work)
        for _ in range(options.rounds):
            for name, flags in [("without", []), ("with", ["--archive", str(work / "archive")])]:
                with tools.member("member", *flags) as member:
                    address, pid = member.endpoint.removeprefix("http://"), member.server_pid()
                    load = ["put", "--endpoints", address, "--server-pid", pid, "--duration", options.duration, "--json"]
                    result = tools.run([options.bench.absolute(), *load]).json()
                    lag_secs = metric(member, "quorate_archive_lag_seconds") if flags else 0
                latency = result["latency"]
                rows[name].append([result["per_second"], latency["p50_us"] / 1000, latency["p99_us"] / 1000, result["server"]["cpu_us_per_op"], lag_secs])
                for directory in ("member", "archive"):
                    shutil.rmtree(work / directory, ignore_errors=True)
    print("| archive | puts/s | p50, ms | p99, ms | CPU per put, µs | lag at the end, s |\n|---|---|---|---|---|---|")
    for name, rounds in rows.items():
        rate, *others = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {name} | {rate:,.0f} | " + " | ".join(f"{figure:.2f}" for figure in others) + " |")


if __name__ == "__main__":
    main()
