#!/usr/bin/env bash
# Runs the upgrade test: a household of the last release is upgraded one machine at a time, while it is in use.
#
#   scripts/upgrade.sh
#
# scripts/earlier-program.sh builds the last release once. Set P2P_NODE_BEFORE to an existing program to use that.
#
# Exit codes: 0 passed, 2 usage; any other code means that the test failed.

set -euo pipefail

if (($# > 0)); then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0
    exit 2
fi

# A relative path refers to the caller's working directory.
[[ -z ${P2P_NODE_BEFORE-} ]] || P2P_NODE_BEFORE=$(realpath -- "$P2P_NODE_BEFORE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

P2P_NODE_BEFORE=${P2P_NODE_BEFORE:-$(scripts/earlier-program.sh)}
export P2P_NODE_BEFORE
cargo test --locked --workspace --test daemons upgrade:: -- --ignored
