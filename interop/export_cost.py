#!/usr/bin/env python3
"""Times `export` and `import` of a prefix beside `snapshot save` and `snapshot restore`, and prints the medians.

    interop/export_cost.py --server target/dist/quorate
"""

import argparse
import os
import shutil
import statistics
import tempfile
from pathlib import Path

from groups.restore.recovery_export import fill, measured
from groups.restore.recovery_tools import Tools

PREFIX = "/tenants/a/"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the server's program")
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (%(default)s)")
    parser.add_argument("--value-bytes", type=int, default=256, help="size of each value, which is random (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (%(default)s)")
    options = parser.parse_args()
    rows: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory() as folder:
        work, server = Path(folder), options.server.absolute()
        tools = Tools(server, server, server, work)
        with tools.member("source") as source:
            fill(source.endpoint, ((f"{PREFIX}{number:09}", os.urandom(options.value_bytes)) for number in range(options.keys)))
            for _ in range(options.rounds):
                with tools.member("target") as target:
                    commands = {
                        "snapshot save": ["quoratectl", "--endpoints", source.endpoint, "snapshot", "save", "all.db"],
                        "snapshot restore": ["quorateutl", "snapshot", "restore", "all.db", "--data-dir", "restored"],
                        "export": ["quoratectl", "--endpoints", source.endpoint, "export", "--prefix", PREFIX, "a.export"],
                        "import": ["quoratectl", "--endpoints", target.endpoint, "import", "a.export", "--yes"],
                    }
                    for name, words in commands.items():
                        rows.setdefault(name, []).append(measured(tools, [server, *words]))
                for directory in ("target", "restored"):
                    shutil.rmtree(work / directory)
                for file in ("all.db", "a.export"):
                    (work / file).unlink()
    secs = {name: statistics.median(took for took, _ in rounds) for name, rounds in rows.items()}
    print("| command | time, s | peak memory, MB |\n|---|---|---|")
    for name, rounds in rows.items():
        print(f"| `{name}` | {secs[name]:.2f} | {max(memory for _, memory in rounds):.0f} |")
    ratio = (secs["export"] + secs["import"]) / (secs["snapshot save"] + secs["snapshot restore"])
    print(f"\nExport and import of {options.keys:,} keys take {ratio:.2f} times as long as the snapshot and its restore.")


if __name__ == "__main__":
    main()
