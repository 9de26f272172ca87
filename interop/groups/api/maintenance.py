"""Maintenance: Go tests in maintenance/ compare every field of every response of etcd 3.7 and quorate."""

from harness import gotests, install

# Number of Go tests.
TESTS_MIN = 4


def check(report, options, work):
    environment = gotests.with_both_servers(options, work)
    gotests.check(report, "maintenance", install.GROUPS / "api/maintenance", environment, TESTS_MIN)
