#!/usr/bin/env bash
# Compiles what a release has for one platform: packaging/build.sh TARGET [PART…]
#
#   command   target/built/TARGET/leaselock, and its wheel
#   python    the wheel of the Python package, in the same folder
#   node      the addon of the Node.js package, as leaselock.node in that folder
#
# Without PART, it compiles each part that a release has for TARGET. Rust needs the standard library of that target:
# `rustup target add TARGET`. Any Linux can compile for any other, because Zig links. packaging/pack.sh comes next.
#
# On Linux, the addon reuses the library and the dependencies that were compiled for Python. Cargo allows that only if
# both builds have the same features, flags and linker, and `./test packages` fails if they stop sharing.
#
# The command has a build of its own, because it is static and needs tokio's feature `signal`. That feature keeps a
# global pair of sockets, so a forked child of Python that closes its inherited files could no longer start a runtime.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
# After its step `lints`, ./test compiles with clippy, whose builds must not be shipped.
unset RUSTC_WORKSPACE_WRAPPER

target=${1:?usage: packaging/build.sh TARGET [command|python|node]…}
shift
built=$PWD/target/built/$target

if (($# == 0)); then
    case $target in
        # The static command for musl runs with glibc too. The command for Windows cannot run programs.
        *-linux-gnu | *-windows-*) set -- python node ;;
        *) set -- command python node ;;
    esac
fi

build_wheel() ( # project features tags-on-Linux…
    cd "$1"
    local options=(-q --locked --release --features "$2" --target "$target" --out "$built")
    if [[ $target == *-linux-* ]]; then
        # maturin has its own copy of cargo-zigbuild, which cargo would take for another linker than the addon's.
        local zigbuild
        zigbuild=$(realpath "$(command -v cargo-zigbuild)")
        # maturin also checks that the wheel needs no more of the system than its tags allow.
        env "CARGO_BIN_EXE_cargo-zigbuild=$zigbuild" maturin build "${options[@]}" --zig --compatibility "${@:3}"
    else
        maturin build "${options[@]}"
    fi
)

build_command() {
    rm -f "$built"/leaselock_cli-*.whl
    build_wheel packaging/command default manylinux2014 musllinux_1_2
    cp "target/$target/release/leaselock" "$built"
}

build_python() {
    local tag=manylinux2014
    [[ $target != *-musl ]] || tag=musllinux_1_2
    rm -f "$built"/leaselock-*.whl
    build_wheel python shared-build "$tag"
}

build_node() {
    local options=(-q --locked --release -p leaselock-node) library=libleaselock_node.so
    case $target in
        # The system's linker would bind the addon to the glibc of this machine, so that older distributions could
        # not load it. 2.17 is that of manylinux2014, and the oldest that Rust supports.
        *-linux-gnu) cargo zigbuild "${options[@]}" --target "$target.2.17" ;;
        # Rust links musl statically by default, which rules out a shared library. maturin sets the same flag.
        *-linux-musl) RUSTFLAGS='-C target-feature=-crt-static' cargo zigbuild "${options[@]}" --target "$target" ;;
        *) cargo build "${options[@]}" --target "$target" ;;
    esac
    case $target in
        *-windows-*) library=leaselock_node.dll ;;
        *-apple-*) library=libleaselock_node.dylib ;;
    esac
    cp "target/$target/release/$library" "$built/leaselock.node"
}

mkdir -p "$built"
install_build_tools
for part; do
    echo "compiling for $target: $part"
    "build_$part"
done
