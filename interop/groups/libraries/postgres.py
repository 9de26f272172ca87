"""Patroni keeps two PostgreSQL servers available. It elects their primary with three members of quorate,
once for each section that docs/patroni.md shows.

The primary must stay the same when a member of quorate dies, and the replica must take over when the primary dies.
"""

import contextlib
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from groups.clusters.cluster import NAMES, Cluster
from groups.packaging.pages import block
from harness import install
from harness.report import Problem
from harness.server import free_ports

# Patroni accepts no shorter times.
TTL_SECS, LOOP_SECS, RETRY_SECS = 20, 1, 3
START_SECS_MAX = 60
# The key of a dead primary expires first.
SUCCESSION_SECS_MAX = TTL_SECS + 30

CONFIGURATION = """
scope: shop
name: {name}
restapi: {{listen: "127.0.0.1:{page_port}", connect_address: "127.0.0.1:{page_port}"}}
{store}
bootstrap:
  dcs: {{ttl: {ttl}, loop_wait: {loop}, retry_timeout: {retry}}}
  initdb: [encoding: UTF8, no-sync, auth: trust]
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
postgresql:
  listen: 127.0.0.1:{port}
  connect_address: 127.0.0.1:{port}
  data_dir: {work}/{name}
  bin_dir: {programs}
  pgpass: {work}/{name}.pgpass
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}
  parameters: {{unix_socket_directories: ""}}
"""


class Node:
    """A PostgreSQL server with its Patroni."""

    def __init__(self, work, name, programs, store):
        self.work, self.name, self.programs = work, name, programs
        self.port, self.page_port = free_ports(2)
        self.file, self.log = work / f"{name}.yml", work / f"{name}.log"
        self.file.write_text(CONFIGURATION.format(
            name=name, work=work, programs=programs, store=store, port=self.port,
            page_port=self.page_port, ttl=TTL_SECS, loop=LOOP_SECS, retry=RETRY_SECS,
        ))
        self.process = None

    def start(self):
        command = [install.python_with("patroni").with_name("patroni"), self.file]
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root. In this namespace root has another number.
            command = ["unshare", "--user", "--map-user=1000", "--map-group=1000", *command]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, cwd=self.work)

    def is_a(self, role):
        """Patroni's page of this name has the status 200 if the server is a `primary` or a `replica`."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.page_port}/{role}", timeout=5) as response:
                return response.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def wait_for(self, role, secs):
        deadline = time.monotonic() + secs
        while not self.is_a(role):
            if time.monotonic() > deadline:
                raise Problem(f"{self.name} is no {role} after {secs} s\n{self.log.read_text(errors='replace')[-3000:]}")
            time.sleep(0.2)

    def query(self, text):
        command = [self.programs / "psql", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres", "-qAtc", text]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
        return (done.stdout + done.stderr).strip()

    def wait_for_response(self, text: str, wanted: str) -> None:
        deadline = time.monotonic() + START_SECS_MAX
        while (found := self.query(text)) != wanted:
            if time.monotonic() > deadline:
                raise Problem(f"{self.name} responds with {found!r} instead of {wanted!r}: {text}")
            time.sleep(0.2)

    def kill(self):
        """Kills Patroni and its server without warning."""
        if self.process is None:
            return
        self.process.kill()
        self.process.wait()
        self.process = None
        postmaster = self.work / self.name / "postmaster.pid"
        if postmaster.exists():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(postmaster.read_text().split()[0]), signal.SIGKILL)


def programs():
    """The folder with PostgreSQL's programs, which Debian does not put on the PATH."""
    versions = Path("/usr/lib/postgresql")
    if not list(versions.glob("*/bin/initdb")):
        install.debian_tool("psql", "postgresql")
    return max(versions.glob("*/bin/initdb")).parent


def check(report, options, work):
    for section in ("etcd3:", "etcd:"):
        check_section(report, options, work / section.strip(":"), block("patroni.md", section))


def check_section(report, options, work, store):
    work.mkdir()
    found, flat = programs(), free_ports(6)
    ports = {name: (flat[2 * place], flat[2 * place + 1]) for place, name in enumerate(NAMES[:3])}
    for number, (port, _) in enumerate(ports.values(), 1):
        store = store.replace(f"10.0.0.{number}:2379", f"127.0.0.1:{port}")
    with Cluster(options.server, work / "members", ports, options.server_flags) as cluster:
        nodes = [Node(work, name, found, store) for name in ("pg1", "pg2")]
        try:
            check_nodes(report, f"patroni, {work.name}", cluster, *nodes)
        finally:
            for node in nodes:
                node.kill()


def check_nodes(report, title, cluster, first, second):
    first.start()
    first.wait_for("primary", START_SECS_MAX)
    second.start()
    second.wait_for("replica", START_SECS_MAX)
    first.query("create table orders (id int); insert into orders values (1)")
    report.check(f"{title}: the first server is elected, and the second one follows it", first.query("select id from orders") == "1")

    leader = cluster.members[cluster.leader()]
    leader.kill()
    time.sleep(TTL_SECS)
    first.query("insert into orders values (2)")
    ids = "select string_agg(id::text, ' ' order by id) from orders"
    stays = first.is_a("primary") and second.is_a("replica")
    report.check(f"{title}: the primary stays when the leader of quorate dies", stays and first.query(ids) == "1 2", first.query(ids))
    leader.start()
    second.wait_for_response(ids, "1 2")

    first.kill()
    second.wait_for("primary", SUCCESSION_SECS_MAX)
    # Patroni calls a server the primary before PostgreSQL has finished the promotion.
    second.wait_for_response("select pg_is_in_recovery()", "f")
    second.query("insert into orders values (3)")
    report.check(f"{title}: the replica takes over when the primary dies, with all rows", second.query(ids) == "1 2 3", second.query(ids))
    first.start()
    first.wait_for("replica", START_SECS_MAX)
    report.check(f"{title}: the first server comes back as a replica", second.is_a("primary"))
