# shellcheck shell=bash
# Tests a real bucket.

# This step isn't in any suite, because it needs a URL and may cost money.
step bucket "Tests the bucket at a URL, and prints a report: ./test bucket URL"
bucket() {
    # Try the credentials first. That only needs the CLI, so bad credentials don't cost a full build.
    echo "Building the command, to try the credentials."
    build_targets --bin leaselock
    verify/bucket/run.py connect

    echo "Building the tests."
    build_targets --bin={leaselock-bucket,leaselock-chaos}
    use_python_package
    local tests
    tests=$(cargo build -q "${workspace[@]}" --test it --message-format json-render-diagnostics |
        sed -n 's|.*"executable":"\([^"]*/it-[0-9a-f]*\)".*|\1|p')
    # Use `exec`, so that signals sent to this shell reach the script and it can clean up.
    exec verify/bucket/run.py run "$tests"
}
