# shellcheck shell=bash
# Selects and runs the steps of scripts/steps/. ./test sources this file, in the root of the
# repository.
#
# A step is a function, with a description that `step` records. A suite is a named set of
# steps. Before the first step runs, `main` installs the system packages of all selected steps.
#
# The long suites run each step in a process of its own, and go on after one has failed. Otherwise all
# steps run in this shell and share its emulators, and the first that fails ends the run, because of `set -e`.

# --- describing steps --------------------------------------------------------

suite_names=(short gate long verify interop release)
# The names of all steps, in the order in which a suite runs them.
step_names=()
# The descriptions and properties of all steps, by "STEP.KEY".
declare -A step_properties

# Describes the step that the function NAME runs. A comment in ./test has the keys.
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

# A line for each step that has run, with its times.
step_times=()

# The steps of a long suite that have failed.
failed_steps=()

# Sets `processor_seconds` to the processor time of all children that have ended. The emulators are not among
# them. `times` has to write to a file, because in a pipe it would count the children of a new shell.
read_processor_time() {
    local file
    file=$(mktemp)
    times >"$file"
    processor_seconds=$(awk -F '[ms ]+' 'END { printf "%.0f", 60 * ($1 + $3) + $2 + $4 }' "$file")
    rm "$file"
}

# Runs a step as `./test STEP`, and notes whether it has failed. A subshell would not do: in a condition, bash
# ignores `set -e`, so a step would pass whenever its last command does.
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
    # A long suite sets the variable for its steps. A ./test that such a step starts must not inherit it.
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
    if $is_long_suite; then
        # A program that catches Ctrl-C would look like a step that has failed, and the next one would begin.
        trap 'exit 130' INT
    else
        start_emulators
    fi

    if [[ -n $left_out_file ]]; then
        # The suite prints the heading and the summary.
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
