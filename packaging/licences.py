#!/usr/bin/env python3
"""Prints the licences of Quorate and of all libraries in the program. Each package contains this text, because most of these
licences require it.

    packaging/licences.py [PROGRAM…]      quorate (the default), quorate-sim, or both
"""

import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
NAMES = ("licen", "copying", "copyright", "notice", "unlicense")
RULE = "\n" + "-" * 80 + "\n"


def libraries(programs: list[str]) -> list[dict[str, Any]]:
    """The packages that are linked into the programs, without our own. Build scripts and tests do not count."""
    host = next(line.split()[1] for line in output_of("rustc", "-vV").splitlines() if line.startswith("host:"))
    features = ["--features", "quorate-sim/sim"] if "quorate-sim" in programs else []
    metadata = json.loads(output_of("cargo", "metadata", "--format-version", "1", "--locked", "--filter-platform", host, *features))
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    waiting = [id for id, package in packages.items() if package["name"] in programs]
    found = set(waiting)
    while waiting:
        for needed in nodes[waiting.pop()]:
            if needed["pkg"] not in found and any(kind["kind"] is None for kind in needed["dep_kinds"]):
                found.add(needed["pkg"])
                waiting.append(needed["pkg"])
    return sorted((packages[id] for id in found if packages[id]["source"]), key=lambda package: (package["name"], package["version"]))


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def texts(package: dict[str, Any]) -> list[str]:
    """The licence files of a package. If its users can choose between licences, MIT is chosen, because it is short."""
    folder = Path(package["manifest_path"]).parent
    licence = (package["license"] or "").replace("/", " OR ")
    files = licence_files(folder.iterdir())
    if " OR " in licence and " AND " not in licence:
        files = [file for file in files if "mit" in file.name.lower()][:1] or files
    if package["name"].endswith("-sys"):
        # The sources of a library in C, with its own licence.
        files += licence_files(folder.glob("*/*"))
    return [file.read_text(errors="replace").strip("\n") for file in files]


def licence_files(files: Iterable[Path]) -> list[Path]:
    return [file for file in sorted(files) if file.is_file() and file.name.lower().startswith(NAMES)]


def main() -> None:
    programs = sys.argv[1:] or ["quorate"]
    if not set(programs) <= {"quorate", "quorate-sim"}:
        sys.exit(__doc__)
    print("Quorate is licensed under the Apache License, Version 2.0:\n")
    print((ROOT / "LICENSE").read_text().strip("\n"))
    print(f"{RULE}\nThe program contains these libraries:\n")
    users = defaultdict(list)
    for package in libraries(programs):
        name = f"{package['name']} {package['version']}"
        print(f"  {name}: {package['license'] or 'see below'}")
        for text in texts(package):
            users[text].append(name)
    for text, names in users.items():
        print(f"{RULE}{', '.join(names)}:\n\n{text}")


if __name__ == "__main__":
    main()
