# shellcheck shell=bash
# What the steps of several suites use, and the filters that decide which suite runs a Rust test.

# --- what several steps use --------------------------------------------------

leaselock=target/debug/leaselock
python_extension=$PWD/target/debug/lib_leaselock.so
node_addon=$PWD/target/debug/libleaselock_node.so
all_emulators="ministack minio azurite gcs"
# All cargo commands use the same features. Otherwise cargo would build the dependencies again.
workspace=(--workspace --features leaselock-cli/test-clock)
# This is not empty under nohup.
ignored_hangup=$(trap -p HUP)

# A test among the targets gives the dependencies the same features as in the tests. Without it, cargo
# would build everything a second time.
build_targets() { cargo build -q "${workspace[@]}" --test allocation "$@"; }

# Builds the command, the Python extension, the addon for Node.js, and the proxy of the tests.
build() { build_targets --lib --bin leaselock --bin fault-proxy; }

# Runs tests that must not ignore SIGHUP, because they send it. nextest also ends at a hangup, even under nohup.
# So under nohup they get a session of their own, which the terminal's hangup does not reach.
with_default_hangup() { # command…
    if [[ -n $ignored_hangup ]]; then
        setsid --wait env --default-signal=HUP "$@"
    else
        "$@"
    fi
}

nextest() { with_default_hangup cargo nextest run "${workspace[@]}" "$@"; }

# Prints a filter of nextest for the tests whose `#[ignore = "REASON"]` matches a regular expression.
# nextest does not know these reasons. A test program prints them, and runs no test, if it is asked
# for benchmarks.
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

# Builds the Python package, and lets `python3` import it. A step calls this in a subshell.
use_python_package() {
    build
    rm -rf target/python-package
    mkdir target/python-package
    cp -r python/leaselock target/python-package
    cp "$python_extension" target/python-package/leaselock/_leaselock.abi3.so
    export PYTHONPATH=$PWD/target/python-package
}

# Gives `python3` the packages that the tests of the Python package use. A step calls this in a subshell.
use_python_tools() {
    python/check.sh --install
    PATH=$PWD/target/python-tools/bin:$PATH
}

# Builds the Node.js package in node/, and puts Node.js first in PATH. A step calls this in a subshell.
use_node_package() {
    build
    LEASELOCK_ADDON=$node_addon node/check.sh --build
    install_node
}

# Runs a file of tests/interop. Tests that mostly wait for leases run side by side, with the option -n.
run_interop() { # file options-of-pytest…
    LEASELOCK_COMMAND=$PWD/$leaselock pytest "tests/interop/$1" "${@:2}"
}

node_reference() ( # [--check]
    from_npm node-reference typescript@6.0.3
    scripts/docs/node_reference.mjs "$@"
)

# --- which suite runs a Rust test --------------------------------------------
#
# Each suite takes what the ones before it have left, so no test runs twice, and none is forgotten. A test
# with `#[ignore = "slow"]` is always left to the long suite, and so is a program that is not named here.

# The packages for Python and Node.js have no tests in Rust, but `--lib` would build them.
libraries=(--lib --exclude leaselock-node --exclude leaselock-python)

# The targets have to include each program that the filter names. Packages without a library cost
# nothing, but they select the features of the whole workspace, so that the other steps can use this build.
short_targets=(
    "${libraries[@]}" --exclude leaselock-history --exclude leaselock-sim --bin leaselock --test={it,first_run}
)
short_tests='kind(lib) & not package(/^leaselock-(history|sim)$/) | binary(leaselock) | binary(first_run)
    | binary(it) & test(/(^|::)(architecture|memory|file|conformance::(minio|azurite))::/)'

gate_programs=(allocation check cli composition directory first_run it recipes_wall starvation telemetry)
gate_targets=("${libraries[@]}" --bin={leaselock,leaselock-mutants} "${gate_programs[@]/#/--test=}")
# Of the tests that are repeated on every emulator, the gate has those in which the stores differ. The
# tests of the command, of faults and of requests run on one emulator.
gate_tests="(kind(lib) $(printf '| binary(%s) ' leaselock leaselock-mutants "${gate_programs[@]}"))
    & (not test(/::(ministack|minio|azurite|gcs)::/) | test(/::(conformance|diagnosis|profiles|prune)::/)
        | test(::ministack::) & (binary(cli) | test(/^(faults|stores|primitives::(budget|listing))::/)))"

# Runs the tests that a filter selects, also the ignored ones, unless the reason rules that out here.
run_rust_tests() { # profile-of-nextest filter targets…
    # The first reason names another step.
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
test_packages="git gpg gpg-agent make tmux openssl strace procps util-linux"
