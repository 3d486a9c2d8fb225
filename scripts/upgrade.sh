#!/usr/bin/env bash
# Runs the upgrade tests: earlier versions share a network with this one, and are upgraded while it is in use.
#
#   scripts/upgrade.sh [--all] [REVISION]
#
# REVISION is the earlier version (default: the last release). scripts/earlier-program.sh builds it once. Set
# P2P_NODE_BEFORE to an existing program to use that instead.
#
# With --all, the tests with four older releases run too.
#
# Exit codes: 0 passed, 2 usage; any other code means that a test failed.

set -euo pipefail

readonly release_0_3=f68e528f last_of_format_3=8fe7affe last_without_two_way=5a17eaa last_of_format_2=3fe97ad

all=false
revision=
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

P2P_NODE_BEFORE=${P2P_NODE_BEFORE:-$(scripts/earlier-program.sh "$revision")}
export P2P_NODE_BEFORE
choice=(--ignored --skip upgrade::older_)
if $all; then
    P2P_NODE_0_3=$(scripts/earlier-program.sh "$release_0_3")
    P2P_NODE_FORMAT_3=$(scripts/earlier-program.sh "$last_of_format_3")
    P2P_NODE_ONE_WAY=$(scripts/earlier-program.sh "$last_without_two_way")
    P2P_NODE_FORMAT_2=$(scripts/earlier-program.sh "$last_of_format_2")
    export P2P_NODE_0_3 P2P_NODE_FORMAT_3 P2P_NODE_ONE_WAY P2P_NODE_FORMAT_2
    choice=(--ignored)
fi
cargo test --locked --workspace --test daemons upgrade:: -- "${choice[@]}"
