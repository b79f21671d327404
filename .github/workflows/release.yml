# Publishes the packages of a tag. A run by hand only builds them. See docs/internals/releasing.md.
name: release
on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v6
        with:
          node-version: "22"
          package-manager-cache: false
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y musl-tools
      - run: rustup target add "$TARGET"
      - run: packaging/build.sh "$TARGET"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}
          path: |
            target/packages/leaselock*
            target/packages/SHA256SUMS
          if-no-files-found: error

  # Each system above has made an npm package `leaselock` that depends only on its own addon. This one depends on all.
  npm:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: "22"
          package-manager-cache: false
      - uses: actions/download-artifact@v7
        with:
          path: built
      - run: |
          mkdir packages
          cp built/*/leaselock-[a-z]*.tgz packages
          node/check.sh --javascript
          packaging/npm/pack.py main packages
      - uses: actions/upload-artifact@v6
        with:
          name: npm
          path: packages/leaselock-[0-9]*.tgz
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [build, npm]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: built
      - name: Check the version, its notes and the checksums
        run: |
          version=${GITHUB_REF_NAME#v}
          ls built/*/"leaselock-$version"-*.tar.gz || { echo "Cargo.toml does not have version $version"; exit 1; }
          awk -v version="$version" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md >notes.md
          test -s notes.md || { echo "CHANGELOG.md has no section $version"; exit 1; }
          mkdir release
          for system in built/*-*; do
            (cd "$system" && sha256sum --check SHA256SUMS)
            cp "$system"/leaselock* release
          done
          cp built/npm/"leaselock-$version.tgz" release
          cd release && sha256sum leaselock* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md release/*
        env:
          GH_TOKEN: ${{ github.token }}
