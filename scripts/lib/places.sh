# The locations of the checkout, the local cluster's state, the build and the Python environments.
# shellcheck shell=bash

CHECKOUT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)

# State of the local cluster. A relative path is relative to the user's current directory.
ROOST_HOME=${ROOST_HOME:-$CHECKOUT/.roost}
# Normalized, because processes are recognised by their working directory.
ROOST_HOME=$(realpath -m -- "$ROOST_HOME")
export ROOST_HOME

CACHE=${XDG_CACHE_HOME:-${HOME:?HOME is not set}/.cache}

# Outside the checkout: RocksDB takes minutes to compile, and a fresh clone can reuse it.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$CACHE/roost-target}

# A first build is faster without incremental compilation. Set this to 1 if you run the scripts after each edit.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# Python with pymilvus and pytest, for the demo and the client tests.
VENV=${ROOST_VENV:-$CACHE/roost-venv}

# A Python environment with the newest pymilvus, for a smoke test in scripts/test.
NEWEST_VENV=${ROOST_NEWEST_VENV:-$CACHE/roost-newest-venv}

# Python environments for LangChain and LlamaIndex, for scripts/test --long.
# shellcheck disable=SC2034 # used by setup.sh
FRAMEWORKS=$CACHE/roost-frameworks

# A Python environment with a real Milvus server and its older client, for scripts/quickstart --as-etcd.
MILVUS_VENV=${ROOST_MILVUS_VENV:-$CACHE/roost-milvus-venv}

# Programs that only scripts/test needs: Python's linters and an S3 server, and a server of Azure's Blob Storage.
export ROOST_TOOLS_VENV=${ROOST_TOOLS_VENV:-$CACHE/roost-tools-venv}
export ROOST_AZURITE=${ROOST_AZURITE:-$CACHE/roost-azurite}
# Milvus' SDKs for Node.js, Java and Go.
export ROOST_SDKS=${ROOST_SDKS:-$CACHE/roost-sdks}
# Python for the tests of the packages.
# shellcheck disable=SC2034 # used by setup.sh
DEPLOY_VENV=$CACHE/roost-deploy-venv
# Python for Milvus' own tests, and their journal and logs.
# shellcheck disable=SC2034 # used by suite.sh
SUITE_VENV=$CACHE/roost-suite-venv SUITE_RESULTS=$CACHE/roost-suite
# cargo-deny, Helm and the like for scripts/test, and MinIO, Kafka and Pulsar for scripts/test --milvus.
export ROOST_SERVERS=${ROOST_SERVERS:-$CACHE/roost-servers}

# The roostd of each released commit, for the upgrades of scripts/test --long: COMMIT/roostd.
# shellcheck disable=SC2034 # used by setup.sh
RELEASES=${ROOST_RELEASES:-$CACHE/roost-releases}

# Only scripts/quickstart sets this. No other build may inherit it.
unset BUILD_FOR_DEMO

# Cargo's profile: dev for the quick start and the tests, release for production and benchmarks.
export ROOST_PROFILE=${ROOST_PROFILE:-dev}
# As in .cargo/config.toml, for programs that are not started by cargo.
[[ $ROOST_PROFILE != dev ]] || export RUST_MIN_STACK=16777216

# The directory of roostd, roostctl and roost-sim; set it to use other builds. Cargo's folder for the profile dev is
# debug.
BIN_DIR=${ROOST_BIN_DIR:-$CARGO_TARGET_DIR/${ROOST_PROFILE/#dev/debug}}
# shellcheck disable=SC2034 # used by the scripts that source this
ROOSTD=$BIN_DIR/roostd ROOSTCTL=$BIN_DIR/roostctl PYTHON=$VENV/bin/python MILVUS_PYTHON=$MILVUS_VENV/bin/python
# shellcheck disable=SC2034
ROOST_SIM=$BIN_DIR/roost-sim
# shellcheck disable=SC2034
NEWEST_PYTHON=$NEWEST_VENV/bin/python
