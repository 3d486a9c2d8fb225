#!/usr/bin/env bash
# Tests a rolling upgrade from an earlier version to this version, while the network is in use.
#
# Builds the earlier version unless it is given. Exit codes: 0 passed, 1 data was lost, 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/upgrade.sh [REVISION]

  REVISION    the earlier version (default: the last tag before this commit, else the commit of a week ago)

Set P2P_NODE_BEFORE to an existing program of the earlier version to skip its build.
TEXT
}

case ${1-} in
-h | --help)
    usage
    exit 0
    ;;
-*)
    usage >&2
    exit 2
    ;;
esac

# A relative path refers to the caller's working directory.
[[ -z ${P2P_NODE_BEFORE-} ]] || P2P_NODE_BEFORE=$(realpath -- "$P2P_NODE_BEFORE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
if [[ -z ${P2P_NODE_BEFORE-} ]]; then
    revision=${1-$(git describe --tags --abbrev=0 HEAD^ 2>/dev/null || git rev-list -1 --before='7 days ago' HEAD)}
    if [[ -z $revision ]] || ! revision=$(git rev-parse --verify --quiet "$revision^{commit}"); then
        echo "upgrade: revision not found; give a commit" >&2
        exit 2
    fi

    # The build is cached in the target directory.
    target=$PWD/${CARGO_TARGET_DIR:-target}
    [[ ${CARGO_TARGET_DIR-} == /* ]] && target=$CARGO_TARGET_DIR
    source=$(mktemp -d)
    trap 'git worktree remove --force "$source/before" 2>/dev/null || true; rm -rf "$source"' EXIT
    git worktree add --quiet --detach "$source/before" "$revision"
    echo "Building $(git log -1 --format='%h of %cs' "$revision")"
    (cd "$source/before" && CARGO_TARGET_DIR=$target/before cargo build --quiet --locked -p p2p-node)
    export P2P_NODE_BEFORE=$target/before/debug/p2p-node
fi
"$P2P_NODE_BEFORE" --version

cargo test --locked --workspace --test daemons upgrade:: -- --ignored --nocapture
