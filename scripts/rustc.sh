#!/usr/bin/env bash
# Runs the compiler for the Makefile's debug builds (as RUSTC_WRAPPER), and lowers the optimisation of test programs.
#
# Most tests run for milliseconds, or spend their time in libraries, which stay optimised. Optimising their own code takes
# longer than it saves. Cargo's profiles cannot tell a package's tests from its library.

# A wrapper of the user, such as sccache, still runs.
[ -z "${OUTER_RUSTC_WRAPPER:-}" ] || set -- "$OUTER_RUSTC_WRAPPER" "$@"
case " $* " in
# The store's property tests compute for a long time.
*" --crate-name quorate_store "*" --test "*) exec "$@" -C opt-level=1 ;;
# So does the reconciler's model check, whose small functions are inlined only within one codegen unit.
*" --crate-name model "*" --test "*) exec "$@" -C opt-level=2 -C codegen-units=1 ;;
*" --test "*) exec "$@" -C opt-level=0 ;;
# The simulator's commands only call its library, but take two minutes to optimise.
*" --crate-name quorate_sim "*" --crate-type bin "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
