# Attaches the tool to a draft release, which a maintainer then publishes.
name: Binaries

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      matrix:
        # A binary needs a glibc at least as new as its builder's.
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-latest]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make binary
      - name: Compare the tag with the version
        run: test "v$(target/release/quorlock --version | awk 'NR == 1 { print $2 }')" = "$GITHUB_REF_NAME"
      - name: Pack
        run: |
          name=quorlock-$GITHUB_REF_NAME-$(rustc --print host-tuple)
          mkdir "$name"
          cp target/release/quorlock README.md CHANGELOG.md LICENSE-* "$name"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.os }}
          path: quorlock-*.tar.gz
          if-no-files-found: error

  draft:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - run: sha256sum quorlock-*.tar.gz >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." quorlock-*.tar.gz SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
