#!/usr/bin/env bash
# Builds the release files: an archive, a Debian package, the symbols, a bill of materials (CycloneDX) and checksums.
#
#   scripts/release.sh [--quick]    writes to target/release-files; --quick skips link-time optimisation
#
# Needs Rust, a C compiler and objcopy. Skips the Debian package if dpkg-deb is missing.

set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

profile=dist
case ${1-} in
'') ;;
--quick) profile=release ;;
*)
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0
    exit 2
    ;;
esac

target=${CARGO_TARGET_DIR:-target}
version=$(cargo metadata --locked --no-deps --format-version 1 |
    grep -o '"name":"p2p-node","version":"[^"]*"' | cut -d'"' -f8)
host=$(rustc -vV | sed -n 's/^host: //p')
# The same commit gives the same archive.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

echo "Building $version for $host"
cargo build --locked --profile "$profile" --config "profile.$profile.strip=false" -p p2p-node

out=$target/release-files
rm -rf "$out"
mkdir -p "$out"
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
umask 022

name=p2p-node-$version-$host
# A backtrace has function names if the file of symbols lies beside the program. The link holds its name and checksum.
program=$stage/p2p-node
objcopy --only-keep-debug --compress-debug-sections "$target/$profile/p2p-node" "$out/$name.debug"
objcopy --strip-all --add-gnu-debuglink="$out/$name.debug" "$target/$profile/p2p-node" "$program"
scripts/lay-out.sh "$program" "$stage/$name"
tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$stage" -c "$name" |
    gzip -n -9 >"$out/$name.tar.gz"

if command -v dpkg-deb >/dev/null; then
    scripts/deb.sh "$stage/$name" "$version" "$out"
else
    echo "dpkg-deb is missing: skipping the Debian package"
fi

# The tool is cached in the target directory.
if ! command -v cargo-cyclonedx >/dev/null; then
    cargo install --quiet --locked --root "$target/tools" cargo-cyclonedx
    PATH=$PWD/$target/tools/bin:$target/tools/bin:$PATH
fi
cargo cyclonedx --quiet --manifest-path node/Cargo.toml --format json --override-filename p2p-node.cdx
# cargo-cyclonedx writes a file into each workspace package; only the program's is needed.
mv node/p2p-node.cdx.json "$out/p2p-node-$version.cdx.json"
find . -path "./$target" -prune -o -name p2p-node.cdx.json -exec rm {} +

(cd "$out" && sha256sum -- * >SHA256SUMS)
ls -l "$out"
