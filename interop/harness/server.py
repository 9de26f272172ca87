"""Starts and stops a server process with a single member: Debian's etcd or quorate. Both take etcd's flags.

The caller chooses the ports. So both servers can run one after the other on the same addresses, and their outputs
contain the same addresses.
"""

import errno
import itertools
import json
import os
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from harness.report import Problem

# The log line of a server that is ready: of quorate and etcd since 3.5, of etcd 3.4, and of older releases.
READY_LINES = ("ready to serve client requests", "serving client traffic insecurely", "serving client traffic securely", "etcdserver: published {")
START_TIMEOUT_SECS = 30
STOP_TIMEOUT_SECS = 20


# These ports are below the range that the system uses for outgoing connections. Otherwise such a connection could take
# the port of a stopped member. The Go tests use the ports above these (ports/ports.go).
PORTS_COUNT = 10000
FIRST_PORT, FIRST_GO_PORT = 10000, 20000


def port_shares(index: int, count: int) -> dict[str, str]:
    """The variables that give one of `count` parallel processes its own part of the ports."""
    size = PORTS_COUNT // count
    firsts = {"QUORATE_PYTHON_PORTS": FIRST_PORT + index * size, "QUORATE_PORTS": FIRST_GO_PORT + index * size}
    return {name: f"{first}-{first + size - 1}" for name, first in firsts.items()}


def _own_ports() -> Iterator[int]:
    first, last = map(int, (port_shares(0, 1) | os.environ)["QUORATE_PYTHON_PORTS"].split("-"))
    count = last - first + 1
    return itertools.cycle(first + (os.getpid() * 64 + at) % count for at in range(count))


_PORTS = _own_ports()


def free_ports(count):
    """Returns TCP ports that are free on the loopback address now."""
    return [next(port for port in _PORTS if _is_free(port)) for _ in range(count)]


def _is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
        return True


class Server:
    """A server with a single member. `prefix` is put before its command, for example strace and its flags."""

    def __init__(self, binary, data_dir, ports, flags=(), prefix=()):
        self.binary = str(binary)
        self.data_dir = Path(data_dir)
        self.client_port, self.peer_port = ports
        self.flags = list(flags)
        self.prefix = list(prefix)
        self.log_path = self.data_dir.with_name(self.data_dir.name + ".log")
        self.process = None
        self._log_start = 0

    @property
    def endpoint(self):
        return f"http://127.0.0.1:{self.client_port}"

    @property
    def wal_dir(self):
        return self.data_dir / "member" / "wal"

    def command(self):
        peer = f"http://127.0.0.1:{self.peer_port}"
        return [
            *self.prefix,
            self.binary,
            "--name", "m1",
            "--data-dir", str(self.data_dir),
            "--listen-client-urls", self.endpoint,
            "--advertise-client-urls", self.endpoint,
            "--listen-peer-urls", peer,
            "--initial-advertise-peer-urls", peer,
            "--initial-cluster", f"m1={peer}",
            *self.flags,
        ]

    def spawn(self):
        """Starts the process without waiting until it is ready."""
        if self.process is not None:
            raise Problem(f"{self.binary} is already running")
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("ETCD_", "ETCDCTL_"))}
        with open(self.log_path, "ab") as log:
            self._log_start = log.tell()
            self.process = subprocess.Popen(
                self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
            )

    def start(self):
        self.spawn()
        self.wait_ready()
        return self

    def wait_ready(self):
        """Waits until the log says that the server is ready, and until the cluster's version is decided.

        After that the start adds no more entries to the Raft log, so tests can compare Raft indexes. Both checks add no
        entry either, unlike `/health` of etcd 3.4.
        """
        deadline = time.monotonic() + START_TIMEOUT_SECS
        while time.monotonic() < deadline:
            status = self.process.poll()
            if status is not None:
                self.process = None
                raise Problem(f"{self.binary} exited with status {status} while starting\n{self.log_tail()}")
            log = self.log_text()
            if any(line in log for line in READY_LINES) and self._cluster_version_decided():
                return
            time.sleep(0.02)
        tail = self.log_tail()
        self.kill()
        raise Problem(f"{self.binary} is not ready after {START_TIMEOUT_SECS} s\n{tail}")

    def _cluster_version_decided(self):
        try:
            with urllib.request.urlopen(self.endpoint + "/version", timeout=2) as response:
                return json.load(response).get("etcdcluster", "not_decided") != "not_decided"
        except (OSError, ValueError):
            return False

    def server_pid(self):
        """The process id of the server itself, even if it runs under a prefix such as strace."""
        if not self.prefix:
            return self.process.pid
        outer = self.process.pid
        children = Path(f"/proc/{outer}/task/{outer}/children").read_text().split()
        if len(children) != 1:
            raise Problem(f"expected one child of {self.prefix[0]} (process {outer}), found {children}")
        return int(children[0])

    def stop(self):
        """Stops the server with SIGTERM, and returns its exit status."""
        return self._end(signal.SIGTERM)

    def kill(self):
        """Kills the server with SIGKILL."""
        return self._end(signal.SIGKILL)

    def _end(self, signal_number):
        if self.process is None:
            return None
        process, pid = self.process, self.server_pid() if self.process.poll() is None else None
        if pid is not None:
            os.kill(pid, signal_number)
        try:
            status = process.wait(STOP_TIMEOUT_SECS)
        except subprocess.TimeoutExpired:
            os.kill(pid, signal.SIGKILL)
            process.wait()
            self.process = None
            raise Problem(
                f"{self.binary} did not end within {STOP_TIMEOUT_SECS} s of signal {signal_number}\n{self.log_tail()}"
            ) from None
        self.process = None
        return status

    def log_text(self):
        """The log of the current process, or of the last one if none is running."""
        if not self.log_path.exists():
            return ""
        with open(self.log_path, "rb") as log:
            log.seek(self._log_start)
            return log.read().decode("utf-8", "replace")

    def log_tail(self, lines=15):
        return "\n".join([f"-- last lines of {self.log_path}:", *self.log_text().splitlines()[-lines:]])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # If the `with` block has failed, the server may still be running.
        self.kill()
