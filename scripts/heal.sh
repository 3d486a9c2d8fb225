#!/usr/bin/env bash
# Measures the cost of repair and removal with real daemons on loopback. Prints name=value lines and cleans up.
#
#   scripts/heal.sh lost [NODES [MEBIBYTES [RATE]]]
#       Destroys one of NODES (10) that hold MEBIBYTES (600). Repair may move 1.05 bytes per lost byte. After the
#       repair delay, it may take 1.3 times as long as the largest share needs at RATE (4) MiB/s.
#   scripts/heal.sh removed [NODES [MEBIBYTES [GRACE]]]
#       Removes a tree of MEBIBYTES (1024) from NODES (5). Its space must be free within GRACE (20 s) plus two
#       minutes, while adds and gets keep at least 0.8 of their speed.
#
# Exit codes: 0 within these bounds, 1 outside them, 2 usage.
set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
case ${1-} in
lost) args=(lost "${2:-10}" "${3:-600}" "${4:-4}") ;;
removed) args=(removed "${2:-5}" "${3:-1024}" "${4:-20}") ;;
-h | --help) sed -n '2,13s/^# \{0,1\}//p' "$0" && exit 0 ;;
*) sed -n '2,13s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
target=${CARGO_TARGET_DIR:-target}
profile=release build=(--release)
if [[ ${HEAL_DEBUG-} == yes ]]; then profile=debug build=(); fi
cargo build --quiet --locked "${build[@]}" -p p2p-tests --bin heal --bin p2p-node-tested
exec "$target/$profile/heal" "${args[@]}"
