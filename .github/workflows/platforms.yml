# Builds and tests on real Windows, macOS and ARM machines. CI for x86-64 Linux is .ci/run.
# This file passes actionlint, but it has never been run.
name: platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: platforms-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  native:
    name: build and test on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: .github/install-tools.sh
      - run: rustup update --no-self-update stable
      - run: cargo build --locked
      - run: scripts/end-to-end.sh --service target/debug/p2p-node${{ runner.os == 'Windows' && '.exe' || '' }}
      - if: ${{ !cancelled() }}
        run: cargo test --locked --no-fail-fast --lib --package=p2p-node-{platform,store,content,folder}

  release:
    name: build the release files
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install -y gcc-mingw-w64-x86-64-win32 nasm zip
      - run: rustup update --no-self-update stable
      - run: scripts/release.sh --quick
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files

  # The release programs are tested separately, because they are linked on Linux with other tools than the native
  # builds.
  released:
    name: run the archive on ${{ matrix.os }}
    needs: release
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: windows-latest, unpack: unzip -q ./*-windows-gnu.zip, program: p2p-node.exe }
          - { os: macos-latest, unpack: tar -xf ./*-apple-darwin.tar.gz, program: p2p-node }
          - { os: ubuntu-24.04-arm, unpack: tar -xf ./*-aarch64-unknown-linux-musl.tar.gz, program: p2p-node }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: .github/install-tools.sh
      - uses: actions/download-artifact@v5
        with:
          name: release-files
      - run: ${{ matrix.unpack }}
      - run: scripts/end-to-end.sh --service p2p-node-*/${{ matrix.program }}
