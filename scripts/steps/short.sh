# shellcheck shell=bash
# The short suite, run by a plain `./test`. It lets a newcomer confirm within minutes that the library works.

step short-tests "Runs the unit tests, the tests in memory and in a directory, and conformance on two servers" \
    suite=short emulators="minio azurite"
short-tests() {
    local slow
    echo "The first build takes two to four minutes on two cores."
    cargo test "${workspace[@]}" "${short_targets[@]}" --no-run
    slow=$(ignored_because slow "${short_targets[@]}")
    await_emulators
    # These tests spend nearly all their time waiting for leases, so we can run more of them at once.
    nextest "${short_targets[@]}" --test-threads 32 --run-ignored all -E "($short_tests) & not $slow"
    left_out+=(
        "most tests of faults and of the command, and two of the four emulators: ./test gate"
        "Python, Node.js, the lints and the examples in the documents: ./test gate"
        "the slow tests, the model, the simulation and chaos: ./test verify"
        "other people's programs: ./test interop"
        "macOS, Windows and the packages: ./test release"
        "real clouds: ./test bucket URL"
    )
}
