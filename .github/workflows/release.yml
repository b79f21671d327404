# Publishes the packages for a tag. A manual run only builds and tests them. See packaging/README.md.
name: release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04, target: aarch64-unknown-linux-gnu }
          - { runner: ubuntu-24.04, target: aarch64-unknown-linux-musl }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: macos-15-intel, target: x86_64-apple-darwin }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .github/python-version
      - run: .github/install_rust.sh --target "$TARGET"
      - run: packaging/build.sh "$TARGET"
      - uses: actions/upload-artifact@v7
        with:
          name: built-${{ matrix.target }}
          path: target/built
          if-no-files-found: error

  pack:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .github/python-version
      - uses: actions/download-artifact@v8
        with:
          pattern: built-*
          merge-multiple: true
          path: target/built
      - run: .github/install_rust.sh
      - run: packaging/pack.sh
      - name: Check that the tag, the packages and the changelog agree
        if: github.event_name == 'push'
        run: |
          version=${GITHUB_REF_NAME#v}
          ls "target/packages/leaselock-cli-$version.tgz" "target/packages/node/leaselock-$version.tgz"
          awk -v version="$version" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md >target/packages/notes.md
          test -s target/packages/notes.md || { echo "CHANGELOG.md has no section $version"; exit 1; }
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  try:
    needs: pack
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .github/python-version
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
          package-manager-cache: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: packages
      - if: runner.os != 'Windows'
        run: tests/interop/packed_on_platform.py packages
      - name: Install the command in each way
        if: runner.os != 'Windows'
        run: |
          pip install --no-index --find-links packages/python leaselock-cli
          leaselock-cli run --store local demo -- true
          npx --yes "file:$(echo packages/leaselock-cli-*.tgz)" run --store local demo -- true
          LEASELOCK_DOWNLOAD_URL=file://$PWD/packages sh packages/leaselock-installer.sh
          ~/.local/bin/leaselock run --store local demo -- true
          # The next step looks for the packages in a directory named after the version.
          ln -s packages "v$(leaselock --version | cut -d' ' -f2)"
      - if: runner.os != 'Windows'
        uses: ./
        with:
          releases: file://${{ github.workspace }}
      - name: On Alpine
        if: runner.os == 'Linux'
        run: |
          docker run --rm -v "$PWD:/checkout" -w /checkout node:26-alpine \
            sh -c 'apk add openssl python3 py3-pip && tests/interop/packed_on_platform.py packages'
      - name: On Windows, which cannot lock in a directory
        if: runner.os == 'Windows'
        run: |
          pip install --no-index --only-binary :all: --find-links packages/python leaselock
          python -I -c 'import leaselock; leaselock.open("memory:").lock("demo").acquire().release()'
          mkdir project
          packaging/npm/try.sh packages/node project

  # Every job below depends on this one, so nothing is published until the tests have passed on this commit.
  github:
    if: github.event_name == 'push'
    needs: [test, try]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md leaselock* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  # All three registries use trusted publishing, so we store no registry tokens. A registry never accepts the same
  # version twice, so each job skips anything that an earlier attempt uploaded.
  crates:
    needs: github
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .github/install_rust.sh
      - uses: rust-lang/crates-io-auth-action@v1
        id: login
      # Use `--no-verify`: verifying a crate would run every dependency's build script with this job's publish rights.
      - run: |
          crates=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.publish != []) | .name')
          missing=()
          for crate in $crates; do
            cargo info --registry crates-io "$crate@${GITHUB_REF_NAME#v}" || missing+=(-p "$crate")
          done
          # Cargo publishes the crates in dependency order.
          ((${#missing[@]} == 0)) || cargo publish --locked --no-verify "${missing[@]}"
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.login.outputs.token }}

  pypi:
    needs: github
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: python
          skip-existing: true

  npm:
    needs: github
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      # Trusted publishing needs npm 11.5.1.
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
          package-manager-cache: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
      # Publish the addons first, so that nobody can install the library before its addon exists.
      - run: |
          version=${GITHUB_REF_NAME#v}
          for file in ./node/leaselock-[a-z]*.tgz "./node/leaselock-$version.tgz" "./leaselock-cli-$version.tgz"; do
            name=$(basename "$file" "-$version.tgz")
            [[ $(npm view "$name@$version" version) ]] || npm publish --ignore-scripts "$file"
          done

  image:
    needs: github
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: |
          skopeo login --username "$GITHUB_ACTOR" --password-stdin "${IMAGE%%/*}" <<<"$TOKEN"
          for tag in "${GITHUB_REF_NAME#v}" latest; do
            skopeo copy --all oci-archive:leaselock-image.tar "docker://$IMAGE:$tag"
          done
        env:
          IMAGE: ${{ vars.IMAGE }}
          TOKEN: ${{ github.token }}

  homebrew:
    needs: github
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          repository: ${{ github.repository_owner }}/homebrew-tap
          ssh-key: ${{ secrets.HOMEBREW_TAP_KEY }}
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: ${{ runner.temp }}/packages
      - run: |
          install -D -m 644 "$RUNNER_TEMP/packages/leaselock.rb" Formula/leaselock.rb
          git add Formula
          git -c user.name=leaselock -c user.email=leaselock@localhost commit --allow-empty -m "leaselock $GITHUB_REF_NAME"
          git push

  site:
    needs: github
    permissions:
      contents: read
      pages: write
      id-token: write
    uses: ./.github/workflows/site.yml
