# What .ci/run and scripts/nightly share. Each defines the array "steps", and the function "run_step NAME".

# Exits unless each argument is in the array "steps".
check_steps() {
    local step
    for step; do
        if ! printf '%s\n' "${steps[@]}" | grep -xF -- "$step" >/dev/null; then
            echo "$0: unknown step '$step': want any of ${steps[*]}" >&2
            exit 2
        fi
    done
}

# Runs each of the steps once, also after a failure. Then prints their results, and exits with 1 if any has failed.
run_steps() {
    local step began status exit_code=0
    results=()
    trap print_results EXIT
    # Without this, Ctrl-C would only fail the current step, since pytest handles the signal.
    trap 'note_result interrupted; exit 130' INT
    trap 'note_result interrupted; exit 143' TERM HUP
    for step; do
        echo "== $step" >&2
        began=$SECONDS
        # In a condition, bash would ignore "set -e", and a step would continue after a failed command.
        set +e
        (
            set -e
            run_step "$step"
        )
        status=$?
        set -e
        if [ $status = 0 ]; then
            note_result passed
        else
            note_result FAILED
            exit_code=1
        fi
    done
    exit $exit_code
}

note_result() {
    results+=("$(format_row "$step" "$1" $((SECONDS - began)))")
}

print_results() {
    local verdict=$([ $? = 0 ] && echo passed || echo FAILED)
    printf '%s\n' "" "${results[@]}" "$(format_row total "$verdict" $SECONDS)" >&2
}

format_row() {
    printf '%-20s %-11s %3d:%02d' "$1" "$2" $(($3 / 60)) $(($3 % 60))
}

# Prints the path of an interpreter. If one with a name such as python3.14 is missing, installs it.
find_python() {
    local prefix=$PWD/build/$1 version=${1#python}
    if "$1" -c 'import sys; print(sys.executable)' 2>/dev/null; then
        return
    elif [[ $1 != python3.* ]]; then
        echo "$0: cannot run $1: want the path of an interpreter, or a name such as python3.14" >&2
        return 1
    elif command -v micromamba >/dev/null; then
        [ -x "$prefix/bin/python" ] ||
            micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "python=$version" >&2 || return
        echo "$prefix/bin/python"
    else
        scripts/setup test && .venv/bin/uv python install --quiet --no-bin "$version" && .venv/bin/uv python find "$version"
    fi
}
