"""Hosts in namespaces of this machine: Debian systems with systemd, and containers. An operator's steps run in them.

A new host takes a second or less. It shares the files of a folder, and keeps its own changes. Nothing that happens inside
can reach this machine's other files, processes or network.
"""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from harness import install
from harness.report import Problem

BOOT_SECS_MAX = 60
COMMAND_SECS_MAX = 120
# Raise it to make a new system when PACKAGES or AVAILABLE change.
SYSTEM_VERSION = 1
# The packages of the system, besides the required ones.
PACKAGES = ["systemd", "systemd-sysv", "rpm", "adduser"]
# These can be installed without a network.
AVAILABLE = ["etcd-server", "etcd-client"]

_numbers = itertools.count(1)


def system() -> Path:
    """Returns the folder with the files of a new system. The first call makes it, which takes two minutes."""
    target = install.cache_dir() / f"debian-{SYSTEM_VERSION}"
    with install.alone:
        if target.exists():
            return target
        debootstrap = install.debian_tool("debootstrap", "debootstrap")
        print("-- making a Debian system", flush=True)
        unfinished = target.with_name(target.name + ".new")
        shutil.rmtree(unfinished, ignore_errors=True)
        release = re.search(r"^VERSION_CODENAME=(\w+)$", Path("/etc/os-release").read_text(), re.MULTILINE)
        if release is None:
            raise Problem("/etc/os-release does not name a release of Debian")
        command = [debootstrap, "--variant=minbase", f"--include={','.join(PACKAGES)}", release[1], str(unfinished), mirror(release[1])]
        install.run(command, "debootstrap")
        inside = ["chroot", str(unfinished), "env", "DEBIAN_FRONTEND=noninteractive", "apt-get"]
        install.run([*inside, "install", "--yes", "--no-install-recommends", "--download-only", *AVAILABLE], "downloading packages")
        unfinished.rename(target)
    return target


def mirror(release: str) -> str:
    """Returns the address from which this machine gets its packages."""
    listed = install.run(["apt-get", "indextargets", "--format", "$(SITE) $(RELEASE) $(COMPONENT)", "Created-By: Packages"], "apt-get indextargets")
    for line in listed.splitlines():
        site, *rest = line.split()
        if rest == [release, "main"]:
            return site
    raise Problem(f"apt has no source for Debian {release}, from which debootstrap could make a system")


def cgroups() -> Path:
    """Returns the folder of the control groups of version 2."""
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, folder, kind, *_ = line.split()
        if kind == "cgroup2":
            return Path(folder)
    raise Problem("this machine has no control groups of version 2, which systemd needs")


class Network:
    """A switch that connects hosts. It is a network namespace with a bridge."""

    def __enter__(self) -> Self:
        install.debian_tool("ip", "iproute2")
        self.process = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "ip link add switch type bridge && ip link set switch up && echo up && exec sleep infinity"],
            stdout=subprocess.PIPE, text=True,
        )
        assert self.process.stdout is not None
        if self.process.stdout.readline() != "up\n":
            raise Problem("making a bridge in a network namespace failed")
        return self

    def connect(self, host: "Host", address: str) -> None:
        """Gives a host an interface with this address, such as 10.0.0.1/24."""
        port = f"port{next(_numbers)}"
        run_here(["ip", "link", "add", port, "netns", str(self.process.pid), "type", "veth", "peer", "name", "eth0", "netns", str(host.pid)])
        run_here(["nsenter", "--target", str(self.process.pid), "--net", "ip", "link", "set", port, "master", "switch", "up"])
        host.add_address(address)
        run_here([*host.network_only(), "ip", "link", "set", "eth0", "up"])

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.process.kill()
        self.process.wait()


def run_here(command: Sequence[str]) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_SECS_MAX)
    if done.returncode != 0:
        raise Problem(f"{' '.join(command)}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


class Host:
    """What a system and a container have in common. `pid` is their first process."""

    pid = 0

    def __init__(self, work: Path, name: str) -> None:
        self.name, self.work = name, work / name
        self.work.mkdir()

    def add_address(self, address: str) -> None:
        run_here([*self.network_only(), "ip", "address", "add", address, "dev", "eth0"])

    def network_only(self) -> list[str]:
        """The prefix of a command that uses the network of this host, but the programs and files of this machine."""
        return ["nsenter", "--target", str(self.pid), "--net"]

    def try_etcdctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs this machine's etcdctl in the host's network. The default endpoint is 127.0.0.1:2379."""
        command = [*self.network_only(), install.etcdctl(), *words]
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_SECS_MAX,
            env={"PATH": os.environ["PATH"], "ETCDCTL_API": "3"},
        )

    def etcdctl(self, *words: str) -> str:
        done = self.try_etcdctl(*words)
        if done.returncode != 0:
            raise Problem(f"{self.name}: etcdctl {' '.join(words)}: exit {done.returncode}\n{done.stderr}")
        return done.stdout

    @property
    def root(self) -> Path:
        """The root of the host's files, as they are seen from outside."""
        return Path(f"/proc/{self.pid}/root")

    def write(self, path: str, text: str) -> None:
        """Writes a file of the host. `path` begins with a slash."""
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def get(self, url: str, body: str | None = None) -> str:
        """Requests a URL in the host's network. The response must have the status 200."""
        post = [] if body is None else ["--data", body]
        return run_here([*self.network_only(), "curl", "--silent", "--show-error", "--fail-with-body", *post, url])


class Container(Host):
    """A program in the files of a container image. It starts with `start`, so that the network can be made before."""

    def __init__(self, work: Path, name: str, rootfs: Path) -> None:
        super().__init__(work, name)
        install.debian_tool("ip", "iproute2")
        install.debian_tool("curl", "curl")
        self.log = self.work / "log"
        self.rootfs = rootfs

    def __enter__(self) -> Self:
        boot = Path(__file__).resolve().parent / "machine" / "container.sh"
        with open(self.log, "wb") as log:
            command = [str(boot), str(self.rootfs), str(self.work), self.name]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        assert self.process.stdout is not None
        if self.process.stdout.readline() != "ready\n":
            self.process.kill()
            raise Problem(f"making the container {self.name} failed\n{self.log.read_text()}")
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self.pid = int(children.read_text())
        return self

    @property
    def root(self) -> Path:
        # The first process changes its root when the program starts.
        return Path(f"/proc/{self.pid}/root{self.work}/root")

    def mount(self, source: Path, target: str, is_read_only: bool = False) -> None:
        """Shows a file or a folder of this machine at `target`. Call it before `start`."""
        if source.is_dir():
            (self.root / target.lstrip("/")).mkdir(parents=True, exist_ok=True)
        else:
            self.write(target, "")
        self._mount("bind,ro" if is_read_only else "bind", str(source), f"{self.work}/root{target}")

    def _mount(self, options: str, *paths: str) -> None:
        run_here(["nsenter", "--target", str(self.pid), "--mount", "mount", "--options", options, *paths])

    def inside(self) -> list[str]:
        """The prefix of a command that uses the network and the files of this container. It must not have started."""
        return [*self.network_only(), "--mount", "chroot", f"{self.work}/root"]

    def start(self, command: Sequence[str], user: int, folder: str, path: str, variables: Sequence[str] = ()) -> None:
        """Starts the program. `folder` is its working directory, `path` says where programs are, and `variables` are NAME=VALUE."""
        assert self.process.stdin is not None
        self.process.stdin.write("\n".join([str(user), str(user), folder, path, str(len(variables)), *variables, *command]))
        self.process.stdin.close()

    def wait_ready(self, text: str = "ready to serve client requests") -> None:
        deadline = time.monotonic() + BOOT_SECS_MAX
        while text not in self.log.read_text():
            if time.monotonic() > deadline or self.process.poll() is not None:
                raise Problem(f"the container {self.name} does not serve\n{self.log.read_text()[-3000:]}")
            time.sleep(0.02)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.kill()

    def kill(self) -> None:
        # The kernel forgets to kill the child with its parent, because the child has changed its user.
        with contextlib.suppress(ProcessLookupError):
            if self.process.poll() is None:
                os.kill(self.pid, signal.SIGKILL)
        self.process.wait()


class Machine(Host):
    """A running Debian system. Its files are below `root`, and can be read and written from outside.

    It gets the folder `volume` as /mnt, which several systems can share.
    """

    def __init__(self, work: Path, name: str, volume: Path | None = None) -> None:
        super().__init__(work, name)
        self.volume = volume
        self.cgroup = cgroups() / f"quorate-{os.getpid()}-{next(_numbers)}"
        self.log = self.work / "console.log"

    def __enter__(self) -> Self:
        boot = Path(__file__).resolve().parent / "machine" / "boot.sh"
        with open(self.log, "wb") as log:
            command = [str(boot), str(system()), str(self.work), str(self.cgroup), self.name, str(self.volume or "")]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            self._await_boot()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def _await_boot(self) -> None:
        deadline = time.monotonic() + BOOT_SECS_MAX
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        state = ""
        while time.monotonic() < deadline and self.process.poll() is None:
            # The child is systemd once it has its own root.
            for child in children.read_text().split():
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    self.pid = int(child)
                    state = self.try_run("systemctl", "is-system-running").stdout.strip()
            if state == "running":
                return
            time.sleep(0.1)
        raise Problem(f"the system {self.name} did not boot; its state is {state!r}\n{self.log.read_text()[-3000:]}")

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        # All processes of the system end with its first one.
        self.process.kill()
        self.process.wait()
        if self.pid:
            while Path(f"/proc/{self.pid}").exists():
                time.sleep(0.01)
        for folder, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(folder)

    def try_run(self, *command: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command in the system. `given` is its standard input."""
        # The system gets the variables of a login, and no others.
        environment = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LC_ALL=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"]
        enter = ["nsenter", "--target", str(self.pid), "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--root", "--wd"]
        return subprocess.run([*enter, *environment, *command], input=given, capture_output=True, text=True, timeout=COMMAND_SECS_MAX)

    def run(self, *command: str, given: str = "") -> str:
        """As `try_run`, but the command must succeed. Returns its standard output."""
        done = self.try_run(*command, given=given)
        if done.returncode != 0:
            raise Problem(f"{self.name}: {' '.join(command)}: exit {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def copy(self, *files: Path) -> list[str]:
        """Copies files into the system's folder /root. Returns their paths there."""
        return [f"/root/{Path(shutil.copy(file, self.root / 'root')).name}" for file in files]
