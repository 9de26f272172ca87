"""An import is a regression test: it fails with the settings of the incident, and passes with the proposed cure. Each
incident is staged on etcd, and real processes of etcd must agree with the simulator in both directions."""

import re
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from groups.simulator import incidents, real
from harness import install
from harness.report import Report

# Each staged incident, and the setting that cures it.
CURES = {
    "cures/short-freeze": "election-timeout", "cures/disk-stall": "election-timeout", "cures/tight-timeouts": "election-timeout",
    "cures/returning-follower": "pre-vote", "incidents/quota-full": "quota-backend-bytes",
    "incidents/lost-majority": None, "incidents/frozen-member": None,
}

# As in the workflow of docs/ci.md.
CI_SEEDS = 20


def check(report: Report, options: Namespace, work: Path) -> None:
    etcd = ["--real", str(install.etcd37())]

    def one(path: str, setting: str | None) -> None:
        name = Path(path).name
        staged = real.play(options, install.GROUPS / f"simulator/{path}.scenario", work, *etcd)
        if not report.check(f"{name} is staged", staged.returncode == 0, staged.stdout):
            return
        file, cured = work / f"imported-{name}.scenario", work / f"cured-{name}.scenario"
        done = incidents.run(options.sim, "import", *(work / f"{name}-0").glob("*.log"), "--save", file)
        words = f"The first change that keeps the budget: {setting}=" if setting else "found no setting to propose"
        if not report.check(f"{name}: {setting or 'no setting'} helps", done.returncode == 0 and words in done.stdout, done.stdout + done.stderr):
            return
        report.check(f"{name}: the replay matches the logs", "This is the incident: " in done.stdout, done.stdout)
        cured.write_text(file.read_text().replace("#option:", "option:"))
        for where, arguments in [("simulated", []), ("on etcd", etcd)]:
            done = real.play(options, file, work, *arguments)
            if arguments and done.returncode == 0:
                # Real members draw their election timers, so a fault of about one timeout does not always cost an election.
                done = real.play(options, file, work, *arguments, "--seed", "1", "--seeds", "2")
            report.check(f"{name}: the import fails {where}", done.returncode == 1 and "FAIL check=budget" in done.stdout, done.stdout)
            if setting:
                done = real.play(options, cured, work, *(arguments or ["--seeds", str(CI_SEEDS)]))
                report.check(f"{name}: its cure passes {where}", done.returncode == 0, done.stdout)
        if name == "short-freeze":
            [value] = re.findall(r"#option: +election-timeout (\d+)", file.read_text())
            done = real.play(options, file, work, *etcd, "--option", f"election-timeout={value}", "--seeds", "1")
            is_etcds = "0.0 elections instead of 1.0" in done.stdout and "real processes of etcd 3.7" in done.stdout
            report.check(f"{name}: what-if gives etcd's answer", done.returncode == 0 and is_etcds, done.stdout)

    with ThreadPoolExecutor(real.AT_A_TIME) as pool:
        for job in [pool.submit(one, path, setting) for path, setting in CURES.items() if report.wants(Path(path).name)]:
            job.result()
