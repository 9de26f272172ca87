"""A small service for `quorate-sim scenario … -- python registry.py [MISTAKE]`. It registers itself under a lease, writes
orders, and keeps a cache of them. With an argument it makes that one mistake."""

import contextlib
import itertools
import os
import queue
import sys
import threading
import time
from urllib.parse import urlsplit

import etcd3  # type: ignore[import-not-found,import-untyped,unused-ignore]

PAUSE_SECS = 0.3
MISTAKE = "".join(sys.argv[1:])
ENDPOINT = urlsplit(os.environ["ETCD_ENDPOINTS"].split(",")[0])
went_back = threading.Event()


def connect() -> etcd3.Etcd3Client:
    return etcd3.client(ENDPOINT.hostname, ENDPOINT.port, timeout=1)


def register() -> None:
    client, lease = connect(), None
    while True:
        with contextlib.suppress(Exception):
            if lease is None:
                granted = client.lease(5)
                client.put("/services/shop", "here", lease=granted)
                lease = granted
            if lease.refresh()[0].TTL <= 0 and MISTAKE != "dead-lease":
                lease = None
        time.sleep(1)


def cache() -> None:
    following = 0
    while True:
        client = connect()
        if MISTAKE != "stale-watch":
            client.watcher._metadata = (("hasleader", "true"),)
        with contextlib.suppress(Exception):
            if not following or MISTAKE != "compacted-revision":
                following = client.get_prefix_response("/orders/").header.revision + 1
            responses: queue.Queue[etcd3.watch.WatchResponse | Exception] = queue.Queue()
            client.add_watch_prefix_callback("/orders/", responses.put, start_revision=following)
            while not went_back.is_set():
                with contextlib.suppress(queue.Empty):
                    response = responses.get(timeout=PAUSE_SECS)
                    if isinstance(response, Exception):
                        break
                    following = response.header.revision + 1
            went_back.clear()
        if MISTAKE == "never-watched-again":
            return
        client.close()
        time.sleep(PAUSE_SECS)


def order() -> None:
    client, number, revision = connect(), 0, 0
    for attempt in itertools.count():
        try:
            told = client.put(f"/orders/{attempt if MISTAKE == 'written-twice' else number}", f"order {number}").header.revision
            if told <= revision:
                went_back.set()
            number, revision = number + 1, told
        except Exception:
            if MISTAKE == "gave-up":
                return
        time.sleep(PAUSE_SECS)


for job in (register, cache, order):
    threading.Thread(target=job, daemon=True).start()
threading.Event().wait()
