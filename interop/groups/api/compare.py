"""All services: Go tests in compare/ send the same requests to etcd 3.7 and to quorate, and compare every field of
every response. Some requests come from a list, others are generated from a seed."""

import os

from harness import gotests, install

# Number of Go tests. Each test of a situation makes one attempt.
TESTS_MIN = 60
# The full form sends 100,000 requests, and 400,000 of users whose rights change.
TIMEOUT_SECS = {False: 300, True: 3600}
# The short form mostly waits: for members that start, and for calls that time out.
AT_A_TIME = {False: 5, True: 2}


def check(report, options, work):
    environment = gotests.with_both_servers(options, work)
    for chosen in ("QUORATE_COMPARE_SEED", "QUORATE_COMPARE_COUNT"):
        environment[chosen] = os.environ.get(chosen, "")
    gotests.check(
        report, "compare", install.GROUPS / "api/compare", environment, TESTS_MIN, timeout_secs=TIMEOUT_SECS[options.full],
        select=[f"-test.parallel={AT_A_TIME[options.full]}"],
    )
