# `.ci/run` for each push, and `.ci/deep` each night.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # Tests wait for the processes that they have killed to be gone.
      options: --init
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  deep:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: [seeds, model, mutants, fuzz, guided, timing, threads, upgrade, hosts, instructions, image]
    container:
      image: rust:1.95-bookworm
      # Network namespaces and images need the privileges.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # The stage `upgrade` builds the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/deep ${{ matrix.stage }}
