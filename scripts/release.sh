#!/usr/bin/env bash
# Builds the release files: archives, Debian packages, symbols, bills of materials (CycloneDX) and checksums.
#
#   scripts/release.sh [--quick] [TARGET...]    replaces target/release-files; --quick skips link-time optimisation
#
# Without a TARGET, it builds every target of cross.sh. Needs the tools of that script, plus zip and dpkg-deb.

set -euo pipefail

profile=dist
if [[ ${1-} == --quick ]]; then
    profile=release
    shift
fi
if [[ ${1-} == -* ]]; then
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0
    exit 2
fi
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
source scripts/cross/targets.sh
(($# > 0)) || set -- "${all_targets[@]}"

build() {
    echo "Building $version for $1"
    scripts/cross.sh "$1" build --locked --profile "$profile" --config "profile.$profile.strip=false" -p p2p-node
}

built_program() { echo "$cross/build/$1/$profile/$(program_name "$1")"; }

# split_symbols TARGET PROGRAM SYMBOLS: writes the stripped program to PROGRAM, and its debug symbols to SYMBOLS.
split_symbols() {
    local built
    built=$(built_program "$1")
    if [[ $1 == *-linux-* ]]; then
        # Backtraces show function names if the symbol file is next to the program. The debug link records that file's
        # name and checksum.
        rust_objcopy --only-keep-debug "$built" "$3"
        rust_objcopy --strip-all --add-gnu-debuglink="$3" "$built" "$2"
    else
        # Windows and macOS do not follow debug links, so the symbol file is the whole unstripped program.
        cp "$built" "$3"
        rust_objcopy --strip-all "$built" "$2"
    fi
}

package() {
    local name=p2p-node-$version-$1 program
    program=$stage/$(program_name "$1")
    split_symbols "$1" "$program" "$out/$name.debug"
    scripts/lay-out.sh "$program" "$stage/$name" "$(built_program "$native_target")"
    find "$stage/$name" -exec touch --date="@$SOURCE_DATE_EPOCH" {} +
    if [[ $1 == *-windows-* ]]; then
        (cd "$stage" && find "$name" | LC_ALL=C sort | TZ=UTC zip -q -9 -X -@ "$out/$name.zip")
    else
        tar --sort=name --owner=0 --group=0 --numeric-owner -C "$stage" -c "$name" | gzip -n -9 >"$out/$name.tar.gz"
    fi
    case $1 in
    x86_64-*-linux-*) scripts/deb.sh "$stage/$name" "$version" "$out" amd64 ;;
    aarch64-*-linux-*) scripts/deb.sh "$stage/$name" "$version" "$out" arm64 ;;
    esac
}

list_components() {
    # cargo-cyclonedx is built with --debug, because it runs for seconds and optimising it would take minutes.
    command -v cargo-cyclonedx >/dev/null ||
        cargo install --quiet --debug --locked --root "$target_directory/tools" cargo-cyclonedx
    cargo cyclonedx --quiet --manifest-path node/Cargo.toml --target "$1" --format json --override-filename p2p-node.cdx
    # cargo-cyclonedx writes a file into each workspace package; only the program's is needed.
    mv node/p2p-node.cdx.json "$out/p2p-node-$version-$1.cdx.json"
    find node protocol simulator tests -name p2p-node.cdx.json -delete
}

# A missing tool is reported before the first long build.
need zip zip
need dpkg-deb dpkg
for target; do (set_up_compilers "$target"); done
set_up_rust "$native_target"
PATH=$PATH:$target_directory/tools/bin

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
# File times are set to the commit time, so that the same commit always gives the same archive.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

# The native program is always built, because it generates the manual pages and completions for every target.
build "$native_target"
for target; do [[ $target == "$native_target" ]] || build "$target"; done

out=$target_directory/release-files
rm -rf "$out"
mkdir -p "$out"
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
umask 022
for target; do
    package "$target"
    list_components "$target"
done
(cd "$out" && sha256sum -- * >SHA256SUMS)
ls -l "$out"
