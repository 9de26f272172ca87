"""Clients that write to a cluster without a pause, and remember what was acknowledged."""

import base64
import ctypes
import hashlib
import http.client
import itertools
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

from harness.machine import Host

PREFIX = "load/"
CALL_SECS_MAX = 2
# This limits each writer to about 80 puts a second.
PAUSE_SECS = 0.01


@dataclass(frozen=True)
class Ack:
    key: str
    revision: int
    at: float


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def value_of(key: str) -> str:
    """Between 64 bytes and 2 kB, because rows are stored in different ways by their size."""
    digest = hashlib.sha256(key.encode())
    return digest.hexdigest() * (1 + digest.digest()[0] % 32)


def enter_network(host: Host) -> None:
    """Moves the calling thread into the host's network."""
    with open(f"/proc/{host.pid}/ns/net") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def call(connection: http.client.HTTPConnection, path: str, body: dict[str, str], token: str | None = None) -> Any:
    connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
    response = connection.getresponse()
    text = response.read()
    if response.status != http.HTTPStatus.OK:
        raise http.client.HTTPException(text)
    return json.loads(text)


class Load:
    """Each put has a new key. After an error a writer goes to the next member, and does not repeat the put.

    The writers call from the network of `host`, and log in with the name and password of `login`.
    """

    def __init__(self, endpoints: list[str], writers: int, host: Host | None = None, login: tuple[str, str] | None = None) -> None:
        self.addresses = [endpoint.removeprefix("http://") for endpoint in endpoints]
        self.count, self.host, self.login = writers, host, login
        self.acks: list[Ack] = []
        self.is_over = threading.Event()

    def __enter__(self) -> Self:
        self.began = time.monotonic()
        self.pool = ThreadPoolExecutor(self.count)
        self.writers = [self.pool.submit(self._write, number) for number in range(self.count)]
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.ended = time.monotonic()
        self.is_over.set()
        self.pool.shutdown()
        for writer in self.writers:
            writer.result()

    def _write(self, writer: int) -> None:
        if self.host:
            enter_network(self.host)
        keys = (f"{PREFIX}{writer}/{number}" for number in itertools.count())
        for turn in itertools.count(writer):
            connection = http.client.HTTPConnection(self.addresses[turn % len(self.addresses)], timeout=CALL_SECS_MAX)
            try:
                token = self.login and call(connection, "auth/authenticate", {"name": self.login[0], "password": self.login[1]})["token"]
                while not self.is_over.wait(PAUSE_SECS):
                    key = next(keys)
                    header = call(connection, "kv/put", {"key": encoded(key), "value": encoded(value_of(key))}, token)["header"]
                    self.acks.append(Ack(key, int(header["revision"]), time.monotonic()))
            except (OSError, http.client.HTTPException):
                pass
            finally:
                connection.close()
            if self.is_over.wait(PAUSE_SECS):
                return

    def longest_pause_secs(self) -> float:
        """The longest time in which no writer got an acknowledgement."""
        times = sorted([self.began, *(ack.at for ack in self.acks), self.ended])
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def lost(self, kvs: list[dict[str, Any]]) -> list[Ack]:
        """The acknowledged puts that `kvs`, as etcdctl prints them in JSON, lack or have with another value or revision."""
        found = {(kv["key"], kv["value"], kv["mod_revision"]) for kv in kvs}
        return [ack for ack in self.acks if (encoded(ack.key), encoded(value_of(ack.key)), ack.revision) not in found]
