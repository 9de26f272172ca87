#!/usr/bin/env python3
"""Writes docs/flags.md, the reference of all flags, from the program's help text.

    scripts/flags.py BINARY             writes the page
    scripts/flags.py --check BINARY     fails if the page is not current
"""

import re
import subprocess
import sys
from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent / "docs" / "flags.md"
HEAD = """\
# Configuration flags

`scripts/flags.py` generates this page from `quorate --help`. Do not edit it.

You can set each flag in three ways, as in etcd. The table shows them for `--listen-client-urls`:

| where | how |
|---|---|
| command line | `--listen-client-urls http://10.0.0.1:2379`, or with one dash |
| environment variable, which the service reads from `/etc/quorate/quorate.conf` | `ETCD_LISTEN_CLIENT_URLS=http://10.0.0.1:2379` |
| configuration file (`--config-file`) | `listen-client-urls: http://10.0.0.1:2379`. All other flags and environment variables are then ignored |

Beside a configuration file, flags and variables [must not ask for a protection](security.md#settings-that-stop-the-start) that the file lacks.

In the configuration file, the durations that etcd also has are numbers of nanoseconds, as in etcd. `scrub-interval` and the durations of the
archive take a unit, such as `archive-retention: 72h`. For these keys, the member refuses a plain number that would mean less than one second
(less than 10 ms for `archive-interval`), unless the number is 0.

If a flag and its environment variable have different values, the member refuses to start, as etcd does.
[compat.md](compat.md#flags-and-configuration) lists the flags that differ from etcd.
"""
GROUP = re.compile(r"(\S.*):")
FLAG = re.compile(r"  --(\S+) '(.*)'")


def page(binary: str) -> str:
    """Converts the help text: groups, and in them a flag with its default, followed by its description."""
    text = subprocess.run([binary, "--help"], check=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True).stdout
    lines = [HEAD.rstrip()]
    flag = default = ""
    for line in text.splitlines():
        if found := GROUP.fullmatch(line):
            lines += [f"\n## {found[1]}\n", "| flag | default | meaning |", "|---|---|---|"]
        elif found := FLAG.fullmatch(line):
            flag, default = found.groups()
        elif line.strip() and flag:
            lines.append(f"| `--{flag}` | {default and f'`{default}`'} | {line.strip().replace('|', chr(92) + '|')} |")
            flag = ""
        elif line.strip():
            sys.exit(f"this line of the help text was not expected: {line!r}")
    return "\n".join(lines) + "\n"


def main() -> None:
    match sys.argv[1:]:
        case ["--check", binary]:
            if page(binary) != PAGE.read_text():
                sys.exit(f"{PAGE} is not current: run `make reference`")
        case [binary]:
            PAGE.write_text(page(binary))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
