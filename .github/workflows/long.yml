# Runs the three parts of `./test long` weekly. They're too slow to run on every push.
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
    # One job per part, so that they run in parallel.
    strategy:
      fail-fast: false
      matrix:
        suite: [verify, interop, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    env:
      SUITE: ${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .github/python-version
      - run: .github/install_rust.sh --component clippy,rustfmt
      # Run as root, so that ./test can install the system packages it needs and run the tests that switch users. Pass
      # the Rust and Python paths explicitly, because sudo would drop them.
      - run: sudo --preserve-env env "PATH=$PATH" "LD_LIBRARY_PATH=$LD_LIBRARY_PATH" ./test "$SUITE"
