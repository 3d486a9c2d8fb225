#!/usr/bin/env bash
# Simulates the repair loops of a large network through days of churn. Prints name=value lines.
#   scripts/simulate.sh [--nodes N] [--days D] [--seed S] [--replicas K]; --help lists all options
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo run --quiet --locked --release -p p2p-simulator --bin simulate -- "$@"
