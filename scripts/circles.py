#!/usr/bin/env python3
"""Finds import cycles inside a crate ("circles"), and fails if one has more than three files.

    scripts/circles.py SRC...              `make lint` calls it with the src/ of every crate
    scripts/circles.py --folders SRC...    fails for any circle between the top-level modules, each with its folder

A file needs another one if it uses an item that the other one defines. A file that only passes a name on, with `use` or
`pub use`, is not needed for it. Tests do not count: files and folders named `tests`, `testing` or `test_…`, and what follows
`#[cfg(test)] mod … {`. Between crates cargo refuses every cycle.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

FILES_MAX = 3

# These folders only group others, so `--folders` looks into them.
GROUPS = ("data", "services")

Module = tuple[str, ...]

COMMENT_OR_TEXT = re.compile(r"""(//[^\n]*|/\*.*?\*/)|r(#*)".*?"\2|b?"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
INLINE_TESTS = re.compile(r"#\[cfg\((?:test|all\(test[^\n]*)\)\]\s*(?:pub(?:\([^)]*\))? )?mod \w+ \{.*", re.DOTALL)
OF_TESTS = re.compile(r"tests?(_.*)?|testing")
USE = re.compile(r"^\s*(pub(?:\([^)]*\))? )?use ([^;]+);", re.MULTILINE)
PATH = re.compile(r"(?<!pub\(in )\b((?:crate|super|self)(?:::\w+)+)")


def module_of(file: Path, root: Path) -> Module:
    """The module that a file holds, by its place below src/. Beside a lib.rs, main.rs is another crate, which nothing
    imports."""
    parts = file.relative_to(root).with_suffix("").parts
    if parts == ("main",) and (root / "lib.rs").exists():
        return parts
    return parts[:-1] if parts[-1] in ("mod", "lib", "main") else parts


def cut(module: Module, depth: int | None) -> Module:
    """The ancestor of a module at `depth`. A group does not count as a level."""
    return module[: depth + 1] if depth and module and module[0] in GROUPS else module[:depth]


def code_of(file: Path) -> str:
    """The text of a file without comments and tests, and with empty string literals."""
    text = COMMENT_OR_TEXT.sub(lambda found: " " if found[1] else '""', file.read_text())
    return INLINE_TESTS.sub("", text)


def names(tree: str, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Each path that a `use` statement names, with the name that the statement gives it."""
    tree = tree.strip()
    brace = tree.find("{")
    if brace < 0:
        path, _, alias = tree.partition(" as ")
        full = (prefix + path.strip()).removesuffix("::self")
        yield full, alias.strip() or full.rsplit("::", 1)[-1]
        return
    depth, start = 0, brace + 1
    for at in range(brace, len(tree)):
        if tree[at] == "{":
            depth += 1
        elif tree[at] == "}":
            depth -= 1
        if (tree[at] == "," and depth == 1) or depth == 0:
            if tree[start:at].strip():
                yield from names(tree[start:at], prefix + tree[:brace].strip())
            start = at + 1
        if depth == 0:
            return


class Crate:
    """The files of a crate, and what each of them imports."""

    def __init__(self, root: Path) -> None:
        self.files: dict[Module, Path] = {}
        self.codes: dict[Module, str] = {}
        # Names that a file has from others. Its children may use them, too, even if it does not export them.
        self.passed_on: dict[Module, dict[str, str]] = {}
        for file in sorted(root.rglob("*.rs")):
            if any(OF_TESTS.fullmatch(part) for part in file.relative_to(root).with_suffix("").parts):
                continue
            module = module_of(file, root)
            self.files[module] = file
            self.codes[module] = code_of(file)
            uses = USE.findall(self.codes[module])
            self.passed_on[module] = {name: path for _, tree in uses for path, name in names(tree)}

    def defined_in(self, module: Module, path: str, followed: int = 0) -> Module | None:
        """The file that defines what `path` means in `module`; None for other crates."""
        parts = path.split("::")
        if parts[0] == "crate":
            place: Module = ()
        elif parts[0] in ("self", "super") or (*module, parts[0]) in self.files:
            place = module
            if parts[0] not in ("self", "super"):
                parts.insert(0, "self")
        else:
            return None
        rest = parts[1:] if parts[0] != "super" else parts
        while rest and rest[0] == "super":
            place, rest = place[:-1], rest[1:]
        while rest and (*place, rest[0]) in self.files:
            place, rest = (*place, rest[0]), rest[1:]
        origin = self.passed_on.get(place, {}).get(rest[0]) if rest else None
        if origin is not None and followed < 10:
            return self.defined_in(place, "::".join([origin, *rest[1:]]), followed + 1)
        return place if place in self.files else None

    def imports(self, module: Module) -> set[Module]:
        """The files whose items `module` uses."""
        code = self.codes[module]
        paths = [path for public, tree in USE.findall(code) if not public for path, _ in names(tree)]
        paths += PATH.findall(USE.sub("", code))
        found = {self.defined_in(module, path) for path in paths}
        return {other for other in found if other is not None and other != module}

    def needs(self, depth: int | None) -> dict[Module, set[Module]]:
        """What each module needs. Modules below `depth` count as their parent."""
        needs: dict[Module, set[Module]] = {}
        for module in self.files:
            needs.setdefault(cut(module, depth), set()).update({cut(other, depth) for other in self.imports(module)} - {cut(module, depth)})
        return needs

    def circles(self, depth: int | None) -> list[list[Module]]:
        """The strongly connected sets of modules: each needs every other one, directly or through others."""
        needs = self.needs(depth)
        reached: dict[Module, set[Module]] = {}
        for module in needs:
            seen: set[Module] = set()
            waiting = list(needs[module])
            while waiting:
                other = waiting.pop()
                if other not in seen:
                    seen.add(other)
                    waiting.extend(needs[other])
            reached[module] = seen
        found = {
            frozenset({module, *(other for other in seen if module in reached[other])}) for module, seen in reached.items()
        }
        return sorted(sorted(circle) for circle in found if len(circle) > 1)


def main() -> int:
    """Prints each circle that is too large: its files, and which of the others each one needs."""
    failed, roots = False, [argument for argument in sys.argv[1:] if argument != "--folders"]
    depth, size_max = (1, 1) if "--folders" in sys.argv else (None, FILES_MAX)
    for root in sorted(map(Path, roots)):
        crate = Crate(root)
        for circle in crate.circles(depth):
            if len(circle) <= size_max:
                continue
            failed = True
            print(f"{root}: a circle of {len(circle)} modules; the limit is {size_max}:")
            for module in circle:
                needed = sorted(crate.needs(depth)[module] & set(circle))
                print(f"  {crate.files[module]} needs {', '.join('::'.join(other) or 'lib.rs' for other in needed)}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
