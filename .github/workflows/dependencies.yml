# These checks can begin to fail without a change of ours, so they also run each week.
name: dependencies

on:
  schedule:
    - cron: '17 5 * * 1'
  pull_request:
    paths: ['**/Cargo.toml', Cargo.lock, deny.toml, scripts/deploy/store-image]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        part: [advisories, outside, images]
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: scripts/test ${{ matrix.part }}
