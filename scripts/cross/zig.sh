# shellcheck shell=bash disable=SC2154
# Sets up Zig as the C compiler for Linux and macOS, and as the linker that provides musl. Part of targets.sh.

# Zig's options and C library change between versions, so this version is installed even if PATH has a Zig.
zig_version=0.15.2

# set_up_zig TARGET ZIG_TARGET
set_up_zig() {
    if [[ ! -e $cross/python/complete ]]; then
        echo "Installing Zig" >&2
        rm -rf "$cross/python"
        python3 -m pip install --quiet --target "$cross/python" "ziglang==$zig_version" >&2 ||
            missing "Zig cannot be installed; it needs Python with pip"
        touch "$cross/python/complete"
    fi
    export ZIG=$cross/python/ziglang/zig
    export ZIG_TARGET=$2
    export ZIG_GLOBAL_CACHE_DIR=$cross/zig-cache
    export ZIG_LOCAL_CACHE_DIR=$cross/zig-cache
    export "CC_${1//-/_}=$PWD/scripts/cross/zig-cc"
    export "AR_${1//-/_}=$ZIG ar"
}

set_up_static_linker() {
    export MEMORY_OBJECT=$cross/memory-$1.o
    if [[ scripts/cross/memory.c -nt $MEMORY_OBJECT ]]; then
        # Without -fno-builtin, the compiler would turn the loops into calls of the very functions that they define.
        scripts/cross/zig-cc -O3 -fPIC -fno-builtin -c scripts/cross/memory.c -o "$MEMORY_OBJECT"
    fi
    set_for_cargo "$1" LINKER "$PWD/scripts/cross/zig-link"
    set_for_cargo "$1" RUSTFLAGS -Clink-self-contained=no
}
