#!/usr/bin/env bash
# Reads from the gateway with @helia/verified-fetch, an independent client that verifies every block. Fetches a file and
# a directory entry with BLAKE3 addresses, and a SHA-256 entry created by another program.
#
# Needs Node.js with npm. Exit codes: 0 the bytes match, 1 they do not.

set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$PWD/$target

program=${P2P_NODE:-$target/debug/p2p-node}
[[ -n ${P2P_NODE-} ]] || cargo build --quiet --locked --workspace --bin p2p-node

# The client is cached for later runs. These versions run on Node.js 20 and need no native build.
client=$target/verified-fetch
mkdir -p "$client"
cat >"$client/package.json" <<'JSON'
{
  "private": true,
  "type": "module",
  "dependencies": { "@helia/verified-fetch": "3.2.3", "@helia/http": "2.2.1", "@noble/hashes": "^2.0.0" }
}
JSON
[[ -d $client/node_modules/@helia/http ]] ||
    (cd "$client" && npm install --silent --no-audit --no-fund --ignore-scripts)
cat >"$client/older-node.js" <<'JS'
Promise.withResolvers ??= function () {
  let resolve, reject;
  const promise = new this((...both) => { [resolve, reject] = both; });
  return { promise, resolve, reject };
};
JS
# A stub replaces the native WebRTC module, because only HTTP is used here.
unused=$client/node_modules/@ipshipyard/node-datachannel/dist/esm/lib/node-datachannel.mjs
[[ ! -e $unused ]] || printf 'export default new Proxy({}, { get: () => class {} });\n' >"$unused"
cat >"$client/read.js" <<'JS'
import { createHeliaHTTP } from '@helia/http';
import { trustlessGateway } from '@helia/block-brokers';
import { httpGatewayRouting } from '@helia/routers';
import { createVerifiedFetch } from '@helia/verified-fetch';
import { from } from 'multiformats/hashes/hasher';
import { blake3 } from '@noble/hashes/blake3.js';
import { writeFileSync } from 'node:fs';

const [gateway, url, path] = process.argv.slice(2);
const helia = await createHeliaHTTP({
  // Helia has no built-in BLAKE3.
  hashers: [from({ name: 'blake3', code: 0x1e, encode: (bytes) => blake3(bytes) })],
  blockBrokers: [trustlessGateway({ allowInsecure: true, allowLocal: true })],
  routers: [httpGatewayRouting({ gateways: [gateway] })],
});
const read = await createVerifiedFetch(helia);
const response = await read(url, { allowInsecure: true, allowLocal: true, signal: AbortSignal.timeout(60000) });
writeFileSync(path, new Uint8Array(await response.arrayBuffer()));
process.exit(response.ok ? 0 : 1);
JS

base=$(mktemp -d)
trap 'kill "${daemon-}" 2>/dev/null || true; wait; rm -rf "$base"' EXIT
node() { "$program" --data-dir "$base/node" "$@"; }
"$program" --data-dir "$base/node" --json daemon --no-mdns --http off --gateway 127.0.0.1:0 \
    --listen /ip4/127.0.0.1/tcp/0 \
    >"$base/ready" 2>"$base/log" &
daemon=$!
until grep -q '"event":"ready"' "$base/ready"; do
    kill -0 "$daemon" || { cat "$base/log" >&2 && exit 1; }
    sleep 0.1
done
gateway=$(grep -o '"gateway":"[^"]*"' "$base/ready" | cut -d'"' -f4)

mkdir "$base/tree"
head -c 3000000 /dev/urandom >"$base/tree/film.bin"
echo "hello" >"$base/tree/letter.txt"
tree=$(node add -q "$base/tree" 2>/dev/null)
file=$(node add -q "$base/tree/film.bin" 2>/dev/null)
imported=$(node import -q tests/vectors/cars/js.car 2>/dev/null)
node cat "$imported/hello.txt" >"$base/hello"

check() {
    command node --import "$client/older-node.js" "$client/read.js" "$gateway" "ipfs://$1" "$base/got"
    cmp "$base/got" "$2"
    echo "ok: $1"
}
check "$file" "$base/tree/film.bin"
check "$tree/letter.txt" "$base/tree/letter.txt"
check "$imported/hello.txt" "$base/hello"
