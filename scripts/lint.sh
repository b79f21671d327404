#!/usr/bin/env bash
# Lints every script in the repository: shell with shellcheck, and Python with ruff.
# `./test scripts` installs both tools and runs this.
#
# A fixed list of scripts could miss a new one, so we look at every file and detect scripts by extension or shebang. A
# script without an extension is an error, because editors and other tools select files by name.
set -euo pipefail
cd "$(dirname "$0")/.."

# Prints the repository's files, including uncommitted ones, each terminated by a NUL byte.
list_files() {
    if [[ -e .git ]] && git rev-parse 2>/dev/null; then
        git ls-files -z --cached --others --exclude-standard
    else
        # Fallback for an unpacked archive, a host without git, or another user's checkout, which git refuses to read.
        find . \( -name .git -o -name target -o -name .local -o -name .venv -o -name node_modules \) -prune \
            -o -type f -printf '%P\0'
    fi
}

# Sets `language` to `shell`, `python`, `other` (a script in another language) or empty (not a script). We set a
# variable because capturing printed output would cost a process per file.
detect_language() { # file
    local first_line=
    language=
    case $1 in
        # Fuzzer inputs can start with anything, even a shebang.
        verify/fuzz/corpus/*) ;;
        *.sh | *.bash) language=shell ;;
        *.py | *.pyi) language=python ;;
        *)
            # Ignore the status, because `read` also fails on a file with no newline.
            IFS= read -r -n 200 first_line <"$1" || true
            if [[ $first_line =~ ^#!\ ?/.*[/\ ](ba|da)?sh(\ |$) ]]; then
                language=shell
            elif [[ $first_line =~ ^#!\ ?/.*python ]]; then
                language=python
            elif [[ $first_line =~ ^#!\ ?/ ]]; then
                language=other
            fi
            ;;
    esac
}

has_proper_name() { # file language
    case $2:$1 in
        shell:*.sh | shell:*.bash | python:*.py | python:*.pyi) return 0 ;;
        # People and CI invoke these entry points by name.
        shell:test | shell:.ci/run) return 0 ;;
        # Users copy the recipes onto their PATH and run them as commands.
        shell:docs/recipes/*) return 0 ;;
        # A wheel's scripts are installed under their file names.
        shell:packaging/command/data/scripts/*) return 0 ;;
        other:*) [[ ${1##*/} == *.* ]] ;;
        *) return 1 ;;
    esac
}

failed=0
shell_files=()
python_files=()
while IFS= read -r -d '' file; do
    # git also lists deleted files until the deletion is staged.
    [[ -f $file ]] || continue
    detect_language "$file"
    case $language in
        '') continue ;;
        shell)
            # The step files share variables, so shellcheck can only check them through ./test, which sources them all.
            [[ $file == test || $file == scripts/steps/* ]] || shell_files+=("$file")
            ;;
        python) python_files+=("$file") ;;
    esac
    if ! has_proper_name "$file" "$language"; then
        echo "$file: a script needs the extension of its language, such as .sh or .py" >&2
        failed=1
    fi
done < <(list_files)

# `set -e` doesn't catch a failure in `list_files`, and an empty list would look like a clean result.
if ((${#shell_files[@]} == 0 || ${#python_files[@]} == 0)); then
    echo "scripts/lint.sh: found no scripts" >&2
    exit 1
fi

shellcheck --external-sources -- "${shell_files[@]}" || failed=1
shellcheck --external-sources --check-sourced test || failed=1
ruff check --quiet --no-cache -- "${python_files[@]}" || failed=1
ruff format --check --quiet --no-cache -- "${python_files[@]}" || failed=1
echo "linted ./test with its steps, ${#shell_files[@]} other shell scripts and ${#python_files[@]} Python files"
exit "$failed"
