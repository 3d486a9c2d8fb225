#!/usr/bin/env bash
# Runs cargo on x86-64 Linux to cross-compile for one of the release targets. Programs run under Wine or qemu.
#
#   scripts/cross.sh TARGET COMMAND [ARGUMENT...]    e.g. scripts/cross.sh x86_64-pc-windows-gnu check
#
# Targets: x86_64-unknown-linux-musl, aarch64-unknown-linux-musl, x86_64-pc-windows-gnu, aarch64-apple-darwin.
# Rust for the target comes from rustup, and Zig from pip. Windows needs MinGW-w64 and NASM.
# Tools are cached in target/cross, and programs are in target/cross/build/TARGET.
# Exit codes: cargo's, or 2 usage, 3 a tool is missing.

set -euo pipefail

if (($# < 2)); then
    sed -n '2,9s/^# \{0,1\}//p' "$0" >&2
    [[ ${1-} == -h || ${1-} == --help ]] && exit 0
    exit 2
fi
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
source scripts/cross/targets.sh

set_up_compilers "$1"
case $2 in
run | test | bench)
    set_up_runner "$1"
    set_for_cargo "$1" RUNNER "$runner"
    ;;
esac

# mimalloc embeds its build date. The date is fixed, because using the commit date would recompile all C code after
# every commit.
export SOURCE_DATE_EPOCH=0
# All targets share the directory, so that macros and build scripts are compiled once.
export CARGO_TARGET_DIR=$cross/build
export CARGO_BUILD_TARGET=$1
exec cargo "${@:2}"
