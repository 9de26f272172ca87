"""Makes the calls of the group `judge` with a PyPI client: `judged.py etcd3|aetcd|etcd3gw`.

groups/clusters/judge/worker.go describes the orders and the responses. Each client has its own virtual environment, so
only the chosen one is imported. No watch is started again: few programs do that.
"""

import asyncio
import importlib
import os
import queue
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

THREADS = 200
LOCK_TTL_SECS = 60


def address(url):
    host, port = url.removeprefix("http://").split(":")
    return {"host": host, "port": int(port)}


class Etcd3:
    def __init__(self, url, timeout):
        self.client = library.client(**address(url), timeout=timeout)

    def put(self, key, size):
        self.client.put(key, os.urandom(int(size)))

    def get(self, key):
        self.client.get(key)

    def list(self, prefix):
        list(self.client.get_prefix(prefix))

    def lock(self, name):
        lock = self.client.lock(name, ttl=LOCK_TTL_SECS)
        if not (lock.acquire() and lock.release()):
            raise RuntimeError("a free lock was refused")

    def renew(self, lease):
        list(self.client.refresh_lease(int(lease)))

    def watch(self, key):
        for event in self.client.watch(key, prev_kv=True)[0]:
            yield event.value


class Etcd3gw(Etcd3):
    def __init__(self, url, timeout):
        self.client = library.client(**address(url), timeout=timeout, api_path="/v3/")

    def renew(self, lease):
        library.Lease(int(lease), self.client).refresh()

    def watch(self, key):
        for event in self.client.watch(key, prev_kv=True)[0]:
            yield event["kv"]["value"]


class Aetcd:
    loop = asyncio.new_event_loop()

    def __init__(self, url, timeout, user=None, password=None):
        self.client = library.Client(**address(url), timeout=timeout, username=user, password=password)

    def run(self, call):
        return asyncio.run_coroutine_threadsafe(call, self.loop).result()

    def put(self, key, size):
        self.run(self.client.put(key.encode(), os.urandom(int(size))))

    def get(self, key):
        self.run(self.client.get(key.encode()))

    def list(self, prefix):
        self.run(self.client.get_prefix(prefix.encode()))

    def lock(self, name):
        lock = self.client.lock(name.encode(), ttl=LOCK_TTL_SECS)
        if not (self.run(lock.acquire()) and self.run(lock.release())):
            raise RuntimeError("a free lock was refused")

    def renew(self, lease):
        self.run(self.client.refresh_lease(int(lease)))

    def watch(self, key):
        values = queue.SimpleQueue()

        async def follow():
            async for event in await self.client.watch(key.encode(), prev_kv=True):
                values.put(event.kv.value)

        following = asyncio.run_coroutine_threadsafe(follow(), self.loop)
        following.add_done_callback(lambda _: values.put(None))
        yield from iter(values.get, None)
        following.result()


def say(*words):
    os.write(1, (" ".join(" ".join(words).split())[:300] + "\n").encode())


def obey(order, name, verb, *arguments):
    try:
        if verb == "connect":
            url, timeout_ms, *login = arguments
            clients[name] = Client(url, int(timeout_ms) / 1000, *login)
        elif verb == "watch":
            for value in clients[name].watch(*arguments):
                say(order, "event", value.split(b" ")[0].decode())
            raise RuntimeError("its iterator has ended")
        else:
            getattr(clients[name], verb)(*arguments)
        say(order, "ok")
    except Exception as error:
        say(order, "error", repr(error))


library, clients = importlib.import_module(sys.argv[1]), {}
Client = {"etcd3": Etcd3, "aetcd": Aetcd, "etcd3gw": Etcd3gw}[sys.argv[1]]
threading.Thread(target=Aetcd.loop.run_forever, daemon=True).start()
pool = ThreadPoolExecutor(THREADS)
for line in sys.stdin:
    pool.submit(obey, *line.split())
