"""Reports of the simulator, clicked through in headless Chromium by browser/click.js.

As a program (`make lint`) it checks the types of the report's scripts, and lints them.
"""

import argparse
import shutil
import subprocess
import sys
from pathlib import Path

from harness import install
from harness.report import Problem, Report

PAGE = install.ROOT / "src/tools/report/page"
MARKUP = "</script><img/src=x/onerror=document.title=1><!--"
# More than 50,000 calls, and a last line that fails.
CROWDED = f"""title:   {MARKUP}
source:  a test
then:    nothing
cluster: 3 members, core
load:    7 register every 2ms padding 10

at 0s     put needle = {MARKUP}
at 10s    isolate m2
at 12s    heal
at 16s    kill m1
at 18s    start m1
at 45s    expect log of m3 has "{MARKUP}"
"""


def tools() -> Path:
    return install.node_with("playwright-core", install.GROUPS / "simulator/browser")


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    chromium = install.debian_tool("chromium", "chromium")
    (work / "crowded.scenario").write_text(CROWDED)
    install.run([str(options.sim), "demo"], "the demo", cwd=work)
    for words in ("crowded.scenario --report crowded.html", "demo.scenario --bug ack-before-fsync --reports all"):
        done = subprocess.run([options.sim, "scenario", *words.split()], cwd=work, capture_output=True, text=True)
        if "The report is in" not in done.stderr:
            raise Problem(f"scenario {words} has left no report:\n{done.stdout[-2000:]}{done.stderr}")
    clicked = subprocess.run(["node", "click.js", chromium, work, MARKUP], cwd=tools(), capture_output=True, text=True)
    for line in clicked.stdout.splitlines():
        verdict, name, *why = line.split("\t")
        report.check(f"browser: {name}", verdict == "ok", "\n".join(why))
    report.check("browser: the script has run to its end", clicked.returncode == 0, clicked.stderr)


def lint() -> None:
    folder = tools()
    shutil.rmtree(folder / "page", ignore_errors=True)
    shutil.copytree(PAGE, folder / "page")
    install.run(["node_modules/.bin/tsc"], "checking the types of src/tools/report/page and interop/groups/simulator/browser", cwd=folder)
    rules = [f"--deny={category}" for category in ("correctness", "suspicious")]
    # The rule asks for a copy of arrays that are sorted in place on purpose.
    command = ["node_modules/.bin/oxlint", *rules, "--allow=no-array-sort", "--no-ignore", "page", "click.js"]
    install.run(command, "linting src/tools/report/page and interop/groups/simulator/browser", cwd=folder)


if __name__ == "__main__":
    try:
        lint()
    except Problem as problem:
        sys.exit(str(problem))
