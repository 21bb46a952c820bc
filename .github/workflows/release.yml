# Turns a version tag into a draft release. docs/internals/releasing.md describes the process.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  # The build scripts of dependencies run here, so this job can neither sign nor publish.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-go@v6
        with:
          go-version-file: xtask/etcd/go.mod
          cache: false
      - run: rustup toolchain install 1.100 && rustup default 1.100
      # The test of the packages needs root, and runs the binaries as another user.
      - run: chmod o+x "$HOME"
      - run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" .ci/run architectures assets
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  draft:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - run: sha256sum --check --strict SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: SHA256SUMS
      - env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          tag=$GITHUB_REF_NAME
          files=$GITHUB_SERVER_URL/$GH_REPO/blob/$tag
          notes="See [the changelog]($files/CHANGELOG.md), and [how to upgrade]($files/docs/operate/upgrading.md)."
          gh release create "$tag" --draft --verify-tag --title "Quorate ${tag#v}" --notes "$notes" ./*
