"""The v2 API: Go tests in v2/ send the same requests to etcd 3.4 and to quorate, and compare status, headers and body of
every response. Some requests come from a list, others are generated from a seed. Then the PyPI client `python-etcd`."""

import os

from groups.libraries import clients
from harness import gotests, install

# Number of Go tests.
TESTS_MIN = 12


def check(report, options, work):
    environment = {
        "QUORATE_SERVER": str(options.server),
        "QUORATE_SERVER_FLAGS": " ".join(options.server_flags),
        "QUORATE_ETCD34": str(install.etcd()),
        "QUORATE_INTEROP_FULL": "1" if options.full else "",
        "TMPDIR": str(work),
    }
    for chosen in ("QUORATE_V2_SEED", "QUORATE_V2_COUNT"):
        environment[chosen] = os.environ.get(chosen, "")
    gotests.check(report, "v2", install.GROUPS / "api/v2", environment, TESTS_MIN)
    report.test(check_python, options, work)


def check_python(report, options, work):
    python, program = str(install.python_with("python-etcd")), str(install.CLIENTS / "python" / "v2.py")
    clients.check_calls(report, options, work, "python-etcd", lambda server: [python, program, "127.0.0.1", str(server.client_port)])
