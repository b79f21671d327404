#!/usr/bin/env bash
# Creates the release packages in target/packages, for each platform that packaging/build.sh has compiled into
# target/built. packaging/README.md lists the packages.
#
# Requires Debian or Ubuntu with buildah, and a static CLI build for this machine, which generates the man pages.
# GITHUB_REPOSITORY names the repository whose releases the shell installer and Homebrew formula download from.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

export GITHUB_REPOSITORY=${GITHUB_REPOSITORY:-OWNER/leaselock}
homepage=https://github.com/$GITHUB_REPOSITORY
built=$PWD/target/built
packages=$PWD/target/packages
# Staging directory for the files shared by all CLI packages. cli/Cargo.toml refers to them too.
stage=$PWD/target/stage
leaselock=$built/$(uname -m)-unknown-linux-musl/leaselock

list_licences() { # crate-folder file
    # Use the features of packaging/build.sh.
    local options=(--locked --fail -c packaging/about.toml -m "$1/Cargo.toml" -o "$2")
    [[ $1 == python ]] || options+=(--no-default-features --features aws-lc)
    cargo about -L error generate "${options[@]}" packaging/about.hbs
}

stage_command() {
    local command
    mkdir -p "$stage"/{man,completions}
    cp README.md CHANGELOG.md LICENSE-APACHE LICENSE-MIT "$stage"
    list_licences cli "$stage/LICENSES-OF-DEPENDENCIES"

    "$leaselock" man >"$stage"/man/leaselock.1
    for command in $("$leaselock" --help | sed -n '/^Usage:/,/^Global options:/s/^  \([a-z][a-z-]*\) .*/\1/p'); do
        "$leaselock" man "$command" >"$stage/man/leaselock-$command.1"
    done
    "$leaselock" completions bash >"$stage"/completions/leaselock
    "$leaselock" completions zsh >"$stage"/completions/_leaselock
    "$leaselock" completions fish >"$stage"/completions/leaselock.fish
}

pack_archives() (
    local file list
    list=$(printf '"%s",' "${targets[@]}")
    for file in dist.toml dist-workspace.toml; do
        sed "s|\$version|$version|; s|\$homepage|$homepage|; s|\$targets|$list|" "packaging/command/$file" >"$stage/$file"
    done
    cd "$stage"
    dist build --artifacts=all --tag "v$version" >/dev/null
    cp target/distrib/*.{tar.gz,sh,rb} "$packages"
)

pack_debian() { # target
    # cargo-deb expects the binary where cargo would have put it.
    install -D "$built/$1/leaselock" "$stage/cargo/$1/release/leaselock"
    CARGO_TARGET_DIR=$stage/cargo cargo deb -q -p leaselock-cli --no-build --no-strip --compress-system \
        --target "$1" --output "$packages/"
}

pack_image() {
    local target buildah=(buildah --root "$stage/images" --runroot "$stage/images/run" --storage-driver vfs)
    mkdir "$stage/image"
    cp "$stage"/LICENSE* /etc/ssl/certs/ca-certificates.crt "$stage/image"
    for target in "${linux_targets[@]}"; do
        install "$built/$target/leaselock" "$stage/image"
        # buildah also accepts Rust's architecture names.
        "${buildah[@]}" build -q --platform "linux/${target%%-*}" --manifest leaselock \
            --label "org.opencontainers.image.source=$homepage" -f packaging/Containerfile "$stage/image" >/dev/null
    done
    "${buildah[@]}" manifest push -q --all --rm leaselock "oci-archive:$packages/leaselock-image.tar:leaselock"
    "${buildah[@]}" rmi --all >/dev/null
}

# Builds a single package with the CLI for every platform. That's a larger download than per-platform packages, but it
# avoids optional dependencies, which get lost when people copy node_modules or a lock file between platforms.
pack_command_for_npm() (
    local target
    mkdir "$stage/npm"
    cp packaging/command/{package.json,README.md,launch.sh} "$stage"/LICENSE* "$stage/npm"
    cd "$stage/npm"
    for target in "${targets[@]}"; do install -D "$built/$target/leaselock" "$target/leaselock"; done
    npm pkg set "version=$version" "repository.type=git" "repository.url=git+$homepage.git"
    npm pack --offline --loglevel=warn --pack-destination "$packages" >/dev/null
)

pack_for_pypi() {
    local sources=$homepage/blob/v$version
    list_licences python "$stage/extension-licences"
    maturin sdist --manifest-path python/Cargo.toml --out "$stage/sdist"
    packaging/finish_python.py --out "$packages/python" --readme-url "$sources/python/README.md" \
        --licences "$stage/extension-licences" "$built"/*/leaselock-*.whl "$stage"/sdist/*.tar.gz
    packaging/finish_python.py --out "$packages/python" --readme-url "$sources/packaging/command/README.md" \
        --licences "$stage/LICENSES-OF-DEPENDENCIES" "$built"/*/leaselock_cli-*.whl
}

if [[ ! -e $leaselock ]]; then
    echo "packaging/pack.sh: the command is missing; first run: packaging/build.sh $(uname -m)-unknown-linux-musl" >&2
    exit 66
fi
# GitHub artifacts don't preserve file permissions.
chmod +x "$leaselock"
version=$("$leaselock" --version | cut -d' ' -f2)
mapfile -t targets < <(cd "$built" && dirname -- */leaselock)
mapfile -t linux_targets < <(cd "$built" && dirname -- *-linux-*/leaselock)
mapfile -t addons < <(dirname -- "$built"/*/leaselock.node)

install_build_tools
install_packing_tools
rm -rf "$packages" "$stage"
mkdir -p "$packages/python"

stage_command
pack_archives
for target in "${linux_targets[@]}"; do pack_debian "$target"; done
pack_image
pack_command_for_npm
pack_for_pypi
list_licences node "$stage/addon-licences"
packaging/npm/pack.sh "$packages/node" "$stage/addon-licences" "${addons[@]}"

cd "$packages"
# Checksum the files that go to GitHub. The registries have their own checksums for python/ and node/.
sha256sum leaselock* >SHA256SUMS
ls -lR
