name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: "0"
  # The next clippy may have new findings in the same source.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        targets: [test thorough compat, lint docs plain-cargo without-fred, demo trial NAME=install, release-check STEPS=semver]
    steps:
      - uses: actions/checkout@v5
        with:
          # `make compat` builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      # The targets fetch their servers and tools with it.
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --component clippy,rustfmt
      # The recipe for Node.js is tested with this version.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # conda-forge has neither luacheck nor amtool.
      - if: contains(matrix.targets, 'lint')
        run: sudo scripts/setup linters
      - run: make ${{ matrix.targets }}

  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: scripts/release/portability oldest

  library:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: runner.os == 'Windows'
        run: command -v make || choco install make --yes
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal --no-self-update
      - run: make library
      - if: runner.os == 'macOS'
        run: brew install redis && make demo
