"""The trouble of one member or one client stays its own. The tests are in bystanders/."""

import argparse
from pathlib import Path

from harness import gotests, install
from harness.report import Report

TESTS_MIN = 16
TIMEOUT_SECS = 1800
# The tests mount small volumes. In a namespace of their own that needs no root, and leaves no mount behind.
OWN_MOUNTS = ["unshare", "--map-root-user", "--mount"]


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    environment = {**gotests.with_both_servers(options, work), "QUORATE_CTL": str(options.ctl), "QUORATE_STRACE": str(install.strace())}
    if options.full:
        environment["QUORATE_APISERVER"] = str(install.kubernetes_server() / "kube-apiserver")
    select = [] if options.full else ["-test.skip=^Test(APIServerRestarts|Memory.*|Overload.*|TenantsBesideAFlood|TenantsEventsOfKubernetes)$"]
    gotests.check(report, "bystanders", install.GROUPS / "clusters/bystanders", environment, TESTS_MIN, TIMEOUT_SECS, select, OWN_MOUNTS)
