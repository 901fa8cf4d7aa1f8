# scripts/test --milvus PROGRAM --suite DIR: Milvus' own end-to-end tests. Needs say.sh, places.sh, setup.sh and
# workers.sh.
# shellcheck shell=bash

# suite_choose PROGRAM DIR [OPTION...]: sets SUITE_ARGUMENTS. Paths are resolved now, in the user's directory.
suite_choose() {
    [[ -f ${2:-}/conftest.py ]] || usage_error "--suite takes the folder tests/python_client of Milvus' sources"
    workers_find "$1"
    SUITE_FROM=$PWD
    SUITE_CLIENT=client-2.txt
    ! grep -qs '^pymilvus==3' "$2/requirements.txt" || SUITE_CLIENT=client-3.txt
    SUITE_ARGUMENTS=(--program="$WORKER_PROGRAM" --configs="$(realpath -- "$WORKER_CONFIGS")"
        --libraries="$WORKER_LIBRARIES" --python="$SUITE_VENV/bin/python" --suite="$(realpath -- "$2")"
        --results="$SUITE_RESULTS" "${@:3}")
}

suite_run() {
    setup_recording
    setup_minio
    setup_program ip iproute2
    # Its pandas and ml-dtypes have no build for Python 3.15.
    # shellcheck disable=SC2034 # used by setup.sh
    local WITH_PYTHON=3.14
    setup_environment "$SUITE_VENV" "$CHECKOUT/tests/milvus/suite/requirements.txt" "the packages of Milvus' suite"
    INSTALLED_AS=client setup_environment "$SUITE_VENV" "$CHECKOUT/tests/milvus/suite/$SUITE_CLIENT" 'its pymilvus'
    step "Milvus' suite on real nodes of $WORKER_PROGRAM"
    "$CHECKOUT/scripts/lib/isolated" env -C "$SUITE_FROM" -u ROOST_HOME -u ROOST_PORT_OFFSET \
        PYTHONPATH="$CHECKOUT/tests/milvus:$CHECKOUT/tests/pymilvus" "$PYTHON" -BP -m suite "${SUITE_ARGUMENTS[@]}"
}
