"""Locks and elections: Go tests in concurrency/ compare every field of every response of etcd 3.7 and quorate."""

from harness import gotests, install

# Number of Go tests.
TESTS_MIN = 6


def check(report, options, work):
    environment = gotests.with_both_servers(options, work)
    gotests.check(report, "concurrency", install.GROUPS / "api/concurrency", environment, TESTS_MIN)
