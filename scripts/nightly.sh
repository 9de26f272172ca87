#!/usr/bin/env bash
# Runs the parts that nightly.txt plans for a day, or those that are named, and keeps the result of each in a file.
#
#   [DAY=mon…sun|all] scripts/nightly.sh TARGET [PART…]
#   [DAY=mon…sun|all] scripts/nightly.sh --plan
#
# TARGET/nightly/PART.txt has the result, the time and the commit in its first line, and then the output. A part that has
# passed at this commit in the last twelve hours is left out. So an interrupted run continues, and the next night has new seeds.
set -uo pipefail
target=${1:?the first argument is the target directory, or --plan}
shift
folder=$target/nightly
simulator=$target/debug/quorate-sim
plan=$(dirname "$0")/nightly.txt
week="mon tue wed thu fri sat sun"

[ "$target" != --plan ] || DAY=${DAY:-all}
day=${DAY:-$(LC_ALL=C date +%a)}
day=${day,,}
if [[ $day == *" "* || " $week all " != *" $day "* ]]; then
    echo "DAY=$DAY is no day. Choose one of: $week all" >&2
    exit 2
fi

# Prints the minutes and the name of each part of a day.
planned() {
    awk -v day="$1" '/^[a-z]/ && ($1 == "each" || $1 == day || day == "all") { printf "%5d  %s\n", $2, $3 }' "$plan"
}

minutes_of() {
    planned all | awk -v part="$1" '$2 == part { print $1 }'
}

if [ "$target" = --plan ]; then
    for day in ${day/all/$week}; do
        planned "$day" | awk -v day="$day" '{ sum += $1; rows = rows "\n" $0 } END { print day ": about " sum " minutes" rows }'
    done
    exit
fi
if [ $# = 0 ]; then
    mapfile -t parts < <(planned "$day" | awk '{ print $2 }')
    [ ${#parts[@]} -gt 0 ] || exit 1
    set -- "${parts[@]}"
fi

commit=$(git rev-parse --short=12 HEAD 2>/dev/null) || commit="no commit"
# Uncommitted changes have no name, so a result with them is never used again.
is_named=true
if [ "$commit" = "no commit" ] || [ -n "$(git status --porcelain)" ]; then
    is_named=false
    commit+=" with changes"
fi
# A shortened part must not count as a whole one.
for name in SEEDS SIM_SEEDS FIRST FUZZ_SECONDS FUZZ_TARGETS OPTIONS BEFORE; do
    [ -z "${!name:-}" ] || commit+=", $name=${!name}"
done

has_passed() {
    [[ $(head -n 1 "$folder/$1.txt" 2>/dev/null) == passed*" at $commit" ]]
}

# The command has the first seed, so it is printed.
simulate() {
    make --no-print-directory server-with-bugs && echo "$simulator $*" && "$simulator" "$@"
}

# A part that is not listed here is a target of the Makefile.
run_part() {
    local make=(make --no-print-directory) first=${FIRST:-$(date +%s)0000} etcd hash
    case $1 in
    features) scripts/features.sh "$target" ;;
    unit-all-seeds) "${make[@]}" unit SIM_SEEDS="${SIM_SEEDS:-200}" ;;
    night-soak) simulate soak --first "$first" --minutes "$(minutes_of "$1")" --jobs 2 ;;
    night-soak-membership) simulate soak --first "$first" --minutes "$(minutes_of "$1")" --jobs 2 --membership ;;
    incidents-simulated) simulate incidents --from "$first" --seeds "${SEEDS:-1000}" ;;
    incidents-etcd)
        etcd=$(cd interop && python3 -c 'from harness import install; print(install.etcd37())' | tail -1) &&
            simulate incidents --from "$first" --seeds 60 --no-import --jobs 4 --real "$etcd" ;;
    same-trace)
        "${make[@]}" server-with-bugs sim-optimised && hash=$("$simulator" soak --seeds 20 | grep "hash over") && echo "$hash" &&
            diff <(echo "$hash") <("$target/optimised/quorate-sim" soak --seeds 20 | grep "hash over") ;;
    *) "${make[@]}" "$1" ;;
    esac
}

run() {
    local part=$1 began=$SECONDS result=passed
    if $is_named && has_passed "$part" && [ -n "$(find "$folder/$part.txt" -mmin -720)" ]; then
        return
    fi
    echo "== $part"
    rm -f "$folder/$part.txt"
    # tee outlives Ctrl-C, so that the part can still print while it stops its servers.
    run_part "$part" 2>&1 | tee -i "$folder/$part.log" || result=FAILED
    { echo "$result in $((SECONDS - began)) s on $(date -u +%F) at $commit"; cat "$folder/$part.log"; } >"$folder/$part.txt"
    rm "$folder/$part.log"
}

mkdir -p "$folder" || exit 1
trap 'echo "Interrupted. The same command continues with this part; after midnight, add DAY=$day." >&2; exit 130' INT TERM HUP
for part; do run "$part"; done

echo "== the parts and their planned minutes, with their output in $folder"
status=0
for part; do
    printf '%-24s %3s  %s\n' "$part" "$(minutes_of "$part")" "$(head -n 1 "$folder/$part.txt")"
    has_passed "$part" || status=1
done
echo "== $((SECONDS / 60)) minutes in this run"
exit $status
