# Simulated nodes of Milvus for the local cluster, in one process. They store and search rows too. Needs say.sh, places.sh
# and nodes.sh.
# shellcheck shell=bash

SIM_HOME=$ROOST_HOME/sim
# The number of streaming nodes. The other nodes are numbered after them.
SIM_NODES=3
SIM_OTHERS=(--query-nodes 1 --data-nodes 1 --proxies 1)
# Their version of Milvus; empty: roost-sim's default.
SIM_VERSION=''
# A node without a keep-alive for this many seconds is dead.
SIM_TTL=5
# How long registering and moving channels may take, in seconds.
SIM_WAIT_SECONDS=60
# The minimum number of physical channels of a cluster.
SIM_CHANNELS_MIN=16

sim_control() { echo "127.0.0.1:$((22199 + PORT_OFFSET))"; }
sim_log() { echo "$SIM_HOME/roost-sim.log"; }

# Prints the process id while the simulation runs. A pid file may be older than the last boot.
sim_pid() {
    local pid command
    [[ -f $SIM_HOME/roost-sim.pid ]] || return 1
    pid=$(<"$SIM_HOME/roost-sim.pid")
    [[ $pid =~ ^[0-9]+$ && -r /proc/$pid/cmdline ]] || return 1
    command=$(tr '\0' ' ' <"/proc/$pid/cmdline" 2>/dev/null) || return 1
    [[ $command == *roost-sim* && $command == *"--control $(sim_control) "* ]] || return 1
    echo "$pid"
}

# sim_ctl ARGUMENT...: sends a command to the running simulation.
sim_ctl() { ROOST_SIM_CONTROL=$(sim_control) "$ROOST_SIM" "$@"; }

# Starts the simulation if it is not running.
sim_start() {
    local node pid endpoints=()
    ! sim_pid >/dev/null || return 0
    [[ -x $ROOST_SIM ]] || die "$ROOST_SIM is not built; run scripts/quickstart"
    for node in "${NODES[@]}"; do
        endpoints+=(--endpoint "127.0.0.1:$(node_port "$node" internal)"
            --etcd-endpoint "127.0.0.1:$(node_port "$node" client)")
    done
    nodes_log_in 'the simulation'
    mkdir -p "$SIM_HOME"
    ROOST_CLUSTER_SECRET=$(nodes_secret) setsid "$ROOST_SIM" run --control "$(sim_control)" --nodes "$SIM_NODES" \
        "${SIM_OTHERS[@]}" --proxy-port "$(proxy_port)" --ttl "$SIM_TTL" --register etcd "${endpoints[@]}" \
        --store "$(nodes_storage)" ${SIM_VERSION:+"--milvus-version=$SIM_VERSION"} </dev/null >"$(sim_log)" 2>&1 9>&- &
    pid=$!
    echo "$pid" >"$SIM_HOME/roost-sim.pid"
    disown "$pid"
}

sim_stop() {
    local pid deadline=$((SECONDS + STOP_SECONDS))
    pid=$(sim_pid) || return 0
    kill "$pid" 2>/dev/null || true
    while sim_pid >/dev/null; do
        ((SECONDS <= deadline)) || { kill -KILL "$pid" 2>/dev/null || true; }
        sleep 0.05
    done
}

# Prints the number, server id, power and number of channels of each streaming node.
sim_nodes() {
    sim_ctl nodes | awk -F '\t' '$6 == "streamingnode" { print $1, $2, $4, split($5, channels, " ") }'
}

# sim_served CHANNELS NODES: checks that this many nodes run, that each has channels, and that they have at least
# CHANNELS together.
sim_served() {
    sim_nodes 2>/dev/null | awk -v least="$1" -v nodes="$2" \
        '$3 == "running" && $4 > 0 { serving++; sum += $4 } END { exit !(serving == nodes && sum >= least) }'
}

# sim_wait_served CHANNELS NODES: waits until sim_served succeeds.
sim_wait_served() {
    local deadline=$((SECONDS + SIM_WAIT_SECONDS))
    until sim_served "$@"; do
        if ! sim_pid >/dev/null; then
            show_log roost-sim "$(sim_log)"
            die "roost-sim ended; its log is $(sim_log)"
        fi
        if ((SECONDS > deadline)); then
            sim_ctl nodes >&2 || true
            die "the channels are not served after $SIM_WAIT_SECONDS s; see $(sim_log) and: scripts/cluster ctl channel list"
        fi
        sleep 0.1
    done
}

# sim_wait_registered NUMBER: waits until the node has a server id.
sim_wait_registered() {
    local deadline=$((SECONDS + SIM_WAIT_SECONDS))
    until sim_nodes 2>/dev/null | awk -v number="$1" '$1 == number && $2 > 0 { found = 1 } END { exit !found }'; do
        ((SECONDS <= deadline)) || die "streaming node $1 is not registered after $SIM_WAIT_SECONDS s; see $(sim_log)"
        sleep 0.1
    done
}

# Starts the nodes and waits until each streaming node has channels.
sim_join() {
    local node
    sim_start
    for ((node = 1; node <= SIM_NODES; node++)); do sim_wait_registered "$node"; done
    # By itself, the balancer does not move recently assigned channels for some minutes.
    nodes_ctl --yes channel balance >/dev/null
    sim_wait_served "$SIM_CHANNELS_MIN" "$SIM_NODES"
}

# Prints the number of channels of each node.
sim_show() {
    local number id power channels
    while read -r number id power channels; do
        note "streaming node $number (server id $id, $power): $channels physical channels"
    done < <(sim_nodes)
}
