"""Runs the examples of the manual as they are printed, and compares their output with what the page shows."""

import os
import re
import subprocess
import textwrap
from collections.abc import Callable, Mapping

from harness.install import ROOT
from harness.machine import COMMAND_SECS_MAX, Machine
from harness.report import Report

MONTH = "(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"


def steps(page: str, text: str) -> list[tuple[str, str]]:
    """The one block of code in a page whose commands contain `text`: each command, with the output that the page shows."""
    blocks = []
    for language, indented in re.findall(r"^ *```(\w+)\n(.*?)^ *```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL):
        code = textwrap.dedent(indented)
        blocks.append(re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", code, re.MULTILINE) if language == "console" else [(code, "")])
    [found] = [each for each in blocks if any(text in command for command, _ in each)]
    return found


def block(page: str, text: str) -> str:
    """The commands of that block, or its whole text if it is a file."""
    return "".join(command for command, _ in steps(page, text))


def shows(output: str, line: str) -> bool:
    """In `line`, `…` stands for any text, and a number, an id or a month for any other one. The output may wrap it elsewhere."""
    wild = re.sub(r"\b[0-9a-f]{8,16}\b|\d+(\.\d+)?", "\0", " ".join(line.split()))
    wild = re.sub(rf"\b{MONTH}\b", "\1", wild)
    pieces = {"…": ".*", "\0": "[0-9a-f.]+", "\1": MONTH, " ": r"\s+"}
    return re.search("".join(pieces.get(letter, re.escape(letter)) for letter in wild), output) is not None


def run(host: Machine, command: str, given: str) -> subprocess.CompletedProcess[str]:
    if not re.search(r"^(curl|openssl) ", command, re.MULTILINE):
        return host.try_run("bash", "-ec", "cd /root\n" + command, given=given)
    # A clean system lacks these two programs.
    return subprocess.run(
        [*host.network_only(), "bash", "-ec", command], cwd=host.root / "root", env={"PATH": os.environ["PATH"]},
        input=given, capture_output=True, text=True, timeout=COMMAND_SECS_MAX,
    )


def follow(report: Report, host: Machine, page: str, text: str, own: Mapping[str, str] | None = None, given: str = "") -> str:
    """Runs a block in /root, and returns its output. `own` has what a reader must replace, and `given` is what the reader types."""
    return follow_with(report, lambda command: run(host, command, given), page, text, own, f" on {host.name}")


def follow_with(
    report: Report, execute: Callable[[str], subprocess.CompletedProcess[str]], page: str, text: str, own: Mapping[str, str] | None = None, place: str = "",
) -> str:
    """Runs each command of a block with `execute`, and returns their output."""
    said = ""
    for printed, result in steps(page, text):
        command, shown = printed, result
        for example, value in (own or {}).items():
            command, shown = command.replace(example, value), shown.replace(example, value)
        done = execute(command)
        output = done.stdout + done.stderr
        # The status of doctor is its verdict.
        has_status = "quoratectl doctor" in command or (done.returncode != 0) == bool(re.search("Error(:| from server) ", shown))
        missing = [line for line in shown.splitlines() if not shows(output, line)]
        title = f"{page}{place}: {textwrap.shorten(printed, 90)}"
        report.check(title, has_status and not missing, f"exit {done.returncode}; not shown: {missing}\n{output}")
        said += output
    return said
