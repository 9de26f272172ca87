#!/usr/bin/env bash
# Runs targets of the Makefile as the parts of `make nightly`, and keeps the result of each in a file.
#
#   scripts/nightly.sh FOLDER PART…
#
# FOLDER/PART.txt has the result, the time and the commit in its first line, and then the output. A part that has passed
# at this commit is left out, so an interrupted run continues.
set -uo pipefail
folder=${1:?the first argument is the folder for the results}
shift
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
for name in SEEDS FUZZ_SECONDS FUZZ_TARGETS; do
    [ -z "${!name:-}" ] || commit+=", $name=${!name}"
done

has_passed() {
    [[ $(head -n 1 "$folder/$1.txt" 2>/dev/null) == passed*" at $commit" ]]
}

mkdir -p "$folder" || exit 1
trap 'echo "Interrupted. The same command continues with this part." >&2; exit 130' INT TERM
for part; do
    if $is_named && has_passed "$part"; then
        continue
    fi
    echo "== $part"
    rm -f "$folder/$part.txt"
    began=$SECONDS
    result=passed
    make --no-print-directory "$part" 2>&1 | tee "$folder/$part.log" || result=FAILED
    took=$((SECONDS - began))
    [ "$took" -le $((minutes_max * 60)) ] || result+=", but slower than $minutes_max minutes,"
    { echo "$result in $took s on $(date -u +%F) at $commit"; cat "$folder/$part.log"; } >"$folder/$part.txt"
    rm "$folder/$part.log"
done

echo "== the parts, with their output in $folder"
status=0
seconds=0
for part; do
    [[ $(head -n 1 "$folder/$part.txt") =~ " in "([0-9]+)" s " ]] && seconds=$((seconds + BASH_REMATCH[1]))
    printf '%-22s %s\n' "$part" "$(head -n 1 "$folder/$part.txt")"
    has_passed "$part" || status=1
done
echo "== $((seconds / 60)) minutes in all"
[ "$seconds" -le $((hours_max * 3600)) ] || echo "That is more than $hours_max hours. Shorten the slowest parts."
exit $status
