# Builds the release files for a tag such as v0.7.0, and attaches them to that tag's release.
# This file passes actionlint, but it has never been run.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    # The longest that a hosted runner allows. Each target is built with link-time optimisation.
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: check that the tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: sudo apt-get update && sudo apt-get install -y gcc-mingw-w64-x86-64-win32 nasm zip
      - run: rustup update --no-self-update stable
      - run: scripts/release.sh
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error

  # A separate job, so that the build scripts of dependencies never run with permission to write.
  attach:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release-files
      - name: create the release as a draft, unless it exists
        run: >-
          gh release view "$GITHUB_REF_NAME" ||
          gh release create "$GITHUB_REF_NAME" --verify-tag --draft --notes "CHANGELOG.md lists the changes."
      - run: gh release upload "$GITHUB_REF_NAME" --clobber ./*
