# Runs functions beside the script's own work, and shows their output in one piece afterwards. Needs say.sh.
# shellcheck shell=bash

background_jobs=() background_logs=()

# background_start FUNCTION...: runs these one after the other, in the background.
background_start() {
    local log part
    log=$(mktemp)
    note "in the background: $*; the output follows, and is in $log meanwhile"
    # With job control they get a process group of their own, and do not inherit an ignored SIGINT.
    set -m
    (for part in "$@"; do "$part"; done) </dev/null >"$log" 2>&1 &
    set +m
    background_jobs+=("$!") background_logs+=("$log")
    trap background_stop EXIT
}

# Waits for all of them. Fails if one has failed.
background_wait() {
    local number status=0
    for number in "${!background_jobs[@]}"; do
        wait "${background_jobs[number]}" || status=$?
        cat "${background_logs[number]}"
        rm -f "${background_logs[number]}"
        unset 'background_jobs[number]' 'background_logs[number]'
    done
    return "$status"
}

# Interrupts them as Ctrl-C would, so that tests remove their clusters.
background_stop() {
    local job
    for job in "${background_jobs[@]}"; do kill -INT -- "-$job" 2>/dev/null || true; done
    for job in "${background_jobs[@]}"; do wait "$job" 2>/dev/null || true; done
    rm -f "${background_logs[@]}"
}
