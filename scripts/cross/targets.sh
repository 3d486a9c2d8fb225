# shellcheck shell=bash disable=SC2034
# Defines the release targets, and sets up the tools that build and run each. Source it from the repository root.

all_targets=(x86_64-unknown-linux-musl x86_64-pc-windows-gnu aarch64-unknown-linux-musl aarch64-apple-darwin)
native_target=x86_64-unknown-linux-musl
target_directory=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
cross=$target_directory/cross
mkdir -p "$cross"

source scripts/cross/rust.sh
source scripts/cross/zig.sh
source scripts/cross/macos.sh
source scripts/cross/wine.sh

missing() {
    echo "${0##*/}: $1" >&2
    exit 3
}

# need PROGRAM DEBIAN_PACKAGE
need() {
    command -v "$1" >/dev/null || missing "$1 is missing (on Debian: apt install $2)"
}

check_target() {
    [[ " ${all_targets[*]} " == *" $1 "* ]] && return
    echo "${0##*/}: $1 is not one of: ${all_targets[*]}" >&2
    exit 2
}

program_name() {
    if [[ $1 == *-windows-* ]]; then echo p2p-node.exe; else echo p2p-node; fi
}

# set_for_cargo TARGET SETTING VALUE
set_for_cargo() {
    local name=${1//-/_}
    export "CARGO_TARGET_${name^^}_$2=$3"
}

set_up_compilers() {
    check_target "$1"
    set_up_rust "$1"
    case $1 in
    *-windows-gnu)
        need x86_64-w64-mingw32-gcc gcc-mingw-w64-x86-64-win32
        need nasm nasm
        ;;
    *-linux-musl)
        set_up_zig "$1" "${1/-unknown/}"
        set_up_static_linker "$1"
        ;;
    *-apple-darwin)
        set_up_zig "$1" "aarch64-macos.$oldest_macos"
        set_up_macos_sdk "$1"
        ;;
    esac
}

# Sets `runner` to the command that runs the target's executables on this host.
set_up_runner() {
    case $1 in
    x86_64-*-linux-musl) runner='env' ;;
    aarch64-*-linux-musl)
        need qemu-aarch64 qemu-user
        runner=qemu-aarch64
        ;;
    *-windows-gnu)
        set_up_wine "$cross/wine"
        runner=$wine
        ;;
    # macOS programs cannot run here, but `cargo test --no-run` still works.
    *-apple-darwin) runner=false ;;
    esac
}
