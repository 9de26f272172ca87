#!/usr/bin/env bash
# Builds the rpm packages quorate, quorate-etcd and, if SIMULATOR is given, quorate-sim in the folder OUT. They have the same
# content as the Debian packages. rpmbuild is in Debian's package rpm.
#
#   VERSION=1.2.3 packaging/rpm.sh BINARY OUT [SIMULATOR]
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${1:?the program to package}")
out=$(realpath "${2:?the folder for the packages}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

PREFIX=/usr DESTDIR=$work/stage ETCD_NAMES=yes "$here/install.sh" "$binary"
install -d "$work/stage/usr/share/licenses/quorate"
"$here/licences.py" >"$work/stage/usr/share/licenses/quorate/LICENSE"
[ -z "${3:-}" ] || "$here/install-sim.sh" "$3" "$work/stage"
rpmbuild -bb --quiet ${3:+--with simulator} --define "_topdir $work" --define "_rpmdir $work/rpms" --define "stage $work/stage" \
    --define "version ${VERSION:?the version of the packages}" --define "use_source_date_epoch_as_buildtime 1" \
    --define "clamp_mtime_to_source_date_epoch 1" "$here/quorate.spec"
find "$work/rpms" -name '*.rpm' -exec mv -t "$out" {} + -exec basename -a {} + | sed "s|^|$out/|"
