# Runs parts beside the script's own work, and shows their output in one piece afterwards. Needs say.sh and parts.sh.
# The script must call background_stop when it exits.
# shellcheck shell=bash

background_jobs=() background_logs=()

# background_start FUNCTION...: runs the functions one after the other, in the background.
background_start() {
    local log name
    log=$(mktemp)
    note "in the background: $*; the output follows, and is in $log meanwhile"
    # With job control the jobs get a process group of their own, and bash does not make them ignore SIGINT.
    set -m
    (for name in "$@"; do part "$name"; done) </dev/null >"$log" 2>&1 &
    set +m
    background_jobs+=("$!") background_logs+=("$log")
}

# Waits for all background jobs. Fails if one was killed; a failed part is only recorded.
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

# Interrupts the background jobs as Ctrl-C would, so that tests remove their clusters. Shows what they have printed.
background_stop() {
    local job
    for job in "${background_jobs[@]}"; do kill -INT -- "-$job" 2>/dev/null || true; done
    background_wait || true
}
