# shellcheck shell=bash
# Selects and runs the steps defined in scripts/steps/. ./test sources this file from the repository root.
#
# A step is a function plus a description, registered with `step`. A suite is a named set of steps. Before running the
# first step, `main` installs the system packages for all selected steps.
#
# The long suites run each step in its own process, and continue after a failure. In any other run, all steps share this
# shell and its emulators, and `set -e` ends the run at the first failure.

# --- describing steps --------------------------------------------------------

suite_names=(short gate long verify interop release)
# All step names, in the order that suites run them.
step_names=()
# Step descriptions and properties, keyed by "STEP.KEY".
declare -A step_properties

# Registers the step implemented by the function NAME. The keys are documented in ./test.
step() { # name description [key=value…]
    local name=$1 setting
    step_names+=("$name")
    step_properties[$name.description]=$2
    for setting in "${@:3}"; do
        case ${setting%%=*} in
            suite | emulators | packages | root_packages | prepare)
                step_properties[$name.${setting%%=*}]=${setting#*=}
                ;;
            *)
                echo "the step $name has an unknown property: $setting" >&2
                exit 70
                ;;
        esac
    done
}

# Prints a step's property, or nothing if it isn't set.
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
    local name format='%-18s %-8s %s\n'
    # shellcheck disable=SC2059 # The format is a constant.
    {
        printf "$format" STEP SUITE DESCRIPTION
        for name in "${step_names[@]}"; do
            printf "$format" "$name" "$(property "$name" suite)" "$(property "$name" description)"
        done
    }
}

# --- selecting steps ---------------------------------------------------------

selected_steps=()

select_suite() { # suite
    local name parts=("$1")
    [[ $1 != long ]] || parts=(verify interop release)
    for name in "${step_names[@]}"; do
        if contains "$(property "$name" suite)" "${parts[@]}"; then
            selected_steps+=("$name")
        fi
    done
}

# Selects steps by name. Exits with 64 (EX_USAGE) on an unknown name, so that a typo doesn't cost a build.
select_steps() { # steps…
    local name
    for name; do
        if ! contains "$name" "${step_names[@]}"; then
            # Redact URLs. A user who forgot the word `bucket` may have passed one that contains a secret.
            echo "${name/:\/\/*/://…} is no step of ./test:" >&2
            # Print the first paragraph of ./test's header comment as the usage.
            sed -n '2,/^#$/s/^# //p' test >&2
            exit 64
        fi
    done
    selected_steps=("$@")
}

# Prints the distinct words in a property across all selected steps, one per line.
needs_of_selected_steps() { # key
    local name word
    for name in "${selected_steps[@]}"; do
        for word in $(property "$name" "$1"); do echo "$word"; done
    done | awk '!seen[$0]++'
}

# --- emulators ---------------------------------------------------------------

emulators_log=$PWD/target/stores.log
# The pid of the background job that starts the emulators. Cleared once a step has waited for it.
emulators_job=
# Whether to stop the emulators at exit. If they were running before ./test, they're the developer's and we leave them.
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

# Waits until the emulators are running, and exports their URLs. Steps call this after building, so that the build
# overlaps with emulator startup.
await_emulators() {
    if [[ -n $emulators_job ]] && ! wait "$emulators_job"; then
        cat "$emulators_log"
        exit 1
    fi
    emulators_job=
    eval "$(localstack/env.sh)"
    # Makes the Python and Node.js tests fail, rather than skip, if a store or program is missing. Never set `CI` for
    # this: Cargo reads that too, and may build our crates again.
    export LEASELOCK_TEST_NO_SKIPS=1
}

stop_emulators() {
    # An early step can fail while the startup job is still running. Wait for the job, or it would start emulators after
    # we've stopped them.
    [[ -z $emulators_job ]] || wait "$emulators_job" || true
    if $owns_emulators; then
        localstack/down.sh >/dev/null
    fi
}

# --- running steps -----------------------------------------------------------

# Descriptions of what the steps didn't test, printed at the end of the run.
left_out=()

# One line of timings for each step that has run.
step_times=()

# The steps that failed, when running a long suite.
failed_steps=()

# Sets `processor_seconds` to the CPU time used by all children that have exited, which excludes the emulators. `times`
# must write to a file: in a pipeline, it would run in a subshell and count that shell's children instead.
read_processor_time() {
    local file
    file=$(mktemp)
    times >"$file"
    processor_seconds=$(awk -F '[ms ]+' 'END { printf "%.0f", 60 * ($1 + $3) + $2 + $4 }' "$file")
    rm "$file"
}

# Runs a step as `./test STEP`, and records whether it failed. A subshell wouldn't work: bash ignores `set -e` inside a
# condition, so the step would pass whenever its last command did.
run_in_own_process() { # step
    local file
    file=$(mktemp)
    LEFT_OUT_FILE=$file ./test "$1" || failed_steps+=("$1")
    mapfile -t -O "${#left_out[@]}" left_out <"$file"
    rm "$file"
}

run_step() { # step has-own-process
    read_processor_time
    local began=$SECONDS used_before=$processor_seconds
    if $2; then
        run_in_own_process "$1"
    else
        "$1"
    fi
    read_processor_time

    local elapsed=$((SECONDS - began)) used=$((processor_seconds - used_before))
    echo "-- $1: $elapsed s, and $used s of processor time"
    step_times+=("$(printf '%-18s %7d %11d' "$1" "$elapsed" "$used")")
}

print_summary() {
    echo
    if ((${#step_times[@]} > 1)); then
        printf '%s\n' 'STEP               SECONDS   PROCESSOR' "${step_times[@]}" ''
    fi
    if ((${#failed_steps[@]} == 0)); then
        echo "everything passed in $SECONDS s, and $processor_seconds s of processor time"
    else
        echo "These steps have failed, and run again with: ./test ${failed_steps[*]}"
    fi
    if ((${#left_out[@]} > 0)); then
        printf '\nThis run left out:\n'
        printf -- '- %s\n' "${left_out[@]}"
    fi
}

main() { # the arguments of ./test
    # A long suite sets LEFT_OUT_FILE for each of its steps. Unset it, so that a nested ./test doesn't inherit it.
    local left_out_file=${LEFT_OUT_FILE-}
    unset LEFT_OUT_FILE

    local first=${1:-short} is_long_suite=false
    if [[ $first == --list ]]; then
        list_steps
        return
    elif [[ $first == --packages ]] && contains "${2-}" "${suite_names[@]}"; then
        select_suite "$2"
        needs_of_selected_steps packages
        return
    elif contains "$first" "${suite_names[@]}" && (($# < 2)); then
        select_suite "$first"
        contains "$first" short gate || is_long_suite=true
    else
        select_steps "$@"
    fi

    export RUST_BACKTRACE="${RUST_BACKTRACE:-0}"
    # Many container images set this variable. We install Python packages without compiling them, so with it set, each
    # of the hundreds of test processes would recompile everything it imports.
    unset PYTHONDONTWRITEBYTECODE

    local system_packages
    mapfile -t system_packages < <(
        needs_of_selected_steps packages
        ((EUID != 0)) || needs_of_selected_steps root_packages
    )
    require_system_tools "${system_packages[@]}"
    install_common_tools
    if $is_long_suite; then
        # Exit on Ctrl-C. If a program caught the signal, its step would just look failed and the next step would start.
        trap 'exit 130' INT
    else
        start_emulators
    fi

    if [[ -n $left_out_file ]]; then
        # We're running one step of a long suite. The parent process prints the heading and the summary.
        "$first"
        ((${#left_out[@]} == 0)) || printf '%s\n' "${left_out[@]}" >"$left_out_file"
        return
    fi

    local name number=0
    for name in "${selected_steps[@]}"; do
        printf '\n== step %d of %d: %s\n' $((++number)) "${#selected_steps[@]}" "$name"
        run_step "$name" "$is_long_suite"
    done
    print_summary
    ((${#failed_steps[@]} == 0))
}
