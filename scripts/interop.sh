#!/usr/bin/env bash
# Connects a go-libp2p peer, written from protocol/SPEC.md alone, to a node over TCP (TLS and Yamux) and over QUIC. The
# peer passes admission and sends a ping.
#
# Needs Go. Exit codes: 0 both pings were answered, 1 otherwise.

set -euo pipefail
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$PWD/$target

program=${P2P_NODE:-$target/debug/p2p-node}
[[ -n ${P2P_NODE-} ]] || cargo build --quiet --locked --workspace --bin p2p-node

# This directory caches the build for later runs.
peer=$target/interop
mkdir -p "$peer"
cat >"$peer/main.go" <<'GO'
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/sec"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/libp2p/go-libp2p/p2p/muxer/yamux"
	"github.com/libp2p/go-libp2p/p2p/net/upgrader"
	"github.com/libp2p/go-libp2p/p2p/security/tls"
	"github.com/libp2p/go-libp2p/p2p/transport/quic"
	"github.com/libp2p/go-libp2p/p2p/transport/quicreuse"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
	"github.com/multiformats/go-multistream"
	"github.com/quic-go/quic-go"
	"lukechampine.com/blake3"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, address := range os.Args[2:] {
		result, err := connect(ctx, os.Args[1], address)
		if err != nil {
			fmt.Fprintln(os.Stderr, address, err)
			os.Exit(1)
		}
		fmt.Println(result)
	}
}

// Returns bare transports without a host, because admission needs the first stream.
func transports(identity crypto.PrivKey) ([]transport.Transport, error) {
	resources := &network.NullResourceManager{}
	muxers := []upgrader.StreamMuxer{{ID: yamux.ID, Muxer: yamux.DefaultTransport}}
	secure, err := libp2ptls.New(libp2ptls.ID, identity, muxers)
	if err != nil {
		return nil, err
	}
	upgrade, err := upgrader.New([]sec.SecureTransport{secure}, muxers, nil, resources, nil)
	if err != nil {
		return nil, err
	}
	overTCP, err := tcp.NewTCPTransport(upgrade, resources, nil)
	if err != nil {
		return nil, err
	}
	sockets, err := quicreuse.NewConnManager(quic.StatelessResetKey{}, quic.TokenGeneratorKey{})
	if err != nil {
		return nil, err
	}
	overQUIC, err := libp2pquic.NewTransport(identity, sockets, nil, nil, resources)
	return []transport.Transport{overTCP, overQUIC}, err
}

func connect(ctx context.Context, name, address string) (string, error) {
	info, err := peer.AddrInfoFromString(address)
	if err != nil {
		return "", err
	}
	identity, _, err := crypto.GenerateEd25519Key(rand.Reader)
	if err != nil {
		return "", err
	}
	candidates, err := transports(identity)
	if err != nil {
		return "", err
	}
	for _, candidate := range candidates {
		if !candidate.CanDial(info.Addrs[0]) {
			continue
		}
		conn, err := candidate.Dial(ctx, info.Addrs[0], info.ID)
		if err != nil {
			return "", err
		}
		defer conn.Close()
		if err := prove(ctx, conn, name); err != nil {
			return "", fmt.Errorf("admission: %w", err)
		}
		took, err := ping(ctx, conn)
		state := conn.ConnState()
		return fmt.Sprint("pinged over ", state.Transport, " ", state.Security, " ", state.StreamMultiplexer,
			" in ", took), err
	}
	return "", errors.New("no transport for this address")
}

// Runs the admission handshake (protocol/SPEC.md, "Admission").
func prove(ctx context.Context, conn transport.CapableConn, name string) error {
	key := make([]byte, 32)
	blake3.DeriveKey(key, "p2p-node 2026 admission to an open network", []byte(name))
	keyed := func(role byte, parts ...[]byte) []byte {
		hash := blake3.New(32, key)
		hash.Write([]byte{role})
		for _, id := range []peer.ID{conn.LocalPeer(), conn.RemotePeer()} {
			hash.Write(append([]byte{byte(len(id))}, id...))
		}
		hash.Write(bytes.Join(parts, nil))
		return hash.Sum(nil)
	}
	stream, err := conn.OpenStream(ctx)
	if err != nil {
		return err
	}
	hello := make([]byte, 17)
	rand.Read(hello)
	hello[0] = 1
	hello = append(hello, keyed(0, hello)[:8]...)
	if _, err := stream.Write(hello); err != nil {
		return err
	}
	answer := make([]byte, 49)
	if _, err := io.ReadFull(stream, answer); err != nil {
		return err
	}
	if !bytes.Equal(answer[17:], keyed(1, hello, answer[:17])) {
		return errors.New("the node's proof is wrong")
	}
	if _, err := stream.Write(keyed(2, hello, answer)); err != nil {
		return err
	}
	return stream.CloseWrite()
}

func ping(ctx context.Context, conn transport.CapableConn) (time.Duration, error) {
	began := time.Now()
	stream, err := conn.OpenStream(ctx)
	if err != nil {
		return 0, err
	}
	if err := multistream.SelectProtoOrFail("/ipfs/ping/1.0.0", stream); err != nil {
		return 0, err
	}
	sent, received := make([]byte, 32), make([]byte, 32)
	rand.Read(sent)
	if _, err := stream.Write(sent); err != nil {
		return 0, err
	}
	if _, err := io.ReadFull(stream, received); err != nil {
		return 0, err
	}
	if !bytes.Equal(sent, received) {
		return 0, errors.New("the reply differs from the ping")
	}
	return time.Since(began), nil
}
GO
cat >"$peer/go.mod" <<'MOD'
module interop

go 1.25.0

require github.com/libp2p/go-libp2p v0.52.0
MOD
# `go mod tidy` logs every download, so its output is shown only on failure.
(cd "$peer" && go mod tidy 2>tidy.log && go build -o interop .) || { tail -n 5 "$peer/tidy.log" >&2; exit 1; }

base=$(mktemp -d)
trap 'kill "${daemon-}" 2>/dev/null || true; wait; rm -rf "$base"' EXIT
"$program" --data-dir "$base/node" daemon --network interop --no-mdns -q \
  --listen /ip4/127.0.0.1/tcp/0 --listen /ip4/127.0.0.1/udp/0/quic-v1 >"$base/ready" 2>"$base/log" &
daemon=$!
for _ in $(seq 600); do
  [[ -s $base/ready ]] && break
  kill -0 "$daemon" 2>/dev/null || { cat "$base/log" >&2; exit 1; }
  sleep 0.05
done
IFS=, read -ra addresses < <(sed -n 's/.*listen=\([^ ]*\).*/\1/p' "$base/ready")
"$peer/interop" interop "${addresses[@]}"
