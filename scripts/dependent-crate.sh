#!/usr/bin/env bash
# Builds a new crate outside the checkout, with the dependencies that docs/fleet/library.md gives, and runs the example
# `three_nodes` in it. The crate depends on the last commit by its git URL, and gets the newest versions of all other
# libraries, as a user's would. The build starts from nothing.

set -euo pipefail
root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
crate=$(mktemp -d)
trap 'rm -rf -- "$crate"' EXIT
cd -- "$crate"

mkdir src
cp -- "$root/node/examples/three_nodes.rs" src/main.rs
dependencies=$(sed -n '/^\[dependencies\]$/,/^```$/p' "$root/docs/fleet/library.md" | sed '$d')
cat >Cargo.toml <<TOML
[package]
name = "dependent"
edition = "2024"

[profile.dev]
debug = false

${dependencies/URL/"file://$root"}
TOML
cargo run --quiet
