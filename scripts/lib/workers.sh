# Milvus 2.6's own nodes beside the local cluster, one of each kind, all on loopback. Needs say.sh, places.sh, nodes.sh
# and milvus.sh.
# shellcheck shell=bash

WORKERS_HOME=$ROOST_HOME/workers
WORKERS=(streamingnode querynode datanode proxy)
# How long the workers may take to become healthy, in seconds.
WORKERS_READY_SECONDS=120

worker_home() { echo "$WORKERS_HOME/$1"; }
worker_log() { echo "$WORKERS_HOME/$1/milvus.log"; }

# worker_port ROLE: prints the worker's port. /healthz is at port + 1, and a streaming node's query node at port + 2.
worker_port() {
    local index
    for index in "${!WORKERS[@]}"; do
        [[ ${WORKERS[index]} != "$1" ]] || echo $((27600 + 10 * index + PORT_OFFSET))
    done
}

workers_running() {
    local role
    for role in "${WORKERS[@]}"; do ! milvus_pid "$(worker_home "$role")" >/dev/null || return 0; done
    return 1
}

# first_with NAME FOLDER...: prints the first folder that has such a file.
first_with() {
    local name=$1 folder
    shift
    for folder in "$@"; do
        ! compgen -G "$folder/$name" >/dev/null || { realpath -- "$folder" && return; }
    done
    return 1
}

# workers_find PROGRAM: sets WORKER_PROGRAM, WORKER_CONFIGS and WORKER_LIBRARIES, wherever a package or an image has them.
workers_find() {
    local beside missing
    [[ -f $1 && -x $1 ]] || die "$1 is not a program: name the file milvus of a Milvus 2.6 or 3.0"
    WORKER_PROGRAM=$(realpath -- "$1")
    beside=$(dirname "$WORKER_PROGRAM")
    WORKER_CONFIGS=${MILVUSCONF:-$(first_with milvus.yaml "$beside/configs" "$beside/../configs" /etc/milvus/configs)} ||
        die "there is no configs/milvus.yaml beside $1; name its folder in MILVUSCONF"
    # If no directory has the library, rely on the system's library path.
    WORKER_LIBRARIES=$(first_with 'libmilvus_core.so*' "$beside/lib" "$beside/../lib" "$beside/../lib/milvus") || true
    WORKER_LIBRARIES+=${LD_LIBRARY_PATH:+${WORKER_LIBRARIES:+:}$LD_LIBRARY_PATH}
    # ldd fails for a script that starts the program.
    missing=$(LD_LIBRARY_PATH=$WORKER_LIBRARIES ldd "$WORKER_PROGRAM" 2>/dev/null | awk '/not found/ { print $1 }' |
        xargs) || true
    [[ -z $missing ]] || die "$1 lacks these libraries: $missing; their folder belongs into LD_LIBRARY_PATH"
}

# workers_log KIND ADDRESS: sets WORKER_LOG, the environment variables that configure the workers' WAL.
workers_log() {
    local kind=$1 host=${2%:*} port=${2##*:}
    if [[ $kind != woodpecker ]]; then
        [[ $2 == *:* && $port =~ ^[0-9]+$ ]] || usage_error "--$kind takes HOST:PORT, not '$2'"
        (exec 3<>"/dev/tcp/$host/$port") 2>/dev/null || die "no $kind answers at $2: start it first"
    fi
    WORKER_LOG=(MQ_TYPE="$kind")
    case $kind in
        kafka) WORKER_LOG+=(KAFKA_BROKERLIST="$2") ;;
        pulsar) WORKER_LOG+=(PULSAR_ADDRESS="pulsar://$2") ;;
        # A local directory works as shared storage only because all nodes run on one machine.
        woodpecker)
            WORKER_LOG+=(WOODPECKER_STORAGE_TYPE=local WOODPECKER_STORAGE_FORCELOCALSTORAGE=true
                WOODPECKER_STORAGE_ROOTPATH="$(nodes_storage)/woodpecker")
            ;;
    esac
}

# worker_start ROLE: starts the worker unless it is running.
worker_start() {
    local home port query_port node folder endpoints='' pid
    home=$(worker_home "$1") port=$(worker_port "$1")
    ! milvus_pid "$home" >/dev/null || return 0
    query_port=$port
    [[ $1 != streamingnode ]] || query_port=$((port + 2))
    for node in "${NODES[@]}"; do endpoints+=${endpoints:+,}127.0.0.1:$(node_port "$node" client); done
    mkdir -p "$home"
    # With a local store, Milvus 2.6 keeps scalar and text indexes below its working directory.
    for folder in index_files text_log; do
        mkdir -p "$(nodes_storage)/$folder"
        [[ -e $home/$folder ]] || ln -sfn "$(nodes_storage)/$folder" "$home/$folder"
    done
    (
        cd "$home" || exit
        # Not passed as an argument, which ps would show. Without users, Roost needs no password and Milvus continues.
        ETCD_AUTH_PASSWORD=$(nodes_milvus_password)
        export ETCD_AUTH_PASSWORD ETCD_AUTH_ENABLED=true ETCD_AUTH_USERNAME=root
        exec env "${WORKER_LOG[@]}" MILVUSCONF="$WORKER_CONFIGS" LD_LIBRARY_PATH="$WORKER_LIBRARIES" \
            ETCD_USE_EMBED=false ETCD_ENDPOINTS="$endpoints" ETCD_ROOTPATH=by-dev GRPC_CLIENT_KEEPALIVETIMEOUT=2000 \
            COMMON_STORAGETYPE=local LOCALSTORAGE_PATH="$(nodes_storage)" \
            METRICS_PORT=$((port + 1)) PROXY_IP=127.0.0.1 PROXY_PORT="$(proxy_port)" PROXY_INTERNALPORT="$port" \
            STREAMINGNODE_IP=127.0.0.1 STREAMINGNODE_PORT="$port" DATANODE_IP=127.0.0.1 DATANODE_PORT="$port" \
            QUERYNODE_IP=127.0.0.1 QUERYNODE_PORT="$query_port" \
            setsid "$WORKER_PROGRAM" run "$1" </dev/null >"$(worker_log "$1")" 2>&1 9>&-
    ) &
    pid=$!
    echo "$pid" >"$home/milvus.pid"
    disown "$pid"
}

# Waits until all workers report healthy, and fails if one exits.
workers_wait_ready() {
    local role deadline=$((SECONDS + WORKERS_READY_SECONDS))
    for role in "${WORKERS[@]}"; do
        until [[ $(http_code $(($(worker_port "$role") + 1)) /healthz) == 200 ]]; do
            if ! milvus_pid "$(worker_home "$role")" >/dev/null; then
                show_log "the $role" "$(worker_log "$role")"
                die "the $role ended while starting; its log is $(worker_log "$role")"
            fi
            if ((SECONDS > deadline)); then
                show_log "the $role" "$(worker_log "$role")"
                die "the $role is not healthy after $WORKERS_READY_SECONDS s; its log is $(worker_log "$role")"
            fi
            sleep 0.2
        done
        note "$role is healthy"
    done
}

workers_stop() {
    local role
    for role in "${WORKERS[@]}"; do milvus_stop "$(worker_home "$role")" & done
    wait
}
