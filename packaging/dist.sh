#!/usr/bin/env bash
# Packs the program into a tarball: with its links, its service, its documentation, the simulator, and the script that
# installs them.
#
#   VERSION=1.2.3 packaging/dist.sh BINARY OUT [SIMULATOR]
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${1:?the program to package}")
out=$(realpath "${2:?the folder for the tarball}")
# The machine as etcd's releases name it.
case $(uname -m) in
    x86_64) machine=amd64 ;;
    aarch64) machine=arm64 ;;
    *) machine=$(uname -m) ;;
esac
name=quorate-${VERSION:?the version of the tarball}-linux-$machine
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

install -d -m 0755 "$stage/$name/docs"
install -m 0755 "$binary" "$stage/$name/quorate"
strip --strip-debug "$stage/$name/quorate"
ln -s quorate "$stage/$name/quoratectl"
ln -s quorate "$stage/$name/quorateutl"
install -m 0755 "$here"/{install.sh,quorate.init} "$stage/$name"
install -m 0644 "$here"/{quorate.service,quorate.conf} "$here"/../{LICENSE,README.md,CHANGELOG.md,SECURITY.md} "$stage/$name"
install -D -m 0755 -t "$stage/$name/service" "$here"/service/{prepare,quorate-take-over}
install -m 0644 "$here"/service/{etcd.sh,settings.awk} "$stage/$name/service"
# Man pages and completions come from the installed programs.
PREFIX=/usr DESTDIR=$stage/system ETCD_NAMES=no KEEP_SYMBOLS=yes "$here/install.sh" "$stage/$name/quorate"
rm -r "$stage/system/usr/share/doc"
mv "$stage/system/usr/share" "$stage/$name"
if [ -n "${3:-}" ]; then
    install -m 0755 "$3" "$stage/$name/quorate-sim"
    strip --strip-debug "$stage/$name/quorate-sim"
    "$here/help.sh" "$stage/$name/share" "$stage/$name/quorate-sim"
    find "$here/../scenarios" \( -name '*.scenario' -o -name '*.md' -o -name '*.py' \) -printf '%P\0' |
        xargs -0 -I {} install -D -m 0644 "$here/../scenarios/{}" "$stage/$name/scenarios/{}"
fi
"$here/licences.py" quorate ${3:+quorate-sim} >"$stage/$name/LICENSES-OF-LIBRARIES"
install -m 0644 "$here"/../docs/*.{md,png} "$stage/$name/docs"
# Equal files make equal tarballs: the names are sorted, and the times and owners are fixed.
tar --create --directory "$stage" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-0}" "$name" |
    gzip --no-name >"$out/$name.tar.gz"
echo "$out/$name.tar.gz"
