#!/usr/bin/env bash
# Runs the IPFS gateway conformance suite and prints the number of passed tests in each group.
# Build the suite first, with Go:
#   git clone https://github.com/ipfs/gateway-conformance && cd gateway-conformance
#   go build -o ~/bin/gateway-conformance ./cmd/gateway-conformance
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if [[ ${1-} == -h || ${1-} == --help ]]; then
  echo "Usage: scripts/conformance.sh   (P2P_NODE: the program to test; gateway-conformance must be in PATH)"
  exit 0
fi
command -v gateway-conformance >/dev/null || {
  echo "gateway-conformance is not in PATH; the top of this script shows how to build it" >&2
  exit 2
}
node=${P2P_NODE-}
if [[ -z $node ]]; then
  cargo build --release --locked -q -p p2p-node
  node=${CARGO_TARGET_DIR:-target}/release/p2p-node
fi

work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT
export P2P_NODE_DATA_DIR=$work/data
"$node" daemon --json --listen /ip4/127.0.0.1/tcp/0 --no-mdns --http off --gateway 127.0.0.1:0 --gateway-timeout 3s \
  >"$work/ready" 2>"$work/log" &
until grep -q '"event":"ready"' "$work/ready"; do
  kill -0 $! 2>/dev/null || { cat "$work/log" >&2; exit 1; }
  sleep 0.1
done
url=$(sed 's/.*"gateway":"\([^"]*\)".*/\1/' "$work/ready")

gateway-conformance extract-fixtures --directory "$work/fixtures" >/dev/null
while read -r archive; do
  "$node" import "$archive" >/dev/null 2>"$work/refused" ||
    sed "s|$work/fixtures/||g; s/^error: /not imported: /" "$work/refused"
done < <(find "$work/fixtures" -name '*.car' | sort)

specs=trustless-block-gateway,trustless-car-gateway,trustless-car-gateway-optional
specs+=,path-unixfs-gateway,path-tar-gateway,path-raw-gateway,path-range-gateway
gateway-conformance test --gateway-url "$url" --json "$work/report" --specs "$specs" -- -timeout 5m \
  >"$work/suite" 2>&1 || true
# Tests are named GROUP/TEST; deeper names are their individual checks.
sed -n 's/.*"Action":"\(pass\|fail\)".*"Test":"\([^"\/]*\)\/[^"\/]*".*/\2 \1/p' "$work/report" | sort | uniq -c |
  awk '{ all[$2] += $1; if ($3 == "pass") passed[$2] = $1 } END { for (g in all) print g, passed[g] + 0 "/" all[g] }' |
    sort
