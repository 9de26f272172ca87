#!/usr/bin/env bash
# Checks that Python source has type annotations, and that they are right. Tests, and the files that are older than this
# check, are left out.
#
#   scripts/types.sh FOLDER_OF_TY_AND_RUFF
set -euo pipefail
tools=${1:?the folder of ty and ruff}
cd "$(dirname "$0")/.."
left_out=(
    interop/groups interop/clients src/core/store/fixtures
    interop/{archive_cost,interop,top_cost}.py interop/harness/{gotests,install,load,machine,report,server}.py
    packaging/{image,licences}.py scripts/{circles,flags}.py
)
listed=$(git ls-files --cached --others --exclude-standard -- '*.py' "${left_out[@]/#/:!}")
mapfile -t files <<<"$listed"
"$tools/ruff" check --no-cache --extend-select ANN "${files[@]}"
"$tools/ty" check --python "$tools/python" --extra-search-path interop --error-on-warning "${files[@]}"
