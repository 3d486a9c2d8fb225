#!/usr/bin/env bash
# Runs the upgrade tests: earlier versions share a network with this one, and are upgraded while it is in use.
#
#   scripts/upgrade.sh [--all] [REVISION]
#
# REVISION is the earlier version (default: the last release). Each earlier program is built once, and kept in
# ~/.cache/p2p-node/earlier. Set P2P_NODE_BEFORE to an existing program to use that instead of REVISION.
#
# With --all, the tests with three older releases run too.
#
# Exit codes: 0 passed, 2 usage, any other failed.

set -euo pipefail

readonly last_release=f68e528f last_of_format_3=8fe7affe last_without_two_way=5a17eaa last_of_format_2=3fe97ad

all=false
revision=$last_release
for argument; do
    case $argument in
    --all) all=true ;;
    -*)
        sed -n '2,11s/^# \{0,1\}//p' "$0" >&2
        [[ $argument == -h || $argument == --help ]] && exit 0
        exit 2
        ;;
    *) revision=$argument ;;
    esac
done

# A relative path refers to the caller's working directory.
[[ -z ${P2P_NODE_BEFORE-} ]] || P2P_NODE_BEFORE=$(realpath -- "$P2P_NODE_BEFORE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

# earlier_program REVISION: prints the path of that revision's program, which is built unless it is in the cache
earlier_program() {
    local commit program
    if ! commit=$(git rev-parse --verify --quiet "$1^{commit}"); then
        echo "upgrade: there is no commit $1; a shallow clone needs \`git fetch --unshallow\`" >&2
        exit 2
    fi
    program=${XDG_CACHE_HOME:-$HOME/.cache}/p2p-node/earlier/$commit
    if [[ ! -x $program ]]; then
        echo "Building $(git log -1 --format='%h of %cs' "$commit")" >&2
        mkdir -p "$work/$commit" "$(dirname "$program")"
        git archive "$commit" | tar -x -m -C "$work/$commit"
        # The tests move little data, so an unoptimised program is quick enough, and builds in half the time.
        (cd "$work/$commit" && CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
            cargo build --quiet --locked --target-dir "$work/target" -p p2p-node)
        # An interrupted copy must not pass for a program.
        cp "$work/target/debug/p2p-node" "$program.part"
        mv "$program.part" "$program"
    fi
    echo "$program"
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A failed build must end the function that runs inside $(…).
shopt -s inherit_errexit
P2P_NODE_BEFORE=${P2P_NODE_BEFORE:-$(earlier_program "$revision")}
export P2P_NODE_BEFORE
choice=(--ignored --skip upgrade::older_)
if $all; then
    P2P_NODE_FORMAT_3=$(earlier_program "$last_of_format_3")
    P2P_NODE_ONE_WAY=$(earlier_program "$last_without_two_way")
    P2P_NODE_FORMAT_2=$(earlier_program "$last_of_format_2")
    export P2P_NODE_FORMAT_3 P2P_NODE_ONE_WAY P2P_NODE_FORMAT_2
    choice=(--ignored)
fi
cargo test --locked --workspace --test daemons upgrade:: -- "${choice[@]}"
