# A tag such as v0.6.0 makes a draft of a release, with the packages of both architectures.
name: release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        include:
          - runner: ubuntu-24.04
            parts: archive deb image chart
          - runner: ubuntu-24.04-arm
            parts: archive deb image
    runs-on: ${{ matrix.runner }}
    # The programs need the C library of the machine that builds them, or a newer one.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - name: The tag must name the version of Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: ROOST_COMMIT=$(echo "$GITHUB_SHA" | cut -c 1-7) scripts/package ${{ matrix.parts }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: dist/roost*

  publish:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: sha256sum roost* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag roost* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
