#!/usr/bin/env bash
# Lints every script of the repository: shell with shellcheck, and Python with ruff.
# `./test scripts` installs both, and runs this.
#
# There is no list of scripts that a new one could be missing from. We look at every file, and know a
# script by its extension or by its first line. A script without its extension is an error, because
# editors and other tools select files by name.
set -euo pipefail
cd "$(dirname "$0")/.."

# Prints the files of the repository, also those not yet committed, each followed by a zero byte.
list_files() {
    if [[ -e .git ]] && git rev-parse 2>/dev/null; then
        git ls-files -z --cached --others --exclude-standard
    else
        # An unpacked archive, a host without git, or another user's checkout, which git refuses.
        find . \( -name .git -o -name target -o -name .local -o -name .venv -o -name node_modules \) -prune \
            -o -type f -printf '%P\0'
    fi
}

# Sets `language` to `shell`, `python`, `other` for a script in another language, or nothing for other
# files. Printing it would cost a process for each file.
detect_language() { # file
    local first_line=
    language=
    case $1 in
        # The fuzzer's inputs may begin with anything.
        verify/fuzz/corpus/*) ;;
        *.sh | *.bash) language=shell ;;
        *.py | *.pyi) language=python ;;
        *)
            # `read` also fails for a file without a line break.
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
        # People and CI call the entry points by these names.
        shell:test | shell:.ci/run) return 0 ;;
        # Users copy the recipes into their PATH, as commands.
        shell:docs/recipes/*) return 0 ;;
        # A wheel installs its scripts under their names.
        shell:packaging/command/data/scripts/*) return 0 ;;
        other:*) [[ ${1##*/} == *.* ]] ;;
        *) return 1 ;;
    esac
}

failed=0
shell_files=()
python_files=()
while IFS= read -r -d '' file; do
    # git also lists files whose deletion is not staged yet.
    [[ -f $file ]] || continue
    detect_language "$file"
    case $language in
        '') continue ;;
        shell)
            # The steps use each other's variables, so shellcheck only understands them through ./test.
            [[ $file == test || $file == scripts/steps/* ]] || shell_files+=("$file")
            ;;
        python) python_files+=("$file") ;;
    esac
    if ! has_proper_name "$file" "$language"; then
        echo "$file: a script needs the extension of its language, such as .sh or .py" >&2
        failed=1
    fi
done < <(list_files)

# `set -e` does not see a failure of `list_files`, and no files would look like no faults.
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
