# Runs the steps of xtask/src/ci/steps.rs in parallel. A test checks that each is listed here once.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  change:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - steps: tests slow-crates tools simulation
          - steps: format clippy features docs tidy macos
          - steps: programs upgrade
          - steps: system-tests torture
          - steps: console go etcd-clients
    steps: &run
      - uses: actions/checkout@v5
        with:
          # The latest release is built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/etcd/go.mod
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: Install Maven
        env:
          MAVEN: apache-maven-3.10.3
        run: |
          releases=https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven
          curl --fail --silent --show-error "$releases/${MAVEN##*-}/$MAVEN-bin.tar.gz" | tar -xzC "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/$MAVEN/bin" >>"$GITHUB_PATH"
      # Pinned, because lints and instruction counts change with the compiler.
      - run: rustup toolchain install 1.100 --component clippy,rustfmt && rustup default 1.100
      - run: rustup target add aarch64-apple-darwin
      # The steps need root, and some tests run the binaries as another user.
      - run: chmod o+x "$HOME"
      - run: sudo env "PATH=$PATH" "JAVA_HOME=$JAVA_HOME" "RUSTUP_HOME=$HOME/.rustup" .ci/run ${{ matrix.steps }}

  release:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        include:
          - steps: deny advisories macos-tests
          - steps: mutations
          - steps: fresh-seeds instructions
          - steps: full-size
          - steps: cargo-package install
          - steps: packages systemd vm
          - steps: architectures assets
          - steps: kubelet
    steps: *run
