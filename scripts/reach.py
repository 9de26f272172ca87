#!/usr/bin/env python3
"""Prints the lines of the core, the API and the backup that a soak never executes.

    scripts/reach.py SIMULATOR MINUTES FIRST_SEED

The simulator must have been built with scripts/counted.sh, as `make reach` does, in the present folder.
The minutes are CPU minutes of that build.
"""

import argparse
import itertools
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

FOLDERS = ("src/core/", "src/server/api/", "src/server/lifecycle/", "src/backup/")
# Each has counters of its own. Threads would share theirs, and lose counts.
PROCESSES = 2

# For each file: whether each of its lines with code has run.
Lines = dict[str, dict[int, bool]]


def llvm_tool(name: str) -> str:
    """The format of the counts changes with LLVM, so the tool must have the version that rustc contains."""
    about = subprocess.run(["rustc", "-vV"], capture_output=True, text=True, check=True).stdout
    version = re.findall(r"LLVM version: (\d+)", about)[0]
    if not shutil.which(f"{name}-{version}"):
        subprocess.run(f"apt-get update && apt-get install -y llvm-{version}", shell=True, check=True)
    return f"{name}-{version}"


def soak(simulator: Path, minutes: int, first: int, counts: Path) -> bool:
    """Leaves the counts in the folder `counts`. False if a seed has failed."""
    words = [str(simulator), "soak", "--jobs", "1", "--reduce-runs", "0", "--first", str(first), "--minutes", str(max(1, minutes // PROCESSES))]
    environment = {"LLVM_PROFILE_FILE": f"{counts}/%p.profraw"}
    shards = [
        subprocess.Popen([*words, "--shard", f"{number}/{PROCESSES}", "--reports", str(counts / "shards")], env=environment, stdout=subprocess.PIPE, text=True)
        for number in range(PROCESSES)
    ]
    for shard in shards:
        output = shard.communicate()[0]
        print(*(line for line in output.splitlines() if line.startswith(("FAIL", "replay:", "runs "))), sep="\n", file=sys.stderr)
    return all(shard.returncode == 0 for shard in shards)


def read(simulator: Path, counts: Path) -> Lines:
    merged = counts / "all.profdata"
    subprocess.run([llvm_tool("llvm-profdata"), "merge", "-sparse", "-o", merged, *counts.glob("*.profraw")], check=True)
    export = [llvm_tool("llvm-cov"), "export", "-format=lcov", "-skip-functions", f"-instr-profile={merged}", str(simulator)]
    files: Lines = {}
    lines: dict[int, bool] = {}
    for record in subprocess.run(export, capture_output=True, text=True, check=True).stdout.splitlines():
        if record.startswith("SF:"):
            lines, name = {}, os.path.relpath(record[3:])
            # Helpers of the unit tests are no part of the product.
            if name.startswith(FOLDERS) and "/test_" not in name:
                files[name] = lines
        elif record.startswith("DA:"):
            number, count = record[3:].split(",")
            lines[int(number)] = count != "0"
    return files


def missed(lines: dict[int, bool]) -> int:
    return len(lines) - sum(lines.values())


def report(files: Lines) -> None:
    for name, lines in sorted(files.items(), key=lambda file: -missed(file[1])):
        runs = [list(run) for has_run, run in itertools.groupby(sorted(lines), key=lines.__getitem__) if not has_run]
        if runs:
            print(f"{name}: {missed(lines)} of {len(lines)}:", *(f"{run[0]}-{run[-1]}" if len(run) > 1 else run[0] for run in runs))
    for folder in (*FOLDERS, "src/"):
        within = [lines for name, lines in files.items() if name.startswith(folder)]
        never, total = sum(map(missed, within)), sum(map(len, within))
        print(f"{folder:24} {never} of {total} lines never ran: {100 * never / total:.1f} %")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("simulator", type=Path)
    parser.add_argument("minutes", type=int)
    parser.add_argument("first", type=int)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as counts:
        has_passed = soak(options.simulator, options.minutes, options.first, Path(counts))
        report(read(options.simulator, Path(counts)))
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
