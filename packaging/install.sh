#!/usr/bin/env bash
# Installs the program with its links, the service, the settings file and the documentation. `make install` calls it, and so
# do the scripts that build packages. It is also part of the tarball.
#
#   install.sh [BINARY]        the default is the file quorate beside this script. Then a quorate-sim there is installed, too
#
#   PREFIX=/usr/local          the folder of bin/, lib/, libexec/ and share/
#   DESTDIR=                   a folder in which the root of the target system is built, for packages
#   ETCD_NAMES=no              yes: also install the commands etcd, etcdctl and etcdutl, and the service etcd. only: install
#                              nothing else
#   KEEP_SYMBOLS=no            yes: keep the debug information, for backtraces with line numbers
set -euo pipefail
umask 022
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
binary=${1:-$here/quorate}
prefix=${PREFIX:-/usr/local}
root=${DESTDIR:-}
etcd_names=${ETCD_NAMES:-no}
bin=$root$prefix/bin share=$root$prefix/share
[ -f "$binary" ] || { echo "$binary does not exist; build it with 'make release'" >&2; exit 1; }
# All packages are made with this script. Only the tests of the packages set the variable.
if [ $# -gt 0 ] && [ -z "${QUORATE_TEST_PACKAGE:-}" ] && [[ $("$(realpath "$binary")" --version) == *"NOT A RELEASE"* ]]; then
    echo "$binary has seeded bugs, and is only for tests; build a release with 'make release'" >&2
    exit 1
fi

install -d "$bin" "$root$prefix/lib/systemd/system"

# install_service NAME: copies quorate.service as standard input has it.
install_service() {
    sed -E "/^(ExecStart|Documentation)/s|/usr/|$prefix/|" >"$root$prefix/lib/systemd/system/$1.service"
    chmod 0644 "$root$prefix/lib/systemd/system/$1.service"
}

# The program acts by the name it is called with.
if [ "$etcd_names" != no ]; then
    install -d "$share/man/man1"
    for name in etcd etcdctl etcdutl; do
        # The way back needs the programs of etcd.
        if [ -f "$bin/$name" ] && [ ! -L "$bin/$name" ]; then mv --verbose --backup=numbered "$bin/$name" "$bin/$name.before-quorate"; fi
        ln -sf quorate "$bin/$name"
        ln -sf "${name/etcd/quorate}.1.gz" "$share/man/man1/$name.1.gz"
    done
    install -d "$root/etc/etcd"
    # The same member under another name. It also reads the files of Debian's etcd and of RHEL's. Because of the order, the
    # service quorate has stopped before this one starts.
    sed -e 's|^After=.*|& quorate.service\nConflicts=quorate.service|' -e 's|^EnvironmentFile=-/etc/default/.*|EnvironmentFile=-/etc/etcd/etcd.conf|' \
        -e 's|^EnvironmentFile=-/etc/quorate/|EnvironmentFile=-/etc/default/etcd\n&|' -e '/^# Earlier versions/d' \
        -e '/^ExecStartPre=/s|quorate$|etcd|' -e "s|^ExecStart=.*|ExecStart=/usr/bin/etcd \$DAEMON_ARGS|" "$here/quorate.service" | install_service etcd
fi
[ "$etcd_names" != only ] || exit 0

# The new file replaces the old one by a rename. So a running member keeps its program.
install -m 0755 "$binary" "$bin/quorate.new"
# Names of functions stay in the program, because its CPU and heap profiles show them.
[ "${KEEP_SYMBOLS:-no}" = yes ] || ! command -v strip >/dev/null || strip --strip-debug "$bin/quorate.new"
mv -f "$bin/quorate.new" "$bin/quorate"
ln -sf quorate "$bin/quoratectl"
ln -sf quorate "$bin/quorateutl"
if [ $# = 0 ] && [ -f "$here/quorate-sim" ]; then install -m 0755 "$here/quorate-sim" "$bin"; fi

install -D -m 0644 -t "$root$prefix/libexec/quorate" "$here"/service/{etcd.sh,settings.awk}
install -m 0755 "$here/service/prepare" "$root$prefix/libexec/quorate"
install -m 0755 "$here/service/quorate-take-over" "$bin"

# The tarball has the manual beside this script, and its man pages and completions are ready.
if [ -d "$here/share" ]; then
    top=$here
    install -d "$share"
    cp -R "$here/share/." "$share"
else
    top=$here/..
    "$here/help.sh" "$share" "$bin"/{quorate,quoratectl,quorateutl,quorate-take-over}
fi
install -D -m 0644 -t "$share/doc/quorate" "$top"/{README,CHANGELOG,SECURITY}.md
install -D -m 0644 -t "$share/doc/quorate/docs" "$top"/docs/*.{md,png}

install_service quorate <"$here/quorate.service"
if [ -e "$root/etc/quorate/quorate.conf" ]; then
    echo "/etc/quorate/quorate.conf exists and stays as it is"
else
    install -D -m 0644 "$here/quorate.conf" "$root/etc/quorate/quorate.conf"
fi
if [ -z "$root" ] && ! getent passwd quorate >/dev/null; then
    echo "The service needs a user: useradd --system --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate"
fi
