#!/usr/bin/env bash
# Lays out the files of a release: the program, its documentation, completions, manual pages and units.
#   scripts/lay-out.sh PROGRAM DIRECTORY

set -euo pipefail
(($# == 2)) || {
    sed -n '2,3s/^# \{0,1\}//p' "$0" >&2
    exit 2
}
program=$(realpath -- "$1") directory=$(realpath -m -- "$2")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
umask 022
# put MODE DIRECTORY FILE...
put() { install -D -m "$1" -t "$directory/$2" "${@:3}"; }

install -D -m 755 "$program" "$directory/p2p-node"
put 644 . README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE-APACHE LICENSE-MIT
put 644 docs docs/*.md
for folder in docs/dev docs/pictures docs/reference; do put 644 "$folder" "$folder"/*; done
put 644 protocol protocol/SPEC.md
cp -R packaging "$directory/packaging"
mkdir -p "$directory/completions" "$directory/man"
for shell in bash zsh fish; do
    "$program" completions "$shell" >"$directory/completions/p2p-node.$shell"
done
"$program" man "$directory/man"
