"""The two test files of docs/testing.md, as printed, each in a project of its own."""

import argparse
import os
import shutil
import subprocess
from pathlib import Path

from groups.packaging.pages import block
from harness import install
from harness.report import Report

PAGE = "testing.md"
SECS_MAX = 600


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    (work / "bin").mkdir()
    (work / "bin" / "quorate").symlink_to(Path(options.server).resolve())
    environment = {**os.environ, "PATH": f"{work / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    for name in ("go.mod", "go.sum"):
        shutil.copy(install.INTEROP / name, work)
    for file, text, command, passed in [
        ("store_test.go", "func startStore", [install.go(), "test", "-count=1", "-v", "."], "--- PASS: TestColour"),
        ("test_store.py", "def store(", [install.python_with("pytest"), "-m", "pytest"], "1 passed"),
    ]:
        (work / file).write_text(block(PAGE, text))
        done = subprocess.run(command, cwd=work, env=environment, capture_output=True, text=True, timeout=SECS_MAX, check=False)
        report.check(f"{PAGE}: {file} passes", done.returncode == 0 and passed in done.stdout, done.stdout + done.stderr)
