# shellcheck shell=bash
# The `verify` suite: runs the slow tests and searches for rare bugs.

step slow-tests "Runs all other Rust tests: large scenes, random cases, more stores, and those of the verifiers" \
    suite=verify emulators="$all_emulators" packages="$test_packages"
slow-tests() {
    local slow
    slow=$(ignored_because slow --tests)
    run_rust_tests long "not ($gate_tests) & not ($short_tests) | $slow" --tests
}

step slow-python "Tests the Python package on more stores and against botocore, and runs its examples" \
    suite=verify emulators="$all_emulators" prepare=prepare_python
slow-python() { python --slow; }

step python-versions "Tests signals, cancellation, forks, the exit and annotations on the newest Python, and on two before it" \
    suite=verify
python-versions() (
    use_python_package
    # The gate covers 3.11. 3.14 raises KeyboardInterrupt at more points than the other versions, and 3.12.2 can't start
    # threads during shutdown.
    for version in 3.12.2 3.14.8 3.15.1; do
        (
            from_conda "python-$version" "python==$version"
            from_pypi "pytest-$version" "$pinned_pytest"
            python3 --version
            files=(python/tests/test_{cancel,import,process,signals}.py)
            # Annotations are evaluated lazily from 3.14 on, so also run the tests that depend on them.
            [[ $version == 3.12.* ]] || files+=(python/tests/test_{decorator,newest_python,other_decorators,result_types}.py)
            pytest -p no:cacheprovider -k 'not test_command_and_python and not fastapi' "${files[@]}"
        )
    done
)

step slow-node "Tests the Node.js package in whole processes, in the payment service, and in Jest and Vitest" \
    suite=verify emulators="$all_emulators" packages=openssl
slow-node() { node --slow; }

step model "Explores every order of events in small worlds" \
    suite=verify
model() { cargo run -q --profile verify -p leaselock-model; }

# Starts at a random seed, because rerunning seeds that have already passed rarely finds anything.
simulate_new_seeds() { # count
    local first
    first=$(python3 -c 'import random; print(random.randrange(10**6, 10**12))')
    echo "To repeat this run: cargo sim --from $first --seeds $1"
    cargo sim --from "$first" --seeds "$1"
}

step simulation "Runs the library in virtual time under faults, with 20,000 new seeds" \
    suite=verify
simulation() { simulate_new_seeds 20000; }

# This step isn't in any suite, because `simulation` already runs a fifth as many seeds.
step full-simulation "The same with 100,000 new seeds, for a change of the protocol and before a release"
full-simulation() { simulate_new_seeds 100000; }

# This step starts its own emulators, because they must follow its shifted clock.
step payments "Prunes the store of the payment example while it takes 1,000 payments, on three stores" \
    suite=verify
payments() (
    use_python_package
    use_python_tools
    run_interop test_payments.py --capture=no
)

step simulation-tests "Tests the simulation itself" \
    suite=verify
simulation-tests() {
    # This is the same flag that `cargo sim` sets. If RUSTFLAGS overrides it, the test that needs it fails.
    cargo test -q --profile verify --config "target.'cfg(all())'.rustflags=['--cfg=tokio_unstable']" \
        -p leaselock-sim --test simulation -- --include-ignored
}

step mutants "Puts likely mistakes into a copy of the library, the command and the packages, and checks that each is found" \
    suite=verify
mutants() (
    use_python_tools
    node/check.sh --javascript
    install_node
    cargo run -q -p leaselock-mutants
)

# This step starts its own emulators, because it kills them.
step chaos "Kills, freezes and cuts off real processes for five minutes" \
    suite=verify
chaos() {
    build_targets --bin leaselock-chaos
    target/debug/leaselock-chaos --seconds 300
}

step table-chaos "Kills and freezes the writers of a fenced table, on every store" \
    suite=verify emulators="$all_emulators"
table-chaos() {
    local store
    build_targets --example pipeline_writers
    await_emulators
    for store in "" "$LEASELOCK_TEST_MINISTACK" "$LEASELOCK_TEST_MINIO" "$LEASELOCK_TEST_AZURITE" "$LEASELOCK_TEST_GCS"; do
        target/debug/examples/pipeline_writers --ttl 3 --seconds 15 --chaos ${store:+--store "$store"}
    done
    echo "-- the same without confirming each batch, which must lose rows in one of five runs"
    for _ in 1 2 3 4 5; do
        target/debug/examples/pipeline_writers --seconds 12 --chaos --unconfirmed >target/unconfirmed.log 2>&1 || true
        if grep 'acknowledged rows are missing' target/unconfirmed.log; then return; fi
    done
    cat target/unconfirmed.log
    echo "no run lost rows, so the runs that confirm prove nothing"
    return 1
}

rehearse_bucket() ( # scenarios…
    build_targets --bin leaselock-bucket
    use_python_package
    verify/bucket/rehearsal.py target/debug/fault-proxy "$@"
)

step bucket-rehearsal "Tests './test bucket' on MinIO, and that it refuses bad URLs, hides secrets and cleans up" \
    suite=verify emulators="minio azurite"
bucket-rehearsal() {
    await_emulators
    rehearse_bucket refusals secrets_in_errors leftovers failure ctrl_c minio
}

# This step isn't in any suite, because it makes several complete runs of minutes each, and tests verify/bucket rather
# than the library. SeaweedFS serves only as a second real S3 server. docs/operate/stores.md says which version to use.
step full-rehearsal "The same, and on Azurite, SeaweedFS and a store that throttles, for a change of verify/bucket" \
    emulators="$all_emulators"
full-rehearsal() {
    await_emulators
    (
        from_conda seaweedfs seaweedfs==4.18
        rehearse_bucket
    )
}
