#!/usr/bin/env bash
# Tests how scripts/runner.sh handles a failing step, using a ./test with fake steps.
set -euo pipefail
export RUNNER
RUNNER=$(realpath "$(dirname "$0")/runner.sh")
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat >./test <<'END'
#!/usr/bin/env bash
set -euo pipefail
. "$RUNNER"
require_system_tools() { :; }
install_common_tools() { :; }

step broken "Its first command fails, and its last would succeed" suite="$SUITE"
broken() {
    false
    echo "the broken step has gone on"
}

step sound "Passes" suite="$SUITE"
sound() {
    echo "the next step has run"
    left_out+=("a part of the next step")
}

main "$@"
END
chmod +x test

fail() { # reason
    printf '%s\n' "$output" "scripts/test_runner.sh: in the suite $suite, $1" >&2
    exit 1
}

for suite in short gate long verify interop release; do
    code=0
    output=$(SUITE=${suite/long/verify} ./test "$suite" 2>&1) || code=$?
    ((code == 1)) || fail "the exit code is $code"
    [[ $output != *"has gone on"* ]] || fail "a step goes on after a command has failed"
    [[ $output != *"everything passed"* ]] || fail "the output claims a success"
    if [[ $suite == short || $suite == gate ]]; then
        [[ $output != *"the next step has run"* ]] || fail "a failure does not end the run"
    else
        [[ $output == *"the next step has run"* ]] || fail "a failure ends the run"
        grep -qx 'These steps have failed.*test broken' <<<"$output" || fail "the list of failed steps is wrong"
        [[ $output == *"- a part of the next step" ]] || fail "the summary omits what a step has left out"
    fi
done

sed -i 's/^    false$/    true/' test
output=$(SUITE=$suite ./test "$suite" 2>&1) || fail "the run fails although each step has passed"
echo "each suite reports a step that fails"
