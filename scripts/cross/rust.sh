# shellcheck shell=bash disable=SC2154
# Finds or installs a Rust compiler with a target's standard library. Part of targets.sh.

# The version is pinned, because building the standard library is an unstable feature.
conda_rust=1.94.0

has_standard_library() {
    compgen -G "$(rustc --print target-libdir --target "$1" 2>/dev/null)/libstd-*.rlib" >/dev/null
}

install_conda_rust() {
    local conda
    conda=$(type -P micromamba || type -P mamba || type -P conda) ||
        missing "rustup cannot add $1 (see $cross/rustup.log); install micromamba to get Rust from conda-forge"
    echo "rustup cannot add $1; installing Rust from conda-forge" >&2
    rm -rf "$cross/rust"
    "$conda" create --quiet --yes --prefix "$cross/rust" --channel conda-forge \
        "rust=$conda_rust" rust-src rust-std-aarch64-apple-darwin >&2 ||
        missing "Rust cannot be installed from conda-forge"
    touch "$cross/rust/complete"
}

# Builds and installs the standard library once, because conda-forge has none for musl or MinGW. Passing -Zbuild-std to
# each build would recompile it for every profile, at that profile's optimisation level.
build_standard_library() (
    echo "Building the standard library for $1" >&2
    export RUSTC_BOOTSTRAP=1
    rustlib=$cross/rust/lib/rustlib
    # The package is created outside the checkout, or cargo would treat it as a workspace member.
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch" || exit
    cargo init --quiet --lib --vcs none --name empty
    # Link-time optimisation needs the bitcode.
    RUSTFLAGS=-Cembed-bitcode=yes cargo build --quiet --release --target "$1" --target-dir build \
        -Zbuild-std=std,panic_unwind,panic_abort,test
    mkdir lib
    mv "build/$1/release/deps"/*.{rlib,rmeta} lib
    rm lib/libempty-*
    if [[ $1 == *-windows-gnu ]]; then
        for object in rsbegin rsend; do
            rustc --target "$1" --emit=obj -o "lib/$object.o" "$rustlib/src/rust/library/rtstartup/$object.rs"
        done
    fi
    rm -rf "${rustlib:?}/$1"
    mkdir "$rustlib/$1"
    mv lib "$rustlib/$1"
)

# Makes sure that PATH has a compiler with the standard library for the given target.
set_up_rust() {
    if [[ ! -e $cross/rust/complete ]]; then
        has_standard_library "$1" && return
        rustup target add "$1" 2>"$cross/rustup.log" && has_standard_library "$1" && return
        install_conda_rust "$1"
    fi
    [[ $PATH == "$cross/rust/bin:"* ]] || PATH=$cross/rust/bin:$PATH
    has_standard_library "$1" || build_standard_library "$1"
}

# Runs LLVM's objcopy, which ships with Rust and supports the executable format of every target.
rust_objcopy() {
    LD_LIBRARY_PATH=$(rustc --print sysroot)/lib "$(rustc --print target-libdir)/../bin/rust-objcopy" "$@"
}
