"""Plain HTTP, mainly the JSON gateway, and gRPC's standard services: Go tests in http/ compare every response of etcd 3.7
and quorate."""

from harness import gotests, install

# Number of Go tests.
TESTS_MIN = 33


def check(report, options, work):
    environment = gotests.with_both_servers(options, work)
    gotests.check(report, "http", install.GROUPS / "api/http", environment, TESTS_MIN)
