#!/usr/bin/env bash
# Lays out the files of a release: the program, its documentation, completions, manual pages and systemd units.
#   scripts/lay-out.sh PROGRAM DIRECTORY [NATIVE_PROGRAM]    NATIVE_PROGRAM is needed if PROGRAM cannot run here

set -euo pipefail
(($# == 2 || $# == 3)) || {
    sed -n '2,3s/^# \{0,1\}//p' "$0" >&2
    exit 2
}
program=$(realpath -- "$1") directory=$(realpath -m -- "$2")
native=$(realpath -- "${3:-$1}")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
umask 022
# put MODE DIRECTORY FILE...
put() { install -D -m "$1" -t "$directory/$2" "${@:3}"; }

put 644 . README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE-APACHE LICENSE-MIT
put 644 docs docs/*.md
for folder in docs/*/; do put 644 "$folder" "$folder"*; done
put 644 protocol protocol/SPEC.md
if [[ $program == *.exe ]]; then
    install -m 755 "$program" "$directory/p2p-node.exe"
    mkdir -p "$directory/completions"
    "$native" completions powershell >"$directory/completions/p2p-node.ps1"
    exit
fi
install -m 755 "$program" "$directory/p2p-node"
cp -R packaging "$directory/packaging"
mkdir -p "$directory/completions" "$directory/man"
for shell in bash zsh fish; do
    "$native" completions "$shell" >"$directory/completions/p2p-node.$shell"
done
"$native" man "$directory/man"
