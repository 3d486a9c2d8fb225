# shellcheck shell=bash disable=SC2154
# Finds or installs a target's Rust standard library. Part of targets.sh.

has_standard_library() {
    compgen -G "$(rustc --print target-libdir --target "$1" 2>/dev/null)/libstd-*.rlib" >/dev/null
}

set_up_rust() {
    has_standard_library "$1" || rustup target add "$1" || missing "the standard library for $1 needs rustup"
}

# Runs LLVM's objcopy, which ships with Rust and supports the executable format of every target.
rust_objcopy() {
    LD_LIBRARY_PATH=$(rustc --print sysroot)/lib "$(rustc --print target-libdir)/../bin/rust-objcopy" "$@"
}
