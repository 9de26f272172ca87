"""The steps of the guides for etcd 2, typed into a shell as the guides print them. Only addresses and ids are replaced.

`etcd` and `etcdctl` are links to quorate. Three members find each other through `_config/size`, use keys, and change
their members. Then a running member is copied with `etcdctl backup`, and the copy becomes a new cluster (F-05).
"""

import argparse
import json
import os
import re
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from harness import install
from harness.report import Problem, Report
from harness.server import Server, free_ports

PATIENCE_SECS = 30
TOKEN = "6c007a14875d53d9bf0ef5a6fc0257c817f0fb83"


class GuideMember(Server):
    """A member with the flags of the guides. `variables` are lines that `etcdctl member add` has printed."""

    def __init__(self, work: Path, name: str) -> None:
        super().__init__(work / "bin" / "etcd", work / name, free_ports(2))
        self.peer_url = f"http://127.0.0.1:{self.peer_port}"
        self.variables: list[str] = []

    def command(self) -> list[str]:
        line = (
            f"-data-dir {self.data_dir} -initial-advertise-peer-urls {self.peer_url} -listen-peer-urls {self.peer_url} "
            f"-listen-client-urls {self.endpoint} -advertise-client-urls {self.endpoint}"
        )
        return ["env", *self.variables, self.binary, *line.split(), *self.flags]


class Operator:
    """Types lines on the machines of members."""

    def __init__(self, report: Report, work: Path, members: ExitStack) -> None:
        self.report, self.work, self.members = report, work, members

    def member(self, name: str, flags: str = "") -> GuideMember:
        member = self.members.enter_context(GuideMember(self.work, name))
        member.flags = flags.split()
        return member

    def type(self, at: GuideMember, line: str) -> str:
        """Returns what a line prints. A cluster refuses changes of members until all have been connected for 5 s."""
        environment = {"PATH": f"{self.work / 'bin'}:{os.environ['PATH']}", "ETCDCTL_API": "2", "ETCDCTL_ENDPOINTS": at.endpoint}
        deadline = time.monotonic() + PATIENCE_SECS
        while True:
            done = subprocess.run(line, shell=True, cwd=self.work, env=environment, capture_output=True, text=True, timeout=60)
            changes_members = re.search(r"member (add|remove)|/v2/members.*-X(POST|DELETE)", line)
            is_refused = done.returncode != 0 or '{"message":' in done.stdout
            if not (changes_members and is_refused) or time.monotonic() > deadline:
                return done.stdout + done.stderr
            time.sleep(0.5)

    def expect(self, at: GuideMember, line: str, pattern: str) -> str:
        """Checks that a line prints a text that matches `pattern`. Later steps depend on it, so a failure ends the group."""
        said = self.type(at, line)
        if not re.fullmatch(pattern, said, re.DOTALL):
            raise Problem(f"{line}\nexpected: {pattern!r}\nprinted:  {said!r}")
        self.report.ok(f"guides: {line}")
        return said

    def catch_up(self, member: GuideMember) -> None:
        """Plain reads show a member's own state. A person types slowly enough for it to be current; a test must wait."""
        self.type(member, "ETCDCTL_API=3 etcdctl get a")

    def ids(self, at: GuideMember) -> dict[str, str]:
        """The id of each member, by its peer URL."""
        self.catch_up(at)
        listed = json.loads(self.type(at, f"curl -s {at.endpoint}/v2/members"))
        return {member["peerURLs"][0]: member["id"] for member in listed["members"]}

    def add(self, at: GuideMember, name: str) -> GuideMember:
        """Adds a member, and starts it with the printed lines."""
        new = self.member(name)
        lines = rf'Added member named {name} with ID \w+ to cluster\n\nETCD_NAME="{name}"\nETCD_INITIAL_CLUSTER=\S+\nETCD_INITIAL_CLUSTER_STATE="existing"\n'
        said = self.expect(at, f"etcdctl member add {name} {new.peer_url}", lines)
        new.variables = said.replace('"', "").splitlines()[2:]
        return new.start()


def healthy(members: int) -> str:
    return rf"(member \w+ is healthy: got healthy result from \S+\n){{{members}}}cluster is healthy\n"


def bootstrap(operator: Operator) -> list[GuideMember]:
    service = operator.member("service")
    service.flags = ["-initial-cluster", f"default={service.peer_url}"]
    service.start()
    url = f"{service.endpoint}/v2/keys/discovery/{TOKEN}"
    operator.expect(service, f"curl -s -X PUT {url}/_config/size -d value=3", r'\{"action":"set".*"value":"3".*')
    initial = [operator.member(f"infra{number}", f"-name infra{number} -discovery {url}") for number in range(3)]
    for member in initial:
        member.spawn()
    for member in initial:
        member.wait_ready()
    for member in initial:
        operator.catch_up(member)
    operator.expect(initial[0], "etcdctl cluster-health", healthy(3))
    operator.expect(initial[0], "etcdctl member list", r"(\w+: name=infra\d peerURLs=\S+ clientURLs=\S+ isLeader=(true|false)\n){3}")
    return initial


def use_keys(operator: Operator, initial: list[GuideMember]) -> None:
    for at, line, printed in (
        (0, "etcdctl set name first", "first\n"),
        (1, "etcdctl get name", "first\n"),
        (2, "etcdctl rm name", "PrevNode.Value: first\n"),
        (0, "etcdctl get name", r"Error:  100: Key not found \(/name\) \[\d+\]\n"),
    ):
        operator.expect(initial[at], line, printed)
        for member in initial:
            operator.catch_up(member)


def change_members(operator: Operator, at: GuideMember) -> None:
    added = operator.add(at, "infra3")
    added_id = operator.ids(at)[added.peer_url]
    operator.expect(at, "etcdctl cluster-health", healthy(4))
    added.stop()
    added.peer_url = f"http://127.0.0.1:{free_ports(1)[0]}"
    operator.expect(at, f"etcdctl member update {added_id} {added.peer_url}", f"Updated member with ID {added_id} in cluster\n")
    added.start()
    operator.expect(at, "etcdctl cluster-health", healthy(4))
    operator.expect(at, f"etcdctl member remove {added_id}", f"Removed member {added_id} from cluster\n")
    operator.report.check("guides: the removed member ends", added.process.wait(PATIENCE_SECS) == 0, added.log_tail())

    urls = f"""-H "Content-Type: application/json" -d '{{"peerURLs":["{added.peer_url}"]}}'"""
    response = rf'\{{"id":"\w+","name":"","peerURLs":\["{added.peer_url}"\],"clientURLs":\[\]\}}\n'
    posted = json.loads(operator.expect(at, f"curl -s {at.endpoint}/v2/members -XPOST {urls}", response))
    operator.expect(at, f"curl -s {at.endpoint}/v2/members/{posted['id']} -XDELETE", "")


def recover(operator: Operator, initial: list[GuideMember]) -> None:
    old = initial[1]
    operator.expect(old, "etcdctl set /dir/name saved --ttl 600", "saved\n")
    operator.expect(old, "ETCDCTL_API=3 etcdctl put name saved", "OK\n")
    old_ids = operator.ids(old)
    said = operator.expect(old, "etcdctl backup --data-dir infra1 --backup-dir backup", r".* copied cluster .*")
    operator.expect(old, "etcdctl set /dir/name lost", "lost\n")
    for member in initial:
        member.kill()

    copy = operator.member("backup", "-name infra0 -force-new-cluster").start()
    [(url, new_id)] = operator.ids(copy).items()
    is_new = new_id not in old_ids.values() and len(set(re.findall(r"cluster (\w+)", said))) == 2
    operator.report.check("guides: the copy has new ids, and a peer URL on localhost", is_new and url == "http://localhost:2380", (said, url))
    urls = f"""-H "Content-Type: application/json" -d '{{"peerURLs":["{copy.peer_url}"]}}'"""
    operator.expect(copy, f"curl -s {copy.endpoint}/v2/members/{new_id} -XPUT {urls}", "")
    copy.stop()
    copy.flags.remove("-force-new-cluster")
    copy.start()
    operator.add(copy, "infra4")
    last = operator.add(copy, "infra5")
    operator.expect(last, "etcdctl cluster-health", healthy(3))
    operator.expect(last, "etcdctl --no-sync -o extended get /dir/name", r".*\nTTL: [56]\d\d\n.*\nsaved\n")
    operator.expect(last, "ETCDCTL_API=3 etcdctl get name", "name\nsaved\n")
    operator.expect(last, "etcdctl set name again", "again\n")


def check(report: Report, options: argparse.Namespace, work: Path) -> None:
    install.debian_tool("curl", "curl")
    (work / "bin").mkdir()
    for name in ("etcd", "etcdctl"):
        (work / "bin" / name).symlink_to(options.server)
    with ExitStack() as members:
        operator = Operator(report, work, members)
        initial = bootstrap(operator)
        use_keys(operator, initial)
        change_members(operator, initial[0])
        recover(operator, initial)
