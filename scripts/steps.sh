# What .ci/run and scripts/nightly share. Each defines the array "steps", and the function "run_step NAME".

# For a step, the later steps that run in the background from its start. Their output appears when their turn comes,
# and their time in the results is only that of the wait for them.
declare -A beside=()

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
    local step other status exit_code=0
    local -A started=()
    results=() running= verdict=FAILED logs=$(mktemp -d)
    trap 'print_results; rm -r "$logs"' EXIT
    trap 'exit 130' INT # Otherwise, Ctrl-C would only fail the current step, since pytest handles the signal.
    for step; do
        echo "== $step" >&2
        running=$step began=$SECONDS
        # In a condition, bash would ignore "set -e", and a step would continue after a failed command.
        set +e
        for other in ${beside[$step]:-}; do
            run_alone "$other" >"$logs/$other" 2>&1 &
            started[$other]=$!
        done
        if [ -n "${started[$step]:-}" ]; then
            wait "${started[$step]}"
            status=$?
            cat "$logs/$step"
        else
            run_alone "$step"
            status=$?
        fi
        set -e
        if [ $status = 0 ]; then
            note_result passed
        else
            note_result FAILED
            exit_code=1
        fi
    done
    [ $exit_code != 0 ] || verdict=passed
    exit $exit_code
}

run_alone() (
    trap - INT # In the background, the step would ignore Ctrl-C.
    set -e
    run_step "$1"
)

note_result() {
    results+=("$(format_row "$running" "$1" $((SECONDS - began)))")
    running=
}

print_results() {
    [ -z "$running" ] || note_result interrupted
    printf '%s\n' "" "${results[@]}" "$(format_row total $verdict $SECONDS)" >&2
}

format_row() {
    printf '%-20s %-11s %3d:%02d' "$1" "$2" $(($3 / 60)) $(($3 % 60))
}
