#!/usr/bin/env bash
# Runs the compiler for our own crates (as RUSTC_WORKSPACE_WRAPPER), after clippy. No dependency is then compiled twice.
#
# Cargo keeps what this wrapper compiles apart from other builds. So a crate that was built without clippy is never reused.

# clippy reads the dependencies that were built for this compiler. Cargo must not be told of clippy's output files.
if [ -n "${CARGO_PRIMARY_PACKAGE:-}" ]; then
    words=() scratch=$(mktemp -d) previous=
    for word; do
        [ "$previous" != --out-dir ] || word=$scratch
        previous=$word
        case $word in
        --emit=*) words+=(--emit=metadata) ;;
        --json=*) ;;
        *) words+=("$word") ;;
        esac
    done
    clippy-driver "${words[@]}" -D warnings
    status=$?
    rm -rf "$scratch"
    [ $status = 0 ] || exit $status
fi
exec "$@"
