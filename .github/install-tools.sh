#!/usr/bin/env bash
# Installs what a GitHub runner lacks for the build and for scripts/end-to-end.sh.

set -euo pipefail

case $RUNNER_OS in
Windows)
    choco install --yes --no-progress nasm restic
    printf '%s\n' 'C:\Program Files\NASM' >>"$GITHUB_PATH"
    ;;
macOS) brew install restic ;;
Linux)
    sudo apt-get update
    sudo apt-get install -y restic
    ;;
esac
