#!/usr/bin/env bash
# Prints the path of p2p-node as of an earlier revision. It is built once, and cached in ~/.cache/p2p-node/earlier.
#
#   scripts/earlier-program.sh [REVISION]    (default: the last release)

set -euo pipefail

readonly last_release=f39c2c46

if [[ ${1-} == -h || ${1-} == --help ]]; then
    sed -n '2,4s/^# \{0,1\}//p' "$0"
    exit 0
fi
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
revision=${1:-$last_release}
if ! commit=$(git rev-parse --verify --quiet --end-of-options "$revision^{commit}"); then
    echo "earlier-program: there is no commit $revision; a shallow clone needs \`git fetch --unshallow\`" >&2
    exit 2
fi

program=${XDG_CACHE_HOME:-$HOME/.cache}/p2p-node/earlier/$commit
if [[ ! -x $program ]]; then
    echo "Building $(git log -1 --format='%h of %cs' "$commit")" >&2
    work=$(mktemp -d)
    trap 'rm -rf "$work" "$program.$$"' EXIT
    mkdir -p "$(dirname "$program")"
    git archive "$commit" | tar -x -m -C "$work"
    # The tests transfer little data, so an unoptimised program is fast enough, and it builds in a third less time.
    (cd "$work" && CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
        RUSTC_WORKSPACE_WRAPPER='' cargo build --quiet --locked --target-dir target -p p2p-node)
    # Copies and then renames, so that an interrupted copy is never mistaken for a complete program.
    cp "$work/target/debug/p2p-node" "$program.$$"
    mv "$program.$$" "$program"
fi
echo "$program"
