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
install -D -m 0644 -t "$root/usr/share/quorate-sim/scenarios" "$here"/../scenarios/*.{scenario,md}
install -D -m 0644 -t "$root/usr/share/quorate-sim/scenarios/programs" "$here"/../scenarios/programs/*.{scenario,py}
install -d "$root/usr/share/doc/quorate-sim"
"$here/licences.py" quorate-sim >"$root/usr/share/doc/quorate-sim/copyright"
