#!/usr/bin/env bash
# Installs the simulator with its scenarios below ROOT/usr, for the packages and the image.
#
#   packaging/install-sim.sh SIMULATOR ROOT
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
root=${2:?the folder in which the root of the target system is built}

install -D -m 0755 "$1" "$root/usr/bin/quorate-sim"
strip --strip-debug "$root/usr/bin/quorate-sim"
"$here/help.sh" "$root/usr/share" "$root/usr/bin/quorate-sim"
find "$here/../scenarios" \( -name '*.scenario' -o -name '*.md' -o -name '*.py' \) -printf '%P\0' |
    xargs -0 -I {} install -D -m 0644 "$here/../scenarios/{}" "$root/usr/share/quorate-sim/scenarios/{}"
install -d "$root/usr/share/doc/quorate-sim"
"$here/licences.py" quorate-sim >"$root/usr/share/doc/quorate-sim/copyright"
