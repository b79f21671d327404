# shellcheck shell=bash
# The test of a real bucket, which is in no suite.

# No suite has it, because it needs a URL and may cost money.
step bucket "Tests the bucket at a URL, and prints a report: ./test bucket URL"
bucket() {
    # The command alone can tell whether the credentials work, which saves the rest of the build if they do not.
    echo "Building the command, to try the credentials."
    build_targets --bin leaselock
    verify/bucket/run.py connect

    echo "Building the tests."
    build_targets --bin={leaselock-bucket,leaselock-chaos}
    use_python_package
    local tests
    tests=$(cargo build -q "${workspace[@]}" --test it --message-format json-render-diagnostics |
        sed -n 's|.*"executable":"\([^"]*/deps/it-[^"]*\)".*|\1|p')
    # A signal for this shell has to reach the script, which then cleans up.
    exec verify/bucket/run.py run "$tests"
}
