"""Checks the plan of `make nightly`, and runs its script in a small repository with a fake `make` and simulator."""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from harness.install import INTEROP, ROOT
from harness.report import Report

MINUTES_MAX, SOAK_CPU_MINUTES_MIN = 150, 16
WEEK = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
PLAN = "each 1 build\nmon 2 first\nmon 3 second\ntue 4 other\nwed 7 night-soak\n"
# It notes its last argument. FAILS and HANGS name the targets that do so.
MAKE = """#!/bin/sh
echo "$2" >>"$CALLS"
if [ "$2" = "$HANGS" ]; then exec python3 -c 'print("hanging", flush=True); import time; time.sleep(60)'; fi
[ "$2" != "$FAILS" ]
"""


def check_plan(report: Report) -> None:
    printed = subprocess.check_output([ROOT / "scripts/nightly.sh", "--plan"], text=True, env=os.environ | {"DAY": "all"})
    nights = {text[:3]: {part: int(minutes) for minutes, part in re.findall(r"(?m)^ +(\d+) +(\S+)$", text)} for text in re.split(r"\n(?=\w)", printed)}
    sums = {day: sum(parts.values()) for day, parts in nights.items()}
    report.check(f"each night is planned for at most {MINUTES_MAX} minutes", list(sums) == WEEK and max(sums.values()) <= MINUTES_MAX, sums)
    rows = [line.split() for line in (ROOT / "scripts/nightly.txt").read_text().splitlines() if line and not line.startswith("#")]
    wrong = [row for row in rows if len(row) != 3 or row[0] not in ("each", *WEEK) or not row[1].isdigit() or int(row[1]) == 0]
    report.check("each row has a day, minutes and a part", not wrong, wrong)
    names = subprocess.check_output([sys.executable, INTEROP / "interop.py", "--list-parts"], text=True).split()
    planned = {part.removeprefix("interop-full-") for parts in nights.values() for part in parts if part.startswith("interop-full-")}
    report.check("the week has exactly the parts of interop", planned == set(names), planned ^ set(names))
    lacking = [day for day, parts in nights.items() if 2 * parts.get("night-soak", 0) < SOAK_CPU_MINUTES_MIN or "interop-full-judge" not in parts]
    report.check(f"each night has the judge, and a soak of {SOAK_CPU_MINUTES_MIN} CPU minutes on two cores", not lacking, lacking)


class Checkout:
    def __init__(self, work: Path) -> None:
        self.home, self.target, self.calls = work / "checkout", work / "target", work / "calls"
        for file, text in [(work / "bin/make", MAKE), (self.target / "debug/quorate-sim", '#!/bin/sh\necho "$*" >>"$CALLS"\n')]:
            file.parent.mkdir(parents=True)
            file.write_text(text)
            file.chmod(0o755)
        self.home.mkdir()
        shutil.copy(ROOT / "scripts/nightly.sh", self.home)
        (self.home / "nightly.txt").write_text(PLAN)
        self.environment = {"PATH": f"{work / 'bin'}:{os.environ['PATH']}", "CALLS": str(self.calls), "DAY": "mon"}
        self.git("init")
        self.git("add", ".")
        self.commit()

    def git(self, *words: str) -> None:
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@b", *words], cwd=self.home, env=self.environment, check=True, capture_output=True)

    def commit(self) -> None:
        self.git("commit", "--allow-empty", "--message=a")

    def start(self, *parts: str, **variables: str) -> subprocess.Popen[str]:
        self.calls.write_text("")
        return subprocess.Popen(
            ["./nightly.sh", self.target, *parts], cwd=self.home, env=self.environment | variables, text=True, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )

    def expect(self, report: Report, name: str, running: subprocess.Popen[str], status: int, *calls: str) -> None:
        output, _ = running.communicate(timeout=120)
        found = (running.returncode, *self.calls.read_text().splitlines())
        report.check(name, found == (status, *calls), f"{found}\n{output}")


def check_script(report: Report, work: Path) -> None:
    c = Checkout(work)
    c.expect(report, "a night runs its parts in order, also after a failure", c.start(FAILS="first"), 1, "build", "first", "second")
    c.expect(report, "a second run repeats only the failed part", c.start(), 0, "first")
    for file in (c.target / "nightly").iterdir():
        os.utime(file, (time.time() - 21 * 3600,) * 2)
    c.expect(report, "the next night uses no result of this one", c.start(DAY="Tue"), 0, "build", "other")
    c.expect(report, "an unknown day is refused", c.start(DAY="someday"), 2)
    c.expect(report, "a soak runs for its minutes", c.start("night-soak", FIRST="5"), 0, "server-with-bugs", "soak --first 5 --minutes 7 --jobs 2")
    c.commit()
    hanging = c.start(HANGS="first")
    assert hanging.stdout is not None
    next(line for line in hanging.stdout if line == "hanging\n")
    os.killpg(hanging.pid, signal.SIGINT)
    c.expect(report, "a new commit begins anew, and Ctrl-C starts no further part", hanging, 130, "build", "first")
    c.expect(report, "the same command continues with the interrupted part", c.start(), 0, "first", "second")
    (c.home / "edit").touch()
    for name in ("with uncommitted changes a part runs again", "a result with uncommitted changes is not used"):
        c.expect(report, name, c.start("second"), 0, "second")


def check(report: Report, _options: argparse.Namespace, work: Path) -> None:
    report.test(check_plan)
    report.test(check_script, work)
