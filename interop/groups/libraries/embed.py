"""Quorate as a crate. The front page of its documentation is built and run as a stranger would do it: in a crate outside
the checkout, with a git URL, with the newest versions of all dependencies, and without our settings for cargo.

Cargo takes the last commit, not the working tree.
"""

import argparse
import os
import shlex
import subprocess
from pathlib import Path

from harness import install
from harness.report import Report

CRATE = install.ROOT / "src/programs/embed"


def dependencies() -> str:
    """The part of a manifest that the front page shows, with the URL and the commit of this checkout."""
    shown = (CRATE / "src" / "lib.rs").read_text().split("//! ```toml\n")[1].split("//! ```\n")[0]
    commit = subprocess.run(["git", "rev-parse", "HEAD"], cwd=install.ROOT, capture_output=True, text=True, check=True).stdout.strip()
    return shown.replace("//! ", "").replace('"URL of this repository"', f'"{install.ROOT.as_uri()}", rev = "{commit}"')


def path_with_protoc(folder: Path) -> str:
    """A `PATH` with protox as `protoc`. The build of raft-rs asks for the version, which protox does not tell."""
    program = folder / "protoc"
    folder.mkdir()
    program.write_text(f'#!/bin/sh\nif [ "$1" = --version ]; then echo protox 0.10; else exec {shlex.quote(str(install.protoc()))} "$@"; fi\n')
    program.chmod(0o755)
    return f"{folder}{os.pathsep}{os.environ['PATH']}"


def check(report: Report, _options: argparse.Namespace, work: Path) -> None:
    (work / "src").mkdir()
    (work / "src" / "lib.rs").write_text("#![cfg(test)]\n" + (CRATE / "example.rs").read_text())
    (work / "Cargo.toml").write_text(f'[package]\nname = "stranger"\nedition = "2024"\n\n[profile.dev]\ndebug = false\n\n{dependencies()}')
    environment = {**os.environ, "PATH": path_with_protoc(work / "bin"), "CARGO_TARGET_DIR": str(install.cache_dir() / "cargo")}
    environment.pop("PROTOC", None)
    ran = subprocess.run([install.cargo(), "test", "--lib"], cwd=work, env=environment, capture_output=True, text=True, check=False)
    has_passed = ran.returncode == 0 and "1 passed" in ran.stdout
    report.check("a crate outside the checkout starts three members, stops one and goes on", has_passed, (ran.stderr + ran.stdout)[-4000:])
