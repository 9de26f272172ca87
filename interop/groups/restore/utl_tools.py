"""quorateutl, etcd's tools and servers, and what the checks of quorateutl have in common."""

import copy
import json
import os
import shutil
import subprocess
from dataclasses import dataclass

from harness import install
from harness.report import Problem
from harness.server import Server, free_ports

# Enough for a million keys.
COMMAND_TIMEOUT_SECS = 300


@dataclass
class Done:
    status: int
    out: str
    err: str

    def first_line(self):
        """The first line of the error, without log lines, which begin with the time."""
        return next((line for line in self.err.splitlines() if not line.startswith("20")), "")


class Tools:
    """The programs, under the names by which they are called."""

    def __init__(self, options, work):
        self.work = work
        self.etcdctl = install.newest_etcdctl()
        self.quorateutl, self.etcdutl = work / "ours" / "etcdutl", work / "theirs" / "etcdutl"
        etcdutl = install.go_build("etcdutl", install.MIXED, "go.etcd.io/etcd/etcdutl/v3")
        for link, program in ((self.quorateutl, options.utl), (self.etcdutl, etcdutl)):
            link.parent.mkdir()
            link.symlink_to(program)
        self.servers = {
            "etcd 3.4": install.etcd(),
            "etcd 3.6": install.go_build("etcd36", install.MIXED / "etcd36", "."),
            "etcd 3.7": install.etcd37(),
            "quorate": options.server,
        }
        if options.full:
            self.servers["etcd 3.5"] = install.go_build("etcd35", install.MIXED / "etcd35", ".")
        # Releases of etcd that restore snapshots of quorate.
        self.restoring = [kind for kind in self.servers if kind != "quorate"] if options.full else ["etcd 3.7"]
        self.ports = free_ports(2)

    def restorer(self, kind):
        """The command of an etcd's own release that restores snapshots."""
        if kind == "etcd 3.4":
            return [install.etcdctl(), "snapshot", "restore"]
        if kind == "etcd 3.7":
            return [self.etcdutl, "snapshot", "restore"]
        name = kind.replace("etcd ", "").replace(".", "")
        return [install.go_build(f"etcdutl{name}", install.MIXED / f"etcd{name}", "go.etcd.io/etcd/etcdutl/v3"), "snapshot", "restore"]

    def on_other_ports(self):
        """The same tools for a server that runs at the same time."""
        other = copy.copy(self)
        other.ports = free_ports(2)
        return other

    def run(self, program, *arguments):
        done = subprocess.run(
            [str(program), *map(str, arguments)], cwd=self.work, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_SECS
        )
        return Done(done.returncode, done.stdout, done.stderr)

    def ours(self, *arguments):
        done = self.run(self.quorateutl, *arguments)
        if done.status != 0:
            raise Problem(f"quorateutl {' '.join(map(str, arguments))}: exit status {done.status}\n{done.out}{done.err}")
        return done

    def ctl(self, server, *arguments):
        environment = {**os.environ, "ETCDCTL_API": "3"}
        command = [self.etcdctl, "--endpoints", server.endpoint, *map(str, arguments)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_SECS, env=environment)
        if done.returncode != 0:
            raise Problem(f"etcdctl {' '.join(map(str, arguments))}: {done.stderr}")
        return done.stdout

    def server(self, kind, data_dir, flags=()):
        return Server(self.servers[kind], data_dir, self.ports, flags)

    def restore_flags(self, data_dir, name="m1"):
        peer = f"http://127.0.0.1:{self.ports[1]}"
        return ["--name", name, "--data-dir", data_dir, "--initial-cluster", f"{name}={peer}", "--initial-advertise-peer-urls", peer]

    def state(self, server):
        """Everything that a restored or converted member must still have."""
        keys = json.loads(self.ctl(server, "get", "--prefix", "", "-w", "json"))
        hashed = json.loads(self.ctl(server, "endpoint", "hashkv", "-w", "json"))[0]["HashKV"]
        leases = sorted(self.ctl(server, "lease", "list").splitlines()[1:])
        return {
            "keys": keys.get("kvs", []),
            "revision": keys["header"]["revision"],
            "hash": hashed["hash"],
            "compacted": hashed.get("compact_revision", 0),
            "leases": leases,
        }


def fill(tools, server):
    """Writes keys with several versions, deletions, a lease and a compaction."""
    for at in range(12):
        tools.ctl(server, "put", f"key{at % 5}", f"value {at}")
    tools.ctl(server, "del", "key3")
    lease = tools.ctl(server, "lease", "grant", "6000").split()[1]
    tools.ctl(server, "put", "leased", "x", f"--lease={lease}")
    tools.ctl(server, "compact", "9")
    tools.ctl(server, "put", "key1", "last")


def fill_many(server, keys):
    """Writes this many keys that begin with `k`, with values of 256 bytes."""
    install.run([install.go_build("load"), "fill", "-endpoint", server.endpoint, "-prefix", "k", "-keys", str(keys)], "writing keys")


def kept_files(data_dir, wal_dir=None):
    """Where conversions keep the original files. `wal_dir` is the log's own directory, if it has one."""
    owners = ("etcd", "quorate")
    return [data_dir / f"member.{owner}" for owner in owners] + [wal_dir / f"log.{owner}" for owner in owners if wal_dir]


def convert(tools, data_dir, to, wal_dir=None):
    """Converts a directory, and removes the original files as an operator would."""
    tools.ours("convert", "--data-dir", data_dir, "--to", to, *(["--wal-dir", wal_dir] if wal_dir else []))
    kept = [path for path in kept_files(data_dir, wal_dir) if path.is_dir()]
    if len(kept) != (2 if wal_dir else 1):
        raise Problem(f"the original files are not where they should be: {kept}")
    for path in kept:
        shutil.rmtree(path)


def compare_restored(report, title, found, expected, bump=None):
    """A restored quorate has the same keys and leases, above all earlier revisions: by exactly `bump`, or by the default margin."""
    rise = found["revision"] - expected["revision"]
    is_raised = found["compacted"] == found["revision"] and (rise == bump if bump else 50_000_000 < rise < 2**31)
    is_same = all(found[part] == expected[part] for part in ("keys", "leases"))
    report.check(title, is_raised and is_same, f"found    {found}\nexpected {expected}")


def compare(report, title, found, expected):
    report.check(title, found == expected, f"found    {found}\nexpected {expected}")
