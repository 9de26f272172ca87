#!/usr/bin/env bash
# Runs the compiler for the crates of the workspace (as RUSTC_WORKSPACE_WRAPPER), so that they count which lines run.
# The simulator's core counts too, because the product's generic functions are compiled there.
case " $* " in
*" --crate-name build_script_build "* | *" --crate-name quorate_sim_oracle "*) exec "$@" ;;
*) exec "$@" -C instrument-coverage ;;
esac
