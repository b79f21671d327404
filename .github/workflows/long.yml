# Runs the three parts of `./test long` each week, which are too slow for a push.
name: long
on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  suite:
    # Each part has a job of its own, so that they run side by side.
    strategy:
      fail-fast: false
      matrix:
        suite: [verify, interop, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    env:
      SUITE: ${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .github/python-version
      - run: .github/install_rust.sh --component clippy,rustfmt
      # As root, ./test installs the system packages of its steps, and runs the tests that change users. sudo would
      # drop the paths of Rust and Python.
      - run: sudo --preserve-env env "PATH=$PATH" "LD_LIBRARY_PATH=$LD_LIBRARY_PATH" ./test "$SUITE"
