# Runs the parts of a script so that a failed one does not prevent the next, and names their results at the end. Needs
# say.sh.
# shellcheck shell=bash

# Creates the list of results. It is a file, because parts also run in the background.
parts_begin() { parts_results=$(mktemp); }

# part FUNCTION: runs it until its first failing command, and records the result. The variables that it sets are lost.
# Never call this in a condition or before || or &&: there bash would let the function go on after a failure.
part() {
    local started=$SECONDS status result=passed
    # A program that handles Ctrl-C exits as if it had failed, so without this trap the next part would start.
    trap 'exit 130' INT
    printf '%s\t%s\n' "$1" 'DID NOT END' >>"$parts_results"
    set +e
    (
        set -e
        "$1"
    )
    status=$?
    set -e
    if ((status != 0)); then
        result=FAILED
        step "The part $1 has failed"
    fi
    printf '%s\t%s\t%s s\n' "$1" "$result" $((SECONDS - started)) >>"$parts_results"
}

# Prints a line for each part that has begun, and deletes the list. Fails unless all have passed.
parts_end() {
    local status=0
    if [[ -s $parts_results ]]; then
        step 'Results'
        awk -F '\t' '
            !($1 in result) { names[++count] = $1 }
            result[$1] != "FAILED" { result[$1] = $2; took[$1] = $3 }
            END {
                for (number = 1; number <= count; number++) {
                    name = names[number]
                    printf "    %-18s %-11s %7s\n", name, result[name], took[name]
                    if (result[name] != "passed") failed = 1
                }
                exit failed
            }' "$parts_results" >&2 || status=1
    fi
    rm -f "$parts_results"
    return "$status"
}
