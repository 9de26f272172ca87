#!/usr/bin/env bash
# Builds the simulator with profile-guided optimisation. It then simulates a third faster.
#
#   scripts/profiled.sh TARGET [CARGO'S OPTIONS]
#
# The result is TARGET/profiled/quorate-sim. A first build counts which code runs on a few seeds. The second build is
# optimised for these counts. Later calls reuse the counts: after changes of the sources nearly all of them still fit.
# To count again, remove TARGET/profiled.
set -euo pipefail
home=${1:?the first argument is the target directory}/profiled
shift
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
built=$home/$host/release/quorate-sim

build() {
    # RUSTFLAGS replaces the flags of .cargo/config.toml, so `--cfg madsim` is repeated here.
    CARGO_PROFILE_RELEASE_LTO=thin CARGO_TARGET_DIR=$home RUSTFLAGS="--cfg madsim $1" cargo build --release --target "$host" "${@:2}" --bin quorate-sim
}

mkdir -p "$home"
profile=$(find "$home" -maxdepth 1 -name '*.profdata' -not -name new.profdata -print -quit)
if [ -z "$profile" ]; then
    # The file format of the counts changes with LLVM. So the tool must have the version that rustc contains.
    merge=llvm-profdata-$llvm
    command -v "$merge" >/dev/null || { apt-get update && apt-get install -y "llvm-$llvm"; }
    rm -rf "$home/counts"
    build "-Cprofile-generate=$home/counts" "$@"
    for depth in core full; do
        "$built" soak --jobs 1 --reduce-runs 0 --seeds 12 --depth "$depth" --members 3 --clients 5 --rate 115
    done
    "$merge" merge -o "$home/new.profdata" "$home/counts"
    # Cargo rebuilds when the flags change, but not when the file's content does. So the file's name contains its hash.
    profile=$home/$(sha256sum "$home/new.profdata" | cut -c1-16).profdata
    mv "$home/new.profdata" "$profile"
fi
build "-Cprofile-use=$profile" "$@"
# A soak may be running the old file.
cmp -s "$built" "$home/quorate-sim" || cp --remove-destination "$built" "$home/quorate-sim"
