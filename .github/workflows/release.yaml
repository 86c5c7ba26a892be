# For a tag such as v0.7.0: builds the files of a release on both architectures, tests them, and publishes them.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    # Profile-guided optimisation runs the binary, so nothing is cross-compiled.
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    container:
      image: rust:1.95-bookworm
      # Network namespaces and images need the privileges.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          # The check upgrades the package of the last release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/release/dist
      - run: .ci/release/assets target/dist/orbweb target/assets
      - run: .ci/release/check target/assets
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ runner.arch }}
          path: target/assets
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
      # Each artifact gets a directory of its own.
      - uses: actions/download-artifact@v7
        with:
          path: target/assets
      # The runner has gh, buildah and helm.
      - run: .ci/release/publish "$GITHUB_REF_NAME" target/assets/*
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ghcr.io
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
