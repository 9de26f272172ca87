# shellcheck shell=sh
# Finds the settings and the data of this machine's etcd. A script sets `lib` to this folder, and then reads this file.

own_data=/var/lib/quorate/member.etcd

refuse() {
    printf '%s\n' "$*" >&2
    exit 1
}

# has_member DIR: true if DIR is the data directory of a member, of etcd or of Quorate.
has_member() {
    [ -n "$(find "$1/member/" -mindepth 1 -maxdepth 2 ! -type d -print -quit 2>/dev/null)" ]
}

# may USER TEST PATH: runs `test` as this user.
may() {
    setpriv --reuid="$1" --regid="$(id -g "$1")" --init-groups test "$2" "$3"
}

# purge_removes DIR: true if purging Debian's package of etcd would remove DIR.
purge_removes() {
    case $(realpath -m "$1")/ in /var/lib/etcd/*) [ -e /var/lib/dpkg/info/etcd-server.postrm ] ;; *) false ;; esac
}

# show UNIT PROPERTY
show() {
    [ ! -d /run/systemd/system ] || systemctl show --value --property "$2" -- "$1"
}

# is_ours UNIT: true for the service etcd of the package quorate-etcd.
is_ours() {
    show "$1" ExecStartPre | grep -q /libexec/quorate/prepare
}

# settings_of FILE...: prints the variables of etcd as lines NAME="value".
settings_of() {
    LC_ALL=C awk -v only=^ETCD_ -f "${lib:?}/settings.awk" "$@"
}

# etcd_settings UNIT: prints what etcd runs with. Once etcd's package is removed, only its files are left.
etcd_settings() (
    if [ "$(show "$1" LoadState)" = loaded ]; then
        UNIT_ENVIRONMENT=$(show "$1" Environment | sed "s|ETCD_DATA_DIR=$own_data||")
        UNIT_COMMAND=$(show "$1" ExecStart | sed -n 's/.* argv\[\]=\(.*\) ; ignore_errors=.*/\1/p')
        export UNIT_ENVIRONMENT UNIT_COMMAND
        files=$(show "$1" EnvironmentFiles | sed '/^\/etc\/quorate\//d; s/ (ignore_errors=.*//')
    else
        files=$(printf '%s\n' /etc/default/etcd /etc/etcd/etcd.conf)
    fi
    set --
    while read -r file; do
        # rpm renames a changed file when it removes the package.
        [ -e "$file" ] || file=$file.rpmsave
        [ ! -e "$file" ] || set -- "$@" "$file"
    done <<FILES
$files
FILES
    settings_of "$@"
)

# setting NAME: prints the value of the variable ETCD_NAME. With a configuration file, only the keys in that file count.
setting() {
    if [ -z "${ETCD_CONFIG_FILE:-}" ]; then
        eval "printf '%s\n' \"\${ETCD_$1:-}\""
    else
        key=$(echo "$1" | tr A-Z_ a-z-)
        sed -n "s/[\"',\r]//g; s/[[:blank:]]#.*//; s/[[:blank:]]*\$//; s/^[[:blank:]]*$key:[[:blank:]]*//p" "$ETCD_CONFIG_FILE"
    fi
}

# use_settings SETTINGS: replaces all variables of etcd.
use_settings() {
    for variable in $(set | sed -n 's/^\(ETCD_[A-Z0-9_]*\)=.*/\1/p'); do unset "$variable"; done
    eval "$1"
}

# etcd_data UNIT: prints etcd's data directory if it has a member. The variables must be those of etcd.
etcd_data() {
    named=$(setting DATA_DIR)
    folder=$(show "$1" WorkingDirectory | sed 's/^[!-]//')
    name=$(setting NAME)
    # After etcd's own default come those of Debian and RHEL, and the one that most guides use.
    case $named in
        /*) set -- "$named" ;;
        ?*) set -- "$folder/$named" "/var/lib/etcd/$named" ;;
        *) set -- "$folder/${name:-default}.etcd" /var/lib/etcd/default "/var/lib/etcd/${name:-default}.etcd" /var/lib/etcd ;;
    esac
    for candidate; do
        if has_member "$candidate"; then
            realpath --no-symlinks "$candidate"
            return
        fi
    done
}
