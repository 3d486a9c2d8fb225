#!/usr/bin/env bash
# Chaos test: kills, wipes, disconnects, fills and corrupts real daemons at random during adds, reads and removals.
#
# At most k - 1 copies are destroyed between repairs. At the end, every acknowledged root that was not removed must be
# readable from every machine, removed content must be gone from all disks, all catalogues must be equal, and replicas
# must be on exactly the k nearest peers.
#
# Prints name=value lines and cleans up. With root and iproute2 it cuts real links and fills a real small disk;
# otherwise it reports the substitutes that it uses.
# Exit codes: 0 passed, 1 failed (the seed and all events are on standard error), 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/chaos.sh [--minutes M] [--seed S] [-n N] [OPTION...]

  --minutes M   duration of fault injection (default 1); the final checks take up to six more minutes
  --seed S      random seed; it reproduces a run as far as process timing allows (default 1)
  -n N          number of machines, 5 to 50 (default 6)
  --two-way     editors also save into a two-way folder on three machines; no save may be lost
  --sites       every third machine is at a second site; each chunk must end up at both
  --sabotage    destroy a copy on every machine to test the checks; the run must exit 1
  --logs DIR    keep each machine's log in DIR (P2P_TEST_LOG=debug logs more)
  --aloud       print events as they happen, not only after a failure
  --release     use the release build (default: the existing build, or else a debug build)
  --no-build    use the programs that are already built
TEXT
}

should_build=true
args=() profile=
while (($# > 0)); do
    case $1 in
    -h | --help) usage && exit 0 ;;
    --release) profile=release ;;
    --no-build) should_build=false ;;
    *) args+=("$1") ;;
    esac
    shift
done

cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
target=${CARGO_TARGET_DIR:-target}
if [[ -z $profile ]]; then
    profile=debug
    if [[ -x $target/release/chaos && ! -x $target/debug/chaos ]]; then profile=release; fi
fi
build=(cargo build --quiet --locked --workspace --bin chaos --bin p2p-node-tested)
if [[ $profile == release ]]; then build+=(--release); fi
if $should_build; then "${build[@]}"; fi
exec nice -n 5 "$target/$profile/chaos" "${args[@]}"
