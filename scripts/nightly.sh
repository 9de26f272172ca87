#!/usr/bin/env bash
# Runs targets of the Makefile as the parts of `make nightly`, and keeps the result of each in a file.
#
#   SIMULATED="PART…" LAST="PART…" scripts/nightly.sh FOLDER PART…
#
# Tests of real processes mainly wait. So the parts that SIMULATED names run meanwhile, at the lowest priority. They are
# simulations, whose results do not depend on the machine's load. The parts that LAST names wait for them.
#
# FOLDER/PART.txt has the result, the time and the commit in its first line, and then the output. A part that has passed
# at this commit is left out, so an interrupted run continues.
set -uo pipefail
folder=${1:?the first argument is the folder for the results}
shift
: "${1:?name at least one part}"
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
    [[ " ${SIMULATED:-} " == *" $1 "* ]]
}

is_last() {
    [[ " ${LAST:-} " == *" $1 "* ]]
}

run() {
    local part=$1 began=$SECONDS result=passed
    if $is_named && has_passed "$part"; then
        return
    fi
    echo "== $part"
    rm -f "$folder/$part.txt"
    if is_beside "$part"; then
        nice -n 19 make --no-print-directory "$part" >"$folder/$part.log" 2>&1 || result=FAILED
    else
        make --no-print-directory "$part" 2>&1 | tee "$folder/$part.log" || result=FAILED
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
