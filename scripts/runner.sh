# shellcheck shell=bash
# Selects and runs the steps that ./test describes. ./test sources this file, in the root of the
# repository.
#
# A step is a function of ./test, with a description that `step` records. A suite is a named set of
# steps. Before the first step runs, `main` installs the system packages of all selected steps, and
# begins to start their emulators. The first step that fails ends the run, because of `set -e`.

# --- describing steps --------------------------------------------------------

# The suites that run their steps thoroughly, with slow tests and more random cases.
long_suites=(verify interop release long)
suite_names=(short all rest "${long_suites[@]}")
# The names of all steps, in the order in which a suite runs them.
step_names=()
# The descriptions and properties of all steps, by "STEP.KEY".
declare -A step_properties

# Describes the step that the function NAME runs. The comment above the steps in ./test has the keys.
step() { # name description [key=value…]
    local name=$1 setting
    step_names+=("$name")
    step_properties[$name.description]=$2
    for setting in "${@:3}"; do
        case ${setting%%=*} in
            suites | emulators | packages | root_packages | prepare)
                step_properties[$name.${setting%%=*}]=${setting#*=}
                ;;
            *)
                echo "the step $name has an unknown property: $setting" >&2
                exit 70
                ;;
        esac
    done
}

# Prints a property of a step, or nothing if the step does not have it.
property() { # step key
    echo "${step_properties[$1.$2]-}"
}

contains() { # word words…
    local word
    for word in "${@:2}"; do
        [[ $word != "$1" ]] || return 0
    done
    return 1
}

list_steps() {
    local name format='%-17s %-11s %s\n'
    # shellcheck disable=SC2059 # The format is a constant.
    {
        printf "$format" STEP SUITES DESCRIPTION
        for name in "${step_names[@]}"; do
            printf "$format" "$name" "$(property "$name" suites)" "$(property "$name" description)"
        done
    }
}

# --- selecting steps ---------------------------------------------------------

# The suite that runs. It is empty if the command line names only steps.
suite=
selected_steps=()

select_suite() { # suite
    local name parts=$1
    suite=$1
    case $suite in
        # Only the step `tests` differs, which looks at the suite.
        rest) parts=all ;;
        long) parts='all|verify|interop|release' ;;
    esac
    for name in "${step_names[@]}"; do
        if [[ " $(property "$name" suites) " =~ \ ($parts)\  ]]; then
            selected_steps+=("$name")
        fi
    done
}

# Exits with 64 (EX_USAGE) if a name is unknown, before a typing error has cost a build.
select_steps() { # steps…
    local name
    for name; do
        if ! contains "$name" "${step_names[@]}"; then
            # Somebody who has forgotten the word `bucket` may have passed a URL with a secret.
            echo "${name/:\/\/*/://…} is no step of ./test:" >&2
            # The usage is the first paragraph of ./test.
            sed -n '2,/^#$/s/^# //p' test >&2
            exit 64
        fi
    done
    selected_steps=("$@")
}

# Prints the words that the selected steps have in a property, each once and on a line of its own.
needs_of_selected_steps() { # key
    local name word
    for name in "${selected_steps[@]}"; do
        for word in $(property "$name" "$1"); do echo "$word"; done
    done | awk '!seen[$0]++'
}

# --- emulators ---------------------------------------------------------------

emulators_log=$PWD/target/stores.log
# The pid of the job that starts the emulators, until a step has waited for it.
emulators_job=
# Emulators that ran before ./test are the developer's, and keep running afterwards.
owns_emulators=false

# Installs and starts the emulators in the background, while the first steps compile.
start_emulators() {
    local emulators prepare
    mapfile -t emulators < <(needs_of_selected_steps emulators)
    ((${#emulators[@]} > 0)) || return 0

    localstack/env.sh >/dev/null 2>&1 || owns_emulators=true
    trap stop_emulators EXIT
    {
        localstack/up.sh "${emulators[@]}"
        for prepare in $(needs_of_selected_steps prepare); do "$prepare"; done
    } >"$emulators_log" 2>&1 &
    emulators_job=$!
}

# Waits until the emulators run, and exports their URLs. A step calls this after its build, so that
# the two overlap.
await_emulators() {
    if [[ -n $emulators_job ]] && ! wait "$emulators_job"; then
        cat "$emulators_log"
        exit 1
    fi
    emulators_job=
    eval "$(localstack/env.sh)"
    # With CI=true, Python's tests fail if a store or a program is missing. Otherwise they would be skipped.
    export CI=true
}

stop_emulators() {
    # An early step may fail while the job still runs. It would then start emulators after we have
    # stopped them.
    [[ -z $emulators_job ]] || wait "$emulators_job" || true
    if $owns_emulators; then
        localstack/down.sh >/dev/null
    fi
}

# --- running steps -----------------------------------------------------------

# What the steps have not tested. The run ends by printing it.
left_out=()

run_step() { # step
    local began=$SECONDS
    "$1"
    printf -- '-- %s: %s s\n' "$1" $((SECONDS - began))
}

main() { # the arguments of ./test
    local first=${1:-short}
    if [[ $first == --list ]]; then
        list_steps
        return
    elif [[ $first == long ]] && (($# > 1)); then
        suite=long
        select_steps "${@:2}"
    elif contains "$first" "${suite_names[@]}" && (($# < 2)); then
        select_suite "$first"
    else
        select_steps "$@"
    fi

    # With `long`, tests try more random cases, and slow examples run too.
    export LEASELOCK_TESTS=
    if contains "$suite" "${long_suites[@]}"; then
        LEASELOCK_TESTS=long
    else
        # The search for new cases is left to the long suites. Here it would fail an unrelated change.
        export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
    fi
    export RUST_BACKTRACE="${RUST_BACKTRACE:-0}"
    # Many container images set this. We install Python packages without compiling them, so each of the
    # hundreds of processes that the tests start would compile all that it imports again.
    unset PYTHONDONTWRITEBYTECODE

    local system_packages
    mapfile -t system_packages < <(
        needs_of_selected_steps packages
        ((EUID != 0)) || needs_of_selected_steps root_packages
    )
    require_system_tools "${system_packages[@]}"
    install_common_tools
    start_emulators

    local name number=0
    for name in "${selected_steps[@]}"; do
        printf '\n== step %d of %d: %s\n' $((++number)) "${#selected_steps[@]}" "$name"
        run_step "$name"
    done
    echo
    echo "everything passed in $SECONDS s"
    if ((${#left_out[@]} > 0)); then
        printf '\nThis run left out:\n'
        printf -- '- %s\n' "${left_out[@]}"
    fi
}
