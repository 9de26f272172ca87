#!/usr/bin/env bash
# Runs the parts of `make nightly`, or those that are named, and keeps the result of each in a file.
#
#   scripts/nightly.sh TARGET [PART…]
#
# TARGET/nightly/PART.txt has the result, the time and the commit in its first line, and then the output. A part that has
# passed at this commit is left out, so an interrupted run continues.
set -uo pipefail
target=${1:?the first argument is the target directory}
shift
folder=$target/nightly
simulator=$target/profiled/quorate-sim
# Tests of real processes mainly wait. These parts only compute, so they run meanwhile, at the lowest priority.
simulated=(profiled incidents-simulated soak-plain soak-membership-short)
# These need an idle machine, or the build of the simulations.
last=(interop-full-judge incidents-etcd same-trace profiled-scenarios profiled-bugs)
if [ $# = 0 ]; then
    names=$(python3 interop/interop.py --list-parts) || exit 1
    # The builds are parts of their own, so that they do not count for the first test.
    set -- sim-binary server
    for name in $names; do [ "$name" = judge ] || set -- "$@" "interop-full-$name"; done
    set -- "$@" slow-tests check features fuzz "${simulated[@]}" "${last[@]}"
fi
minutes_max=30
hours_max=6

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

is_beside() {
    [[ " ${simulated[*]} " == *" $1 "* ]]
}

is_last() {
    [[ " ${last[*]} " == *" $1 "* ]]
}

# A part that is not listed here is a target of the Makefile.
run_part() {
    local make=(make --no-print-directory) first=${FIRST:-$(date +%s)0000} etcd hash
    case $1 in
    features) scripts/features.sh "$target" ;;
    # Only a soak of 10,000 seeds must reach every rare event. A night has time for one.
    soak-membership-short) "${make[@]}" soak-membership SEEDS="${SEEDS:-2000}" ;;
    profiled-*) "${make[@]}" profiled && "${make[@]}" "${1#profiled-}" SIMULATOR="$simulator" ;;
    incidents-simulated) "${make[@]}" profiled && "$simulator" incidents --from "$first" --seeds "${SEEDS:-1000}" ;;
    incidents-etcd)
        "${make[@]}" profiled && etcd=$(cd interop && python3 -c 'from harness import install; print(install.etcd37())' | tail -1) &&
            "$simulator" incidents --from "$first" --seeds 60 --no-import --jobs 4 --real "$etcd" ;;
    same-trace)
        "${make[@]}" sim-binary profiled && hash=$("$target/debug/quorate-sim" soak --seeds 20 | grep "hash over") && echo "$hash" &&
            diff <(echo "$hash") <("$simulator" soak --seeds 20 | grep "hash over") ;;
    *) "${make[@]}" "$1" ;;
    esac
}

run() {
    local part=$1 began=$SECONDS result=passed
    if $is_named && has_passed "$part"; then
        return
    fi
    echo "== $part"
    rm -f "$folder/$part.txt"
    if is_beside "$part"; then
        (renice -n 19 -p $BASHPID >/dev/null; run_part "$part") >"$folder/$part.log" 2>&1 || result=FAILED
    else
        run_part "$part" 2>&1 | tee "$folder/$part.log" || result=FAILED
        [ $((SECONDS - began)) -le $((minutes_max * 60)) ] || result+=", but slower than $minutes_max minutes,"
    fi
    { echo "$result in $((SECONDS - began)) s on $(date -u +%F) at $commit"; cat "$folder/$part.log"; } >"$folder/$part.txt"
    rm "$folder/$part.log"
}

mkdir -p "$folder" || exit 1
# A background job ignores Ctrl-C. With job control it gets a group of its own, which can be ended as a whole.
set -m
for part; do ! is_beside "$part" || run "$part"; done </dev/null &
beside=$!
set +m
trap 'kill -- -$beside 2>/dev/null; echo "Interrupted. The same command continues with this part." >&2; exit 130' INT TERM HUP
for part; do is_beside "$part" || is_last "$part" || run "$part"; done
! kill -0 $beside 2>/dev/null || echo "== waiting for the simulations, whose output is in $folder/*.log"
wait $beside
for part; do ! is_last "$part" || run "$part"; done

echo "== the parts, with their output in $folder"
status=0
for part; do
    printf '%-24s %s\n' "$part" "$(head -n 1 "$folder/$part.txt")"
    has_passed "$part" || status=1
done
echo "== $((SECONDS / 60)) minutes in this run"
[ $SECONDS -le $((hours_max * 3600)) ] || echo "That is more than $hours_max hours. Shorten the slowest parts."
exit $status
