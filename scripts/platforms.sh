#!/usr/bin/env bash
# Builds the release files, and runs end-to-end.sh on the programs that they contain: natively, under Wine and qemu.
#
#   scripts/platforms.sh [--quick | --no-build] [PART...]    --no-build checks the files of the last release.sh
#
# Parts (default: all):
#   a target of cross.sh    checks how its program is linked, and runs it; the macOS program is only inspected
#   wine-tests              the unit tests of the platform, store, content and folder crates, under Wine
#   deb                     the Debian package, unpacked outside the checkout
#   cargo-install           `cargo install` of the last commit from a git URL
#
# Needs the tools of release.sh and end-to-end.sh, plus Wine, qemu-user, unzip, binutils and llvm-objdump.

set -euo pipefail

release=(scripts/release.sh)
case ${1-} in
--quick) release+=(--quick) ;;
--no-build) release=(true) ;;
-*)
    sed -n '2,12s/^# \{0,1\}//p' "$0" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0
    exit 2
    ;;
esac
[[ ${1-} == -* ]] && shift
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
source scripts/cross/targets.sh
source scripts/cross/inspect.sh
(($# > 0)) || set -- "${all_targets[@]}" wine-tests deb cargo-install

files=$target_directory/release-files
scratch=$(mktemp -d)

clean_up() {
    # Wine's server outlives its programs, and then writes into the prefix.
    if [[ -d $scratch/wine ]]; then WINEPREFIX=$scratch/wine "${wine%/*}/wineserver" --wait || true; fi
    rm -rf "$scratch"
}
trap clean_up EXIT

# Unpacks a target's archive, and prints the path of its program.
unpack() {
    case $1 in
    *-windows-*) unzip -q -o "$files"/*-"$1".zip -d "$scratch" ;;
    *) tar -xf "$files"/*-"$1".tar.gz -C "$scratch" ;;
    esac
    ls "$scratch"/*-"$1/$(program_name "$1")"
}

end_to_end() { scripts/end-to-end.sh --host "$host" "$@"; }

check_x86_64() {
    inspect_elf "$1" 4096
    check_memory_functions "$part"
    end_to_end "$1"
    echo "-- a processor without AES, SSE4 or AVX"
    need qemu-x86_64 qemu-user
    end_to_end --short --cipher ChaCha20 qemu-x86_64 -cpu qemu64 "$1"
}

check_arm() {
    inspect_elf "$1" 65536
    check_memory_functions "$part"
    # The Cortex-A53 supports only ARMv8.0. AES is expected, because qemu emulates it on every ARM64 processor.
    local qemu=(qemu-aarch64 -cpu cortex-a53) page
    end_to_end --cipher AES "${qemu[@]}" "$1"
    build_c "$part" page-size
    for page in 16384 65536; do
        echo "-- pages of $page bytes"
        if [[ $("${qemu[@]}" -p "$page" "$scratch/page-size") == "$page" ]]; then
            end_to_end "${qemu[@]}" -p "$page" "$1"
        else
            echo "skipped: this qemu does not emulate such pages"
        fi
    done
}

# build_c TARGET NAME
build_c() (
    set_up_compilers "$1"
    scripts/cross/zig-link -fno-builtin "scripts/cross/$2.c" -o "$scratch/$2"
)

check_memory_functions() {
    build_c "$1" memory-test
    set_up_runner "$1"
    "$runner" "$scratch/memory-test"
    echo "ok: the memory functions agree with plain loops"
}

check_windows() {
    inspect_pe "$1"
    # Uses a temporary Wine prefix, because the end-to-end test installs the service.
    set_up_wine "$scratch/wine"
    end_to_end --service "$wine" "$1"
}

check_target_program() {
    local program
    program=$(unpack "$1")
    case $1 in
    x86_64-*-linux-*) check_x86_64 "$program" ;;
    aarch64-*-linux-*) check_arm "$program" ;;
    *-windows-*) check_windows "$program" ;;
    *-darwin) inspect_mach_o "$program" ;;
    esac
}

check_deb() {
    local package
    for package in "$files"/*.deb; do
        [[ $(dpkg-deb --field "$package" Depends) != *libc* ]] || fail "$package depends on a C library"
    done
    dpkg-deb --extract "$files"/*_amd64.deb "$scratch/deb"
    scripts/end-to-end.sh "$scratch/deb/usr/bin/p2p-node"
}

check_cargo_install() {
    # Runs outside the checkout, because a user's `cargo install` does not read .cargo/config.toml.
    env -C "$scratch" cargo install --locked --git "file://$PWD" --root installed \
        --target-dir "$target_directory" p2p-node
    scripts/end-to-end.sh "$scratch/installed/bin/p2p-node"
}

declare -A needed=()
for part; do
    case $part in
    wine-tests | cargo-install) continue ;;
    deb) ;;
    *)
        check_target "$part"
        needed[$part]=1
        ;;
    esac
    needed[$native_target]=1
done
if ((${#needed[@]} > 0)); then
    "${release[@]}" "${!needed[@]}"
    (cd "$files" && sha256sum --quiet --check SHA256SUMS)
    host=$(unpack "$native_target")
fi

for part; do
    echo "== $part"
    case $part in
    wine-tests)
        scripts/cross.sh x86_64-pc-windows-gnu test --locked --quiet --no-fail-fast --lib \
            --package=p2p-node-{platform,store,content,folder}
        ;;
    deb) check_deb ;;
    cargo-install) check_cargo_install ;;
    *) check_target_program "$part" ;;
    esac
done
echo "== passed in $SECONDS s"
