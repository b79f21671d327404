# shellcheck shell=bash
# Helpers shared between suites, and the filters that decide which suite runs each Rust test.

# --- what several steps use --------------------------------------------------

leaselock=target/debug/leaselock
python_extension=$PWD/target/debug/lib_leaselock.so
node_addon=$PWD/target/debug/libleaselock_node.so
all_emulators="ministack minio azurite gcs"
# Use the same features in every cargo command, or cargo would rebuild the dependencies.
workspace=(--workspace --features leaselock-cli/test-clock)
# Non-empty when running under nohup.
ignored_hangup=$(trap -p HUP)

# Always includes a test target, so that the dependencies get the same features as in test builds. Otherwise cargo would
# build everything twice.
build_targets() { cargo build -q "${workspace[@]}" --test allocation "$@"; }

# Builds the CLI, the Python extension, the Node.js addon and the tests' fault proxy.
build() { build_targets --lib --bin leaselock --bin fault-proxy; }

# Runs a command with SIGHUP not ignored, for tests that send that signal. Under nohup, the command also gets its own
# session, where the terminal's hangup can't reach it. nextest needs that anyway, since it exits on SIGHUP even under
# nohup.
with_default_hangup() { # command…
    if [[ -n $ignored_hangup ]]; then
        setsid --wait env --default-signal=HUP "$@"
    else
        "$@"
    fi
}

nextest() { with_default_hangup cargo nextest run "${workspace[@]}" "$@"; }

# Prints a nextest filter for the tests whose `#[ignore = "REASON"]` matches a regular expression. nextest doesn't know
# the reasons, so we get them by asking each test binary for benchmarks, which prints them without running any tests.
ignored_because() { # expression options-of-cargo…
    local names
    names=$(cargo test -q "${workspace[@]}" "${@:2}" -- --bench --format pretty |
        sed -nE "s#^test ([^ ]+) \.\.\. ignored, .*($1).*#\1#p" | paste -sd '|') || return
    if [[ -z $names ]]; then
        echo "no test is ignored with a reason that matches '$1'" >&2
        return 1
    fi
    echo "test(/^($names)\$/)"
}

# Builds the Python package and makes it importable by `python3`. Call this in a subshell.
use_python_package() {
    build
    rm -rf target/python-package
    mkdir target/python-package
    cp -r python/leaselock target/python-package
    cp "$python_extension" target/python-package/leaselock/_leaselock.abi3.so
    export PYTHONPATH=$PWD/target/python-package
}

# Switches to a `python3` that has the Python package's test dependencies. Call this in a subshell.
use_python_tools() {
    python/check.sh --install
    PATH=$PWD/target/python-tools/bin:$PATH
}

# Builds the Node.js package in node/, and puts Node.js first on PATH. Call this in a subshell.
use_node_package() {
    build
    LEASELOCK_ADDON=$node_addon node/check.sh --build
    install_node
}

# Runs a test file from tests/interop. For tests that mostly wait for leases, pass -n to run them in parallel.
run_interop() { # file options-of-pytest…
    LEASELOCK_COMMAND=$PWD/$leaselock pytest "tests/interop/$1" "${@:2}"
}

# Generates the site's references for the CLI, Python and Node.js in target/references. Call `use_python_package` and
# `use_node_package` first.
generate_references() (
    from_npm node-reference typescript@6.0.3
    mkdir -p target/references
    scripts/docs/command_reference.py "$leaselock" >target/references/command.md
    scripts/docs/python_reference.py >target/references/python.md
    scripts/docs/node_reference.mjs >target/references/node.md
)

# Skips external links, so that the result depends only on this repository.
check_links() ( # options-of-lychee… files…
    from_conda lychee lychee==0.23.0
    lychee --offline --include-fragments --no-progress "$@"
)

# --- which suite runs a Rust test --------------------------------------------
#
# Each suite takes the tests that the earlier suites left, so no test runs twice and none is missed. Tests marked
# `#[ignore = "slow"]` always go to the long suite, as do test binaries that aren't named here.

# The Python and Node.js packages have no Rust tests, but `--lib` would still build them.
libraries=(--lib --exclude leaselock-node --exclude leaselock-python)

# The targets must include every binary that the filter names. Packages without a library stay selected: they cost
# nothing to build, and they enable the whole workspace's features, so other steps can reuse this build.
short_targets=(
    "${libraries[@]}" --exclude leaselock-history --exclude leaselock-sim --bin leaselock --test={it,first_run}
)
short_tests='kind(lib) & not package(/^leaselock-(history|sim)$/) | binary(leaselock) | binary(first_run)
    | binary(it) & test(/(^|::)(architecture|memory|file|conformance::(minio|azurite))::/)'

gate_programs=(allocation check cli composition directory events first_run it nightly_example starvation telemetry)
gate_targets=("${libraries[@]}" --bin={leaselock,leaselock-mutants} "${gate_programs[@]/#/--test=}")
# Of the tests that are repeated for each emulator, the gate runs those where the stores behave differently. It runs the
# CLI, fault and request tests on just one emulator.
gate_tests="(kind(lib) $(printf '| binary(%s) ' leaselock leaselock-mutants "${gate_programs[@]}"))
    & (not test(/::(ministack|minio|azurite|gcs)::/) | test(/::(conformance|diagnosis|profiles|prune)::/)
        | test(::ministack::) & (binary(cli) | test(/^(faults|stores|primitives::(budget|listing))::/)))"

# Runs the tests that match a filter. This includes ignored tests, unless their ignore reason means they can't run here.
run_rust_tests() { # profile-of-nextest filter targets…
    # An ignore reason that mentions ./test means that another step runs the test.
    local impossible reasons='\./test|child process'
    if ((EUID != 0)); then
        reasons+='|root'
        left_out+=("the tests that need root")
    fi
    if ! allows_pid_namespaces; then
        reasons+='|PID namespace'
        left_out+=("the tests that need a PID namespace, which this host does not allow")
    fi
    impossible=$(ignored_because "$reasons" "${@:3}")

    await_emulators
    localstack/check.sh
    nextest --profile "$1" "${@:3}" --run-ignored all -E "($2) & not $impossible"
}

allows_pid_namespaces() {
    local options=(--pid --fork --mount-proc --kill-child)
    { unshare "${options[@]}" true || unshare -Ur "${options[@]}" true; } 2>/dev/null
}

# The Debian packages that the Rust tests need.
test_packages="git make tmux openssl strace procps util-linux"
