"""A member whose data are damaged, lost or rolled back heals itself. The tests are in healing/."""

import argparse
from pathlib import Path

from harness import gotests, install
from harness.report import Report

TESTS_MIN = 17
TIMEOUT_SECS = 1800


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    environment = {
        **gotests.with_both_servers(options, work),
        "QUORATE_CTL": str(options.ctl),
        "QUORATE_SERVER_UTL": str(options.utl),
        "QUORATE_APISERVER": str(install.kubernetes_server() / "kube-apiserver"),
    }
    gotests.check(report, "healing", install.GROUPS / "clusters/healing", environment, TESTS_MIN, TIMEOUT_SECS)
