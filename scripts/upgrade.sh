#!/usr/bin/env bash
# Runs the upgrade tests: earlier versions share a network with this one, and are upgraded while it is in use.
#
#   scripts/upgrade.sh [--if-changed] [REVISION]
#
# REVISION is the earlier version (default: the last release). Each earlier program is built once, and kept in
# ~/.cache/p2p-node/earlier. Set P2P_NODE_BEFORE to an existing program to use that instead of REVISION.
#
# A pass with the last release writes a hash of the code behind the wire and disk formats to
# tests/fixtures/upgrade.passed; commit it. With --if-changed, nothing runs while that hash is current.
#
# Exit codes: 0 passed, 2 usage, any other failed.

set -euo pipefail

readonly last_release=8fe7affe last_without_two_way=5a17eaa last_of_format_2=3fe97ad stamp=tests/fixtures/upgrade.passed

if_changed=false
revision=$last_release
for argument; do
    case $argument in
    --if-changed) if_changed=true ;;
    -*)
        sed -n '2,12s/^# \{0,1\}//p' "$0" >&2
        [[ $argument == -h || $argument == --help ]] && exit 0
        exit 2
        ;;
    *) revision=$argument ;;
    esac
done

# A relative path refers to the caller's working directory.
[[ -z ${P2P_NODE_BEFORE-} ]] || P2P_NODE_BEFORE=$(realpath -- "$P2P_NODE_BEFORE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

# Every crate that sends a frame or stores a record counts, without its unit tests. So do the libraries.
formats_hash() {
    find Cargo.lock protocol/src node/{store,net,cluster,content,fs,folder,local}/src tests/tests/daemons/upgrade.rs \
        -type f ! -path '*tests.rs' ! -path '*/src/*tests/*' -print0 |
        LC_ALL=C sort -z | xargs -0 sha256sum | sha256sum | cut -d' ' -f1
}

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

hash=$(formats_hash)
if $if_changed && [[ $hash == "$(cat "$stamp" 2>/dev/null)" ]]; then
    echo "The formats have not changed since the upgrade tests last passed."
    exit 0
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A failed build must end the function that runs inside $(…).
shopt -s inherit_errexit
before=${P2P_NODE_BEFORE:-$(earlier_program "$revision")}
one_way=$(earlier_program "$last_without_two_way")
format_2=$(earlier_program "$last_of_format_2")

P2P_NODE_BEFORE=$before P2P_NODE_ONE_WAY=$one_way P2P_NODE_FORMAT_2=$format_2 \
    cargo test --locked --workspace --test daemons upgrade:: -- --ignored
if [[ $revision == "$last_release" && -z ${P2P_NODE_BEFORE-} ]]; then echo "$hash" >"$stamp"; fi
