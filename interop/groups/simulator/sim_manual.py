"""The simulator as its users get it: from the packages, with the examples of the manual.

An example is a line `$ quorate-sim …` in a block `console`, and the lines after it are its output. There `…` stands for any
text, and a number for any number: each change of the simulator gives the seeds other runs.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from groups.packaging.packages import run
from harness import install
from harness.install import ROOT
from harness.report import Report

PAGES = ["README.md", "docs/simulation.md", "docs/ci.md"]
# It stands for the scenarios of the project, and for those of a user.
SCENARIO = "F-20-a-stale-read-after-a-pause.scenario"


def examples(page: Path) -> Iterator[tuple[list[str], str]]:
    """The commands of the simulator in a page, each with its output. Those of other commands need files of their user."""
    for block in re.findall(r"```console\n(.*?)```", page.read_text(), re.DOTALL):
        for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = example.partition("\n")
            if command.startswith("make demo"):
                yield ["quorate-sim", "demo", "--report", "target/demo.html"], output
            elif re.match(r"quorate-sim (demo|run|soak|merge|scenario scenarios)\b", command) and "--real" not in command:
                yield shlex.split(command, comments=True), output


def shortened(command: str, is_full: bool) -> str:
    """Long soaks are left to `make soak`. A search for a bug keeps its seeds, so that it does not depend on luck."""
    return command if "--bug" in command else re.sub(r"--(seeds|minutes) \d+", f"--seeds {10 if is_full else 2}", command)


def pattern_of(output: str) -> str:
    pieces = {"…\n": r"(.*\n)*?", "…": ".*"}
    return "".join(
        pieces.get(piece) or (r"[\d.]+" if piece[0].isdigit() else " +" if piece[0] == " " else re.escape(piece))
        for piece in re.findall(r"^…\n|…|\d+(?:\.\d+)?| +|.|\n", output, re.MULTILINE)
    )


def check_examples(report: Report, programs: Path, work: Path, is_full: bool) -> None:
    (work / "scenarios").mkdir(parents=True)
    shutil.copy(ROOT / "scenarios" / SCENARIO, work / "scenarios")
    environment = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}"}
    for page in PAGES:
        found = list(examples(ROOT / page))
        report.check(f"{page} has examples", bool(found))
        for words, output in found:
            command = shortened(shlex.join(words), is_full)
            done = subprocess.run(shlex.split(command), cwd=work, env=environment, capture_output=True, text=True)
            is_right = done.returncode == int("--bug" in words) and re.match(pattern_of(output), done.stdout) is not None
            report.check(f"{page}: {command}", is_right, f"exit {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-1000:]}")


def check_workflow(report: Report, tarball: Path, work: Path) -> None:
    [workflow] = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/ci.md").read_text(), re.DOTALL)
    (work / "incidents").mkdir(parents=True)
    shutil.copy(ROOT / "scenarios" / SCENARIO, work / "incidents")
    steps = "\n".join(re.findall(r"- run: (.*)", workflow)).replace("${{ vars.QUORATE_TARBALL }}", tarball.as_uri())
    report.check("the commands of the workflow pass", *run("bash", "-eo", "pipefail", "-c", shortened(steps, False), cwd=work))
    cases = list(ElementTree.parse(work / "results/junit.xml").iter("testcase"))
    report.check("the workflow leaves its results", len(cases) == 2 and (work / "results/index.html").exists(), cases)


def check_packages(report: Report, packages: Path, work: Path) -> None:
    [deb], [rpm] = packages.glob("quorate-sim_*.deb"), packages.glob("quorate-sim-*.rpm")
    install.run(["dpkg-deb", "--extract", str(deb), str(work / "deb")], "unpacking the Debian package")
    install.run(["rpm", "--force-debian", "--nodeps", "--root", str(work / "rpm"), "--install", str(rpm)], "installing the rpm")
    for kind in ("deb", "rpm"):
        usr = work / kind / "usr"
        report.check(f"{kind}: its simulator plays its scenario", *run(usr / "bin/quorate-sim", "scenario", usr / "share/quorate-sim/scenarios" / SCENARIO))
        report.check(f"{kind}: it has the licence of madsim", "madsim" in (usr / "share/doc/quorate-sim/copyright").read_text())
    [server] = packages.glob("quorate_*.deb")
    listed = install.run(["dpkg-deb", "--contents", str(server)], "listing the server's package")
    report.check("deb: the server's package has no simulator", "quorate-sim" not in listed, listed)


def check_hooks(report: Report) -> None:
    """Asks cargo for the features of each build that `make packages` starts."""
    commands = install.run(["make", "--directory", str(ROOT), "--dry-run", "packages"], "make --dry-run", env={"PATH": os.environ["PATH"]})
    has_hooks = {}
    for selection in re.findall(r"cargo build --profile dist (.*)", commands):
        features = install.run([install.cargo(), "tree", *selection.split(), "--edges=normal", "--format={p} {f}"], "cargo tree", cwd=ROOT)
        has_hooks[re.findall(r"-p (\S+)", selection)[0]] = bool(re.search(r"quorate-runtime .*simulation", features))
    report.check("only the simulator is built with its hooks", has_hooks == {"quorate": False, "quorate-sim": True}, has_hooks)


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    install.debian_tool("rpmbuild", "rpm")
    install.debian_tool("curl", "curl")
    check_hooks(report)
    make = ["make", "--directory", str(ROOT), "dist", "deb", "rpm", f"BINARY={options.server}", f"SIM_BINARY={options.sim}"]
    install.run(make, "make dist deb rpm", env={**os.environ, "CARGO_TARGET_DIR": str(work)})
    check_packages(report, work / "packages", work)
    [tarball] = (work / "packages").glob("*.tar.gz")
    check_workflow(report, tarball, work / "workflow")
    (work / "tarball").mkdir()
    install.run(["tar", "-xzf", str(tarball), "--strip-components=1"], "unpacking the tarball", cwd=work / "tarball")
    install.run([str(work / "tarball/install.sh")], "install.sh", env={**os.environ, "DESTDIR": str(work / "system")})
    check_examples(report, work / "system/usr/local/bin", work / "examples", options.full)
