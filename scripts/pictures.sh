#!/usr/bin/env bash
# Takes the dashboard screenshots for the manual, using real daemons and Chromium. Needs chromium and chromedriver.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
for program in chromium chromedriver; do
    command -v "$program" >/dev/null || { echo "$program is missing" >&2 && exit 1; }
done
made=$(mktemp -d)
trap 'rm -rf "$made"' EXIT
P2P_TEST_PICTURES=$made cargo test --quiet --locked --workspace --test machines browser::
for picture in "$made"/*.base64; do
    name=$(basename "$picture" .png.base64)
    base64 --decode "$picture" >"docs/pictures/$name.png"
done
ls -l docs/pictures
