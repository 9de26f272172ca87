"""Finds the tools that the checks need, and installs missing ones with the usual package managers.

If a tool cannot be installed, a `Problem` says what to do. No check is skipped because a tool is missing.
"""

import fcntl
import functools
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.report import Problem

INTEROP = Path(__file__).resolve().parent.parent
ROOT = INTEROP.parent
CLIENTS, GROUPS = INTEROP / "clients", INTEROP / "groups"
# The Go module of etcd 3.7's programs. Each older release has a module in a folder of it.
MIXED = GROUPS / "clusters" / "mixed"
POLICY = Path("/usr/sbin/policy-rc.d")
# The commit from which packages are upgraded and with which `make bench` compares, and its version.
PREVIOUS_RELEASE, PREVIOUS_VERSION = "b1b8cced327fa986e5873efc186d0b8f5c9412b1", "0.5.0"


def cache_dir():
    """The directory for built programs and installed packages: $QUORATE_INTEROP_CACHE, or a folder in ~/.cache."""
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "quorate-interop"
    path = Path(os.environ.get("QUORATE_INTEROP_CACHE") or default).resolve()
    path.mkdir(parents=True, exist_ok=True)
    return path


class _Alone:
    """A lock that allows one installation at a time, across threads and processes. It can be taken repeatedly by its
    thread."""

    def __init__(self):
        self.here, self.depth, self.file = threading.RLock(), 0, None

    def __enter__(self):
        self.here.acquire()
        if self.depth == 0:
            self.file = open(cache_dir() / "installing.lock", "w")  # noqa: SIM115 (closed in __exit__)
            fcntl.flock(self.file, fcntl.LOCK_EX)
        self.depth += 1

    def __exit__(self, *_):
        self.depth -= 1
        if self.depth == 0:
            self.file.close()
        self.here.release()


alone = _Alone()


def run(command: Sequence[str], what: str, **options: Any) -> str:
    """Runs a command and returns its output. If it fails, the `Problem` contains the end of the output."""
    with alone:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    if done.returncode != 0:
        raise Problem(f"{what} failed (exit {done.returncode}): {' '.join(map(str, command))}\n{done.stdout[-4000:]}")
    return done.stdout


@contextmanager
def no_service_start():
    """Keeps Debian from starting the etcd service when the package is installed, by means of a temporary policy file.
    """
    if POLICY.exists():
        yield
        return
    POLICY.write_text("#!/bin/sh\nexit 101\n")
    POLICY.chmod(0o755)
    try:
        yield
    finally:
        POLICY.unlink()


@functools.cache
def apt_update():
    run(["apt-get", "update"], "apt-get update")


def debian_tool(program, package):
    """Returns the path of a program. If it is missing, its Debian package is installed."""
    found = shutil.which(program)
    if found:
        return found
    if shutil.which("apt-get") is None:
        raise Problem(f"`{program}` is missing, and so is apt-get: install the program (Debian: {package})")
    if os.geteuid() != 0:
        raise Problem(f"`{program}` is missing: run `apt-get install {package}` as root, and start again")
    with alone:
        found = shutil.which(program)
        if found:
            return found
        print(f"-- installing {package}", flush=True)
        apt_update()
        with no_service_start():
            run(
                ["apt-get", "install", "-y", "--no-install-recommends", package],
                f"installing {package}",
                env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
            )
    found = shutil.which(program)
    if not found:
        raise Problem(f"the package {package} was installed, but `{program}` is still not on the PATH")
    return found


def etcd():
    return debian_tool("etcd", "etcd-server")


def old_etcd(version):
    """Installs a release from 2.3 to 3.3, and returns its path."""
    target = cache_dir() / f"etcd-{version}"
    program = target / "bin" / "etcd"
    with alone:
        if program.exists():
            return program
        print(f"-- installing etcd {version}", flush=True)
        if version.startswith("2."):
            # The program stops at its start if it was built with Go 1.22 or newer.
            environment = {**os.environ, "GOTOOLCHAIN": "go1.21.13", "GOFLAGS": "-mod=mod", "GOBIN": str(program.parent)}
            run([go(), "install", f"github.com/coreos/etcd@v{version}+incompatible"], f"building etcd {version}", env=environment)
            return program
        from_conda_forge(f"etcd={version}", target)
    return program


def from_conda_forge(package: str, target: Path) -> None:
    micromamba = shutil.which("micromamba")
    if not micromamba:
        raise Problem(f"`micromamba` is missing, which installs {package}: install it (https://mamba.readthedocs.io) and put it on the PATH")
    run([micromamba, "create", "-y", "-q", "-p", str(target), "-c", "conda-forge", package], f"installing {package}")


def kubernetes_server() -> Path:
    """Returns the folder with kube-apiserver and kube-controller-manager."""
    target = cache_dir() / "kubernetes-server"
    with alone:
        if not (target / "bin" / "kube-apiserver").exists():
            print("-- installing kubernetes-server", flush=True)
            from_conda_forge("kubernetes-server>=1.33", target)
    return target / "bin"


def conda_program(package: str, program: str) -> Path:
    """Installs a package of conda-forge, and returns the path of one of its programs."""
    path = cache_dir() / package / "bin" / program
    with alone:
        if not path.exists():
            print(f"-- installing {package}", flush=True)
            from_conda_forge(package, cache_dir() / package)
    return path


def etcdctl():
    return debian_tool("etcdctl", "etcd-client")


def strace():
    return debian_tool("strace", "strace")


def go():
    """Returns the path of Go. It is not installed automatically, because Debian's version is too old for etcd's newest
    modules."""
    wanted = next(line.split()[1] for line in (INTEROP / "go.mod").read_text().splitlines() if line.startswith("go "))
    found = shutil.which("go")
    if not found:
        raise Problem(f"`go` is missing: install Go {wanted} or newer (https://go.dev/dl) and put it on the PATH")
    return found


@functools.cache
def go_build(name, module=CLIENTS / "go", package=None):
    """Builds a program of a Go module; the default is a folder of clients/go. Go downloads the dependencies that
    go.sum pins."""
    target = cache_dir() / "bin" / name
    run([go(), "build", "-o", str(target), package or f"./{name}"], f"building interop's {name}", cwd=module)
    return target


def etcd37() -> Path:
    return go_build("etcd37", MIXED)


@functools.cache
def newest_etcdctl():
    target = cache_dir() / "bin" / "etcdctl"
    run([go(), "build", "-o", str(target), "go.etcd.io/etcd/etcdctl/v3"], "building etcdctl 3.7", cwd=INTEROP)
    return str(target)


def etcd37_with_tools() -> Path:
    """Returns etcd 3.7, with its etcdctl and its etcdutl in the same directory."""
    newest_etcdctl()
    go_build("etcdutl", MIXED, "go.etcd.io/etcd/etcdutl/v3")
    return etcd37()


@functools.cache
def python_with(client):
    """Returns the Python of a virtual environment with exactly the packages that python/CLIENT.txt pins."""
    requirements = CLIENTS / "python" / f"{client}.txt"
    environment = cache_dir() / f"{client}-python-{sys.version_info.major}.{sys.version_info.minor}"
    python, stamp = environment / "bin" / "python", environment / "installed.txt"

    def is_installed() -> bool:
        return stamp.exists() and stamp.read_text() == requirements.read_text()

    if is_installed():
        return python
    # A second caller must not clear the environment that the first one has just made.
    with alone:
        if not is_installed():
            print(f"-- installing the PyPI client {client}", flush=True)
            run([sys.executable, "-m", "venv", "--clear", str(environment)], "making a virtual environment (python3-venv)")
            run([str(python), "-m", "pip", "install", "--quiet", "-r", str(requirements)], f"installing {client}")
            stamp.write_text(requirements.read_text())
    return python


@functools.cache
def node_with(client, folder=CLIENTS / "node"):
    """Copies the folder, and installs the packages of its package-lock.json there, where Node.js finds them."""
    debian_tool("node", "nodejs")
    npm = debian_tool("npm", "npm")
    lock = (folder / "package-lock.json").read_text()
    copy = cache_dir() / folder.name
    stamp = copy / "node_modules" / "installed.txt"
    shutil.copytree(folder, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns("node_modules"))
    if not (stamp.exists() and stamp.read_text() == lock):
        print(f"-- installing the npm client {client}", flush=True)
        run([npm, "ci", "--ignore-scripts", "--no-audit", "--no-fund"], f"installing {client}", cwd=copy)
        stamp.write_text(lock)
    return copy


def cargo():
    found = shutil.which("cargo")
    if not found:
        raise Problem("`cargo` is missing: install Rust (https://rustup.rs) and put it on the PATH")
    return found


def previous_sources(commit: str = PREVIOUS_RELEASE) -> Path:
    """Returns a folder with the files of the previous release, which are taken from the history of this repository."""
    folder = cache_dir() / f"quorate-{commit[:7]}" / "sources"
    with alone:
        if not folder.exists():
            unfinished = folder.with_suffix(".new")
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir(parents=True)
            what = "reading the previous release (a shallow clone needs `git fetch --unshallow`)"
            run(["git", "archive", "--output", str(folder.with_suffix(".tar")), commit], what, cwd=ROOT)
            run(["tar", "--extract", "--file", str(folder.with_suffix(".tar"))], "unpacking the previous release", cwd=unfinished)
            unfinished.rename(folder)
    return folder


def previous_quorate(profile: str = "optimised") -> Path:
    """Builds `PREVIOUS_RELEASE` with the cargo profile `profile`, and returns its path."""
    # Cargo runs among the release's files, so that the build has the flags of their `.cargo/config.toml`.
    sources = previous_sources(PREVIOUS_RELEASE)
    target = sources.parent / "target"
    program = target / profile / "quorate"
    if not program.exists():
        print(f"-- building quorate {PREVIOUS_RELEASE[:7]} with the profile {profile}", file=sys.stderr, flush=True)
        command = [cargo(), "build", "--profile", profile, "--locked", "--bin", "quorate"]
        run(command, "building the previous release", cwd=sources, env={**os.environ, "CARGO_TARGET_DIR": str(target), "CARGO_INCREMENTAL": "0"})
    return program


@functools.cache
def protoc():
    """Returns a protobuf compiler that accepts protoc's flags. It is written in Rust, so installing it does not need
    root."""
    version, tools = "0.10.0", cache_dir() / "tools"
    program = tools / "bin" / "protox"
    if not program.exists():
        print("-- building the protobuf compiler protox", flush=True)
        command = [cargo(), "install", "--quiet", "--locked", "protox", "--version", version, "--features", "bin", "--root", str(tools)]
        run(command, "installing protox", env={**os.environ, "CARGO_TARGET_DIR": str(cache_dir() / "cargo")})
    return program


@functools.cache
def cargo_build(folder, name):
    """Builds a program of a separate cargo project, with the dependencies that its Cargo.lock pins."""
    target = cache_dir() / "cargo"
    environment = {**os.environ, "PROTOC": str(protoc()), "CARGO_TARGET_DIR": str(target)}
    run([cargo(), "build", "--quiet", "--locked"], f"building interop's {folder}", cwd=CLIENTS / folder, env=environment)
    return target / "debug" / name


@functools.cache
def java_build(folder):
    """Builds a Maven project with the jars that its pom.xml pins. Returns the command that runs one of its classes."""
    java, maven = debian_tool("java", "openjdk-17-jdk-headless"), debian_tool("mvn", "maven")
    debian_tool("javac", "openjdk-17-jdk-headless")
    target = cache_dir() / folder
    # Jars of an earlier pom.xml must not stay on the class path.
    shutil.rmtree(target, ignore_errors=True)
    where = [f"-Dmaven.repo.local={cache_dir() / 'maven'}", f"-Dscenario.target={target}"]
    run([maven, "-B", "-q", *where, "compile", "dependency:copy-dependencies"], f"building interop's {folder}", cwd=CLIENTS / folder)
    return [java, "-cp", f"{target}/classes:{target}/dependency/*"]
