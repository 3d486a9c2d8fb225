#!/usr/bin/env bash
# Checks on Linux that the workspace compiles for macOS (aarch64-apple-darwin). Nothing is linked or run.
#
#   scripts/cross-check.sh [--all-targets]    libraries and programs; --all-targets: tests and benchmarks too
#
# Rust for the target comes from rustup, or else conda-forge (micromamba, mamba or conda). Zig, from PATH or else the
# Python package ziglang, compiles the C code. Tools and results are cached in target/cross-check.
# Exit codes: 0 it compiles, 1 it does not, 2 usage, 3 a tool is missing.

set -euo pipefail

if [[ $# -gt 0 && $* != --all-targets ]]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0
    exit 2
fi
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

triple=aarch64-apple-darwin
work=${CARGO_TARGET_DIR:-target}/cross-check
mkdir -p "$work"
work=$(cd -- "$work" && pwd)

missing() {
    echo "cross-check: $1" >&2
    exit 3
}

has_target() {
    compgen -G "$(rustc --print target-libdir --target "$triple" 2>/dev/null)/libstd-*.rlib" >/dev/null
}

# Puts a compiler with the target's standard library into PATH.
find_rust() {
    has_target && return
    if [[ ! -e $work/rust/complete ]]; then
        rustup target add "$triple" 2>"$work/rustup.log" && has_target && return
        local conda oldest
        conda=$(type -P micromamba || type -P mamba || type -P conda) ||
            missing "rustup cannot add $triple (see $work/rustup.log); install micromamba to get it from conda-forge"
        oldest=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        echo "rustup cannot add $triple; installing Rust from conda-forge"
        rm -rf "$work/rust"
        # The standard library's package requires the compiler of the same version.
        "$conda" create --quiet --yes --prefix "$work/rust" --channel conda-forge "rust>=$oldest" "rust-std-$triple" ||
            missing "Rust for $triple cannot be installed from conda-forge"
        touch "$work/rust/complete"
    fi
    PATH=$work/rust/bin:$PATH
}

# Sets ZIG to the path of the Zig compiler.
find_zig() {
    ZIG=$(type -P zig) && return
    ZIG=$work/python/ziglang/zig
    [[ -e $work/python/complete ]] && return
    echo "Installing ziglang"
    rm -rf "$work/python"
    python3 -m pip install --quiet --target "$work/python" ziglang || missing "install zig, or Python with pip"
    touch "$work/python/complete"
}

find_rust
find_zig

# mimalloc includes two headers of Apple's SDK that Zig lacks. Declarations are enough, because nothing is linked.
mkdir -p "$work/include/CommonCrypto"
echo 'enum { kCCSuccess = 0 };' >"$work/include/CommonCrypto/CommonCryptoError.h"
echo 'int CCRandomGenerateBytes(void *bytes, unsigned long count);' >"$work/include/CommonCrypto/CommonRandom.h"

cat >"$work/cc" <<'SCRIPT'
#!/usr/bin/env bash
# Translates the target options of Apple's compiler to Zig's.
options=()
while (($# > 0)); do
    case $1 in
    -arch | -isysroot) shift ;;
    --target=* | -mmacosx-version-min=*) ;;
    *) options+=("$1") ;;
    esac
    shift
done
exec "$ZIG" cc -target aarch64-macos -fno-sanitize=undefined -Wno-date-time -I "${0%/*}/include" "${options[@]}"
SCRIPT
cat >"$work/ar" <<'SCRIPT'
#!/usr/bin/env bash
exec "$ZIG" ar "$@"
SCRIPT
chmod +x "$work/cc" "$work/ar"

export ZIG ZIG_GLOBAL_CACHE_DIR=$work/zig-cache ZIG_LOCAL_CACHE_DIR=$work/zig-cache
export "CC_${triple//-/_}=$work/cc" "AR_${triple//-/_}=$work/ar"
# Optimising C that never runs would only take time.
export CARGO_PROFILE_DEV_OPT_LEVEL=0

echo "Checking for $triple with $(rustc --version)"
cargo check --locked --workspace "$@" --keep-going --target "$triple" --target-dir "$work/build" || exit 1
echo "The workspace compiles for $triple ($SECONDS s)"
