#!/usr/bin/env bash
# Compiles the release artifacts for one platform: packaging/build.sh TARGET [PART…]
#
#   command   the CLI, as target/built/TARGET/leaselock, and its wheel
#   python    the Python package's wheel, in the same directory
#   node      the Node.js addon, as leaselock.node in the same directory
#
# Without PART, it compiles every part that we release for TARGET. Install the target's standard library first, with
# `rustup target add TARGET`. We link with Zig, so any Linux host can compile for any Linux target. Run
# packaging/pack.sh afterwards.
#
# Each part is built separately, so that Cargo doesn't merge their features. For example, the CLI needs tokio's `signal`
# feature. That keeps a global socket pair, so a forked Python child that closed its inherited file descriptors could no
# longer start a runtime.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
# After the `lints` step, ./test compiles with clippy. Those builds must not be shipped.
unset RUSTC_WORKSPACE_WRAPPER

target=${1:?usage: packaging/build.sh TARGET [command|python|node]…}
shift
built=$PWD/target/built/$target
common=(-q --locked --release ${EXTRA_CARGO_OPTION:+"$EXTRA_CARGO_OPTION"})

# The CLI and the addon use aws-lc-rs, because rustls has deprecated ring. python/Cargo.toml says why Python can't.
aws_lc=(--no-default-features --features aws-lc)
# Seed its random generator from the operating system, as ring does. Collecting CPU jitter triples a cold start.
export AWS_LC_SYS_NO_JITTER_ENTROPY=1

if (($# == 0)); then
    case $target in
        # Skip the CLI here: the static musl build also runs on glibc systems, and the Windows CLI can't run programs.
        *-linux-gnu | *-windows-*) set -- python node ;;
        *) set -- command python node ;;
    esac
fi

build_wheel() ( # project tags-on-Linux options…
    cd "$1"
    local options=("${common[@]}" "${@:3}" --target "$target" --out "$built")
    if [[ $target == *-linux-* ]]; then
        # Use the standalone cargo-zigbuild. Cargo would treat maturin's built-in copy as a different linker from the
        # addon's, and each build would discard the other's cache.
        local zigbuild
        zigbuild=$(realpath "$(command -v cargo-zigbuild)")
        # maturin also checks that the wheel's system requirements fit its platform tags.
        # shellcheck disable=SC2086 # The tags are a list.
        env "CARGO_BIN_EXE_cargo-zigbuild=$zigbuild" maturin build "${options[@]}" --zig --compatibility $2
    else
        maturin build "${options[@]}"
    fi
)

build_command() {
    rm -f "$built"/leaselock_cli-*.whl
    build_wheel packaging/command "manylinux2014 musllinux_1_2" "${aws_lc[@]}"
    cp "target/$target/release/leaselock" "$built"
}

build_python() {
    local tag=manylinux2014
    [[ $target != *-musl ]] || tag=musllinux_1_2
    rm -f "$built"/leaselock-*.whl
    build_wheel python "$tag"
}

build_node() {
    local options=("${common[@]}" "${aws_lc[@]}" -p leaselock-node) library=libleaselock_node.so
    case $target in
        # The system linker would tie the addon to this machine's glibc, so older distributions couldn't load it. glibc
        # 2.17 is the manylinux2014 baseline, and the oldest version that Rust supports.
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
