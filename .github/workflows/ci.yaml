# `.ci/run` and the demo on macOS for each push, and `.ci/deep` each night.
name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.ref_name != github.event.repository.default_branch }}

jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # Tests wait for the processes that they have killed to be gone.
      options: --init
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - run: rustup component add clippy rustfmt
      # The compiled dependencies and the tools. A cache never changes, so the key covers all files that select them.
      - uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: rust-1.95-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/*', 'tests/e2e/requirements*.txt', 'tests/e2e/js/package-lock.json') }}
          restore-keys: rust-1.95-${{ runner.arch }}-
      - run: .ci/run
      # Each checkout compiles Orbweb's own crates anyway, and they are most of the directory.
      - run: |
          cargo clean --workspace
          cargo clean --workspace --profile sim
          cargo clean --workspace --target-dir target/checked

  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.95 --profile minimal
      # Builds the program, starts the demo's three nodes, and passes a message between two of them.
      - run: cargo +1.95 test --locked --test integration processes::demo

  deep:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: [seeds, model, mutants, fuzz, guided, timing, threads, upgrade, kubernetes, hosts, originals, instructions, image, advisories]
    container:
      image: rust:1.95-bookworm
      # Network namespaces and images need the privileges.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          # The stages `upgrade` and `kubernetes` need the last release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      # The paths must equal those of `run`, whose newest cache this reads.
      - uses: actions/cache/restore@v5
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: rust-1.95-${{ runner.arch }}-
          restore-keys: rust-1.95-${{ runner.arch }}-
      - run: .ci/deep ${{ matrix.stage }}
