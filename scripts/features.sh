#!/usr/bin/env bash
# Checks the build without default features, and the manual's `cargo install --git` of the last commit.
#
#   scripts/features.sh TARGET
set -euo pipefail
export CARGO_TARGET_DIR=${1:?the target directory}
cd "$(dirname "$0")/.."
repository=file://$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

crates=$(cargo tree --locked -p quorate-embed --no-default-features --edges normal,build --prefix none | sed 's/ (.*//' | sort -u | wc -l)
echo "without features, quorate-embed needs $crates crates; at most 260 are allowed"
[ "$crates" -le 260 ]

RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/clippy.sh cargo build --profile quick --locked -p quorate -p quorate-embed --no-default-features
cd "$work"
refuses() {
    if timeout 10 "$CARGO_TARGET_DIR/quick/quorate" "$2" 2>said || ! grep -F "needs the Cargo feature \`$1\`" said; then
        echo "$2 is not refused for the feature $1: $(cat said)" >&2
        exit 1
    fi
}
refuses encryption --archive-recipients=age1
refuses s3 '--archive=s3://bucket?endpoint=http://127.0.0.1:1'
refuses traces --enable-distributed-tracing
refuses profile --enable-pprof
for word in quoratectl quorateutl gateway grpc-proxy --proxy=on; do refuses tools $word; done

# Not optimised, which changes only the time.
export AWS_LC_SYS_NO_JITTER_ENTROPY=1
cargo install --profile quick --root . --locked --git "$repository" quorate
bin/quorate --listen-client-urls unix://client:1 --advertise-client-urls unix://client:1 --listen-peer-urls unix://peer:1 2>log &
trap 'kill $!; wait; rm -rf "$work"' EXIT
bin/quoratectl --endpoints unix://client:1 --dial-timeout 30s --command-timeout 30s put a 1
bin/quoratectl --endpoints unix://client:1 snapshot save saved.db
bin/quorateutl snapshot status saved.db
RUSTFLAGS="--cfg madsim" cargo install --profile quick --root . --locked --git "$repository" quorate-sim --features sim
bin/quorate-sim run --seed 1
