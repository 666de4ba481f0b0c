name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    name: All checks
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install --yes xz-utils protobuf-compiler librocksdb-dev libclang-dev
      # Each new version of clippy has new lints. `.ci/run` adds the targets for other platforms.
      - run: rustup toolchain install 1.95.0 --profile minimal --component clippy,rustfmt
      # It installs the Lean of spec/lean-toolchain. `.ci/run` checks the proofs.
      - uses: leanprover/lean-action@v1
        with:
          lake-package-directory: spec
          auto-config: false
          use-mathlib-cache: false
      - run: .ci/run
        env:
          RUSTUP_TOOLCHAIN: 1.95.0

  minimum:
    name: Rust ${{ matrix.rust }}
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      matrix:
        include:
          - rust: "1.85"
            packages: -p almadia -p almadia-proto -p almadia-wal -p almadia-host -p almadia-http -p almadia-raft -p almadia-harness
          - rust: "1.90"
            packages: -p almadia-store
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install ${{ matrix.rust }} --profile minimal
      - run: cargo +${{ matrix.rust }} check --locked ${{ matrix.packages }}

  macos:
    name: macOS
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: brew install xz protobuf
      - run: cargo test --workspace --locked

  dependencies:
    name: Advisories and licenses
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: cargo install --locked cargo-deny
      - run: cargo deny --workspace check
