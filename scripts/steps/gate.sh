# shellcheck shell=bash
# The gate: every check that's fast enough to run on each change. CI runs it after the short suite. Order matters,
# because later steps reuse the build from `lints`.

step format "Checks the formatting of the Rust code" \
    suite=gate
format() { cargo fmt --all --check; }

step scripts "Lints all shell and Python files, and checks that scripts have extensions" \
    suite=gate
scripts() (
    install_shellcheck
    scripts/lint.sh
)

step links "Checks the links and anchors in the documents, and the pages that error hints name" \
    suite=gate
links() {
    check_links ./*.md 'docs/**/*.md' {python,node,verify,localstack,packaging,crates/*}/README.md \
        examples/*.md {cli,python,node}/ARCHITECTURE.md
    grep -rohIE 'docs/[a-z/-]+\.md(#[a-z0-9_-]+)?' -- src crates cli/src python/{src,leaselock} node/{src,ts} |
        sed 's|.*|- [link](../&)|' >target/links-in-code.md
    check_links target/links-in-code.md
}

step runner "Checks that each suite reports a step that fails, and that the long ones then go on" \
    suite=gate
runner() { scripts/test_runner.sh; }

step dependencies "Checks the licences, bans, sources and advisories of the dependencies" \
    suite=gate
dependencies() {
    cargo-deny --workspace check bans licenses sources
    # The advisory database isn't in any package registry, so it may be unreachable.
    if cargo-deny --workspace fetch db >/dev/null 2>&1; then
        cargo-deny --workspace check advisories
    elif [[ -n ${GITHUB_ACTIONS-} ]]; then
        # Don't skip the check on GitHub Actions, because releases rely on it.
        echo "the database of advisories is unreachable" >&2
        return 1
    else
        echo "NOT CHECKED: advisories, because their database is unreachable"
    fi
}

step lints "Lints all Rust targets, and builds those that the later steps need" \
    suite=gate
lints() {
    # Leave this set for the later steps, or they would recompile our code.
    export RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/clippy.sh
    build_targets --lib --bin={leaselock,fault-proxy,leaselock-sim}
    cargo test -q "${workspace[@]}" "${gate_targets[@]}" --no-run
    # Only check the remaining targets, which is quicker than building them.
    cargo check -q "${workspace[@]}" --all-targets
}

step tests "Runs the quick Rust tests of the library and the command that the short suite leaves out" \
    suite=gate emulators="$all_emulators" packages="$test_packages"
tests() {
    local slow
    slow=$(ignored_because slow "${gate_targets[@]}")
    run_rust_tests default "($gate_tests) & not ($short_tests) & not $slow" "${gate_targets[@]}"
}

step doc-tests "Runs the examples in the Rust documentation" \
    suite=gate
doc-tests() { cargo test -q "${workspace[@]}" --doc; }

step documentation "Builds the Rust documentation, in which warnings are errors" \
    suite=gate
documentation() {
    local -x RUSTDOCFLAGS="-D warnings"
    # The CLI and the library have the same name, so their docs can't be in the output directory at the same time.
    cargo doc "${workspace[@]}" --no-deps --bin leaselock
    cargo clean --doc
    cargo doc "${workspace[@]}" --no-deps
}

step python "Tests the Python package and its types" \
    suite=gate emulators="$all_emulators" prepare=prepare_python
prepare_python() { python/check.sh --install; }
python() { # [--slow]
    build
    await_emulators
    (
        install_node
        LEASELOCK_EXTENSION=$python_extension LEASELOCK_COMMAND=$PWD/$leaselock python/check.sh "$@"
    )
}

step node "Lints the Node.js package, and tests it and its types" \
    suite=gate emulators="$all_emulators" packages=openssl
node() { # [--slow]
    build
    await_emulators
    (
        use_python_package
        LEASELOCK_ADDON=$node_addon LEASELOCK_COMMAND=$PWD/$leaselock node/check.sh "$@"
    )
}

step documents "Runs the code blocks and transcripts of the documents, and generates the references" \
    suite=gate
documents() (
    use_python_package
    from_conda jq jq==1.8.2
    use_python_tools
    use_node_package
    generate_references
    pytest -q -p no:cacheprovider scripts/docs/test_markdown_blocks.py
    scripts/docs/check_pages.py --command "$leaselock"
)

step nightly-batch "Plays the nights, the repairs and the pruning of the recipe nightly-batch.sh" \
    suite=gate
nightly-batch() {
    build
    run_interop test_nightly_batch.py
}

step nightly-pipeline "Runs the programs of pipelines.md on two hosts and MinIO, with late rows, deploys and faults" \
    suite=gate emulators=minio packages=curl
nightly-pipeline() {
    build_pipelines
    await_emulators
    (
        use_pipeline_tools
        # `pipeline-histories` runs the controls.
        run_interop test_nightly_merging.py tests/interop/test_nightly_{pipeline,rust}.py -k 'not goes_wrong_without' \
            -n 6 --dist worksteal
    )
}

# Like `build`, but also builds examples/nightly.rs, and the copy of it that the tests deploy.
build_pipelines() {
    build
    build_targets --example nightly --message-format json-render-diagnostics | tests/interop/nightly_rust.py
}

# Sets up what the programs of docs/tasks/pipelines.md need. Call this in a subshell.
use_pipeline_tools() {
    use_python_package
    use_node_package
    from_conda jq jq==1.8.2
    from_conda sqlite sqlite==3.53.4
}

step long-lists "Runs the two recipes that split a list into chunks on odd names, a bad file and a list that changes" \
    suite=gate
long-lists() (
    use_python_package
    run_interop test_long_lists.py
)

step short-simulation "Runs the first 30 seeds of the simulation, and 15 with batches" \
    suite=gate
short-simulation() {
    # Use a debug build, because an optimised build would take longer than running these seeds.
    build_targets --bin leaselock-sim
    simulate_unoptimised --seeds 30
    simulate_unoptimised --seeds 15 --only-each
}

simulate_unoptimised() { # options
    if ! target/debug/leaselock-sim "$@" >target/simulation.log 2>&1; then
        cat target/simulation.log
        return 1
    fi
    grep ' seeds, ' target/simulation.log
}
