"""The threads of the failover programs, and the wait for their results."""

import threading
import time
import traceback

from checks import check, fail

# How long a failing call is repeated; far longer than an election.
PATIENCE_SECS = 30


class Worker(threading.Thread):
    """A thread that repeats `step` until it is stopped. An exception in it is a failed check."""

    def __init__(self, connection):
        super().__init__(daemon=True)
        self.connection, self.go_on = connection, True

    def run(self):
        try:
            while self.go_on:
                self.step()
        except Exception:
            fail(f"{type(self).__name__} ended early", traceback.format_exc()[-1500:])

    def end(self):
        self.go_on = False
        self.join(PATIENCE_SECS)


def wait_until(name, condition):
    """Waits until `condition` holds, and checks it. The time limit is longer than a new leader keeps an expired lease."""
    deadline = time.monotonic() + PATIENCE_SECS
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.05)
    check(name, condition(), True)
