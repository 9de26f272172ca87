#!/usr/bin/env bash
# Builds Debian packages in the folder OUT:
#
#   quorate        the program, its service and its settings
#   quorate-etcd   the commands etcd, etcdctl and etcdutl, and the service etcd. It replaces Debian's packages of etcd.
#                  Without it they can stay installed
#   quorate-sim    the simulator and its scenarios, if SIMULATOR is given. It needs neither of the others
#
#   VERSION=1.2.3 packaging/deb.sh BINARY OUT [SIMULATOR]
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${1:?the program to package}")
out=$(realpath "${2:?the folder for the packages}")
version=${VERSION:?the version of the packages}
architecture=$(dpkg --print-architecture)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

# glibc_of PROGRAM: prints the version of glibc that it needs.
glibc_of() {
    objdump -T "$1" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1 | cut -d _ -f 2
}

# pack PACKAGE: builds the package from the folder of its name. Standard input has the fields that only this package has.
pack() {
    local root=$stage/$1
    {
        printf '%s\n' "Package: $1" "Version: $version" "Section: database" "Priority: optional" "Maintainer: Quorate maintainers"
        echo "Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f 1)"
        cat
    } >"$root/DEBIAN/control"
    find "$root" -type d -exec chmod 0755 {} +
    dpkg-deb --root-owner-group --build "$root" "$out"
}

root=$stage/quorate
PREFIX=/usr DESTDIR=$root "$here/install.sh" "$binary"
install -D -m 0755 "$here/quorate.init" "$root/etc/init.d/quorate"
install -d "$root/DEBIAN" "$root/usr/share/doc/quorate"
"$here/licences.py" >"$root/usr/share/doc/quorate/copyright"
install -m 0755 "$here"/deb/{postinst,prerm,postrm} "$root/DEBIAN"
install -m 0644 "$here/deb/templates" "$root/DEBIAN"
# If one of these changes between releases, dpkg asks each user who has edited it, and an unattended upgrade fails.
printf '%s\n' /etc/init.d/quorate /etc/quorate/quorate.conf >"$root/DEBIAN/conffiles"
pack quorate <<FIELDS
Architecture: $architecture
Depends: libc6 (>= $(glibc_of "$binary")), libgcc-s1, passwd, debconf (>= 0.5) | debconf-2.0
Suggests: quorate-etcd
Description: etcd-compatible distributed key-value store
 Quorate stores configuration, service discovery and locks. It has etcd's v3
 API, so etcd's clients and tools work with it unchanged. Its members can join
 a cluster of etcd 3.5 to 3.7, and replace etcd's members one by one.
FIELDS

root=$stage/quorate-etcd
PREFIX=/usr DESTDIR=$root ETCD_NAMES=only "$here/install.sh" "$binary"
install -d "$root/DEBIAN" "$root/usr/share/doc"
ln -s quorate "$root/usr/share/doc/quorate-etcd"
for script in postinst prerm postrm; do install -m 0755 "$here/deb/etcd.$script" "$root/DEBIAN/$script"; done
pack quorate-etcd <<FIELDS
Architecture: all
Depends: quorate (>= $version)
Provides: etcd, etcd-server, etcd-client
Conflicts: etcd, etcd-server, etcd-client
Replaces: etcd, etcd-server, etcd-client
Description: Quorate under the names of etcd
 This package adds the commands etcd, etcdctl and etcdutl, and the service
 etcd, which also reads /etc/default/etcd and /etc/etcd/etcd.conf. It replaces
 Debian's packages of etcd, for scripts and guides that use these names.
FIELDS

[ -n "${3:-}" ] || exit 0
"$here/install-sim.sh" "$3" "$stage/quorate-sim"
install -d "$stage/quorate-sim/DEBIAN"
pack quorate-sim <<FIELDS
Architecture: $architecture
Depends: libc6 (>= $(glibc_of "$3")), libgcc-s1
Description: deterministic simulator of Quorate clusters
 It plays incidents and random faults on Quorate's real code, checks what the
 clients saw, and writes JUnit XML and a report of each failure.
FIELDS
