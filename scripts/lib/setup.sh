# Installs what is missing, builds, and creates the Python environments. Each part does nothing if nothing is missing.
# Needs say.sh and places.sh.
# shellcheck shell=bash

# shellcheck source=rocksdb.sh
source "$(dirname "${BASH_SOURCE[0]}")/rocksdb.sh"

# The oldest compiler that can build Roost, as in rust-version of Cargo.toml.
RUST_MINOR_MIN=100
NODE_MAJOR_MIN=26

# The dependencies of npm's packages are pinned by a date, so no lock file is needed.
AZURITE_VERSION=3.38.0
AZURITE_DATE=2027-01-07
NODE_SDK_VERSION=3.0.6
NODE_SDK_DATE=2026-10-01
TYPESCRIPT_VERSION=7.1.2
BIOME_VERSION=2.6.13
WEB_TOOLS_DATE=2027-01-08

# The MinIO of Milvus' own Compose file. It has the conditional writes with which Woodpecker fences a WAL.
MINIO_VERSION=2024.12.18.13.15.44
CARGO_DENY_VERSION=0.19.0
NEXTEST_VERSION=0.9.132
HELM_VERSION=4.2.0
COMPOSE_VERSION=5.5.1
KUBERNETES_VERSION=1.34.3
# The oldest version on conda-forge that the chart supports.
OLD_KUBERNETES_VERSION=1.29.4
# A client of conda-forge that pip installs.
RATTLER_VERSION=0.30.2

# Prints the missing Debian packages. Each line checks for what its package provides. SETUP_FOR=first_tier adds the
# packages of those tests, and SETUP_FOR=tests those of all tests.
setup_missing_packages() {
    { command -v cc && command -v c++ && command -v make; } >/dev/null || echo build-essential
    # libclang generates RocksDB's bindings, and needs clang's own headers.
    command -v clang >/dev/null || echo clang
    compgen -G '/usr/lib/llvm-*/lib/libclang[-.][0-9s]*' >/dev/null || [[ -n "${LIBCLANG_PATH:-}" ]] || echo libclang-dev
    command -v pkg-config >/dev/null || echo pkg-config
    command -v python3 >/dev/null || echo python3
    python3 -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv
    { command -v setsid && command -v flock; } >/dev/null || echo util-linux
    [[ -n ${SETUP_FOR:-} ]] || return 0
    # A real etcd, with which Roost's etcd API is compared, and etcdctl.
    command -v etcd >/dev/null || echo etcd-server
    command -v etcdctl >/dev/null || echo etcd-client
    command -v curl >/dev/null || echo curl
    [[ $SETUP_FOR == tests ]] || return 0
    command -v shellcheck >/dev/null || echo shellcheck
    # For the tests of the packages.
    [[ -d /usr/share/doc/busybox ]] || echo busybox
    command -v ip >/dev/null || echo iproute2
    PATH=$PATH:/usr/sbin command -v runc >/dev/null || echo runc
    command -v skopeo >/dev/null || echo skopeo
    command -v systemd-analyze >/dev/null || echo systemd
    command -v umoci >/dev/null || echo umoci
}

setup_packages() {
    local missing
    mapfile -t missing < <(setup_missing_packages)
    setup_install "${missing[@]}"
}

# setup_program PROGRAM PACKAGE: installs the Debian package if the program is missing.
setup_program() { command -v "$1" >/dev/null || setup_install "$2"; }

# setup_install PACKAGE...: installs Debian packages.
setup_install() {
    local missing=("$@") as_root=()
    ((${#missing[@]})) || return 0
    command -v apt-get >/dev/null ||
        die "missing: ${missing[*]} (Debian's names). This is not Debian: install them by hand, then run this again." \
            'If libclang is installed, set LIBCLANG_PATH to its folder.'
    if ((EUID != 0)); then
        command -v sudo >/dev/null || die "missing: ${missing[*]}. As root: apt-get install ${missing[*]}"
        as_root=(sudo)
    fi
    step "Installing ${missing[*]}"
    with_progress installing "${as_root[@]}" apt-get update -qq >&2
    if [[ " ${missing[*]} " == *' etcd-server '* ]]; then setup_mask etcd "${as_root[@]}"; fi
    if [[ " ${missing[*]} " == *' prometheus '* ]]; then setup_mask prometheus "${as_root[@]}"; fi
    with_progress installing "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2
}

# setup_mask SERVICE [sudo]: Debian starts a service when it is installed and at every boot. The tests start their own
# servers, and the service would only occupy ports. Without systemd, Debian starts no service by itself.
setup_mask() {
    command -v systemctl >/dev/null || return 0
    note "the $1 service is disabled, because only its program is needed; to enable it: systemctl unmask --now $1"
    "${@:2}" systemctl mask --quiet "$1.service"
}

setup_rust() {
    local version minor
    # rustup installs cargo in a directory that may not be in the PATH of an older shell.
    command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH
    command -v cargo >/dev/null || die "Rust 1.$RUST_MINOR_MIN or newer is needed: see https://rustup.rs"
    version=$(rustc --version | cut -d' ' -f2)
    minor=${version#*.} minor=${minor%%.*}
    [[ $version == 1.* ]] && ((minor < RUST_MINOR_MIN)) &&
        die "Rust 1.$RUST_MINOR_MIN or newer is needed; this is $version. With rustup: rustup update"
    return 0
}

# Debian's Node.js is too old for Azurite.
setup_node() {
    node --eval "process.exit(parseInt(process.versions.node) < $NODE_MAJOR_MIN ? 1 : 0)" 2>/dev/null && return 0
    setup_conda node nodejs "$NODE_MAJOR_MIN"
    PATH=$ROOST_SERVERS/node/bin:$PATH
}

# setup_venv VERSION DIRECTORY: creates an empty environment. Debian has only one version of Python.
setup_venv() {
    local python=python$1
    if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
        setup_conda "$python" python "$1"
        python=$ROOST_SERVERS/$python/bin/python
    fi
    "$python" -m venv --clear "$2"
}

# setup_environment DIRECTORY REQUIREMENTS WHAT [PIP_OPTION...]: creates a Python environment with these packages.
# A second list of packages for the same environment needs a name in INSTALLED_AS. WITH_PYTHON is another version.
setup_environment() {
    local environment=$1 wanted=$2 what=$3 installed=$1/${INSTALLED_AS:-requirements}.installed
    local version=${WITH_PYTHON:-$(<"$CHECKOUT/.python-version")}
    [[ -x $environment/bin/python$version ]] && cmp -s "$wanted" "$installed" && return 0
    step "Installing $what into $environment"
    # An interrupted run leaves an environment without pip.
    [[ -x $environment/bin/python$version && -x $environment/bin/pip ]] || setup_venv "$version" "$environment"
    with_progress "installing $what" "$environment/bin/python" -m pip install --quiet --disable-pip-version-check \
        --requirement "$wanted" "${@:4}" >&2
    cp "$wanted" "$installed"
}

setup_python() { setup_environment "$VENV" "$CHECKOUT/tests/pymilvus/requirements.txt" pymilvus; }

setup_recording() {
    INSTALLED_AS=recording setup_environment "$VENV" "$CHECKOUT/tests/milvus/requirements.txt" 'hpack and protoc'
}

setup_newest_recording() {
    setup_newest_python
    INSTALLED_AS=recording setup_environment "$NEWEST_VENV" "$CHECKOUT/tests/milvus/requirements.txt" 'hpack and protoc'
}

setup_newest_python() { setup_environment "$NEWEST_VENV" "$CHECKOUT/tests/pymilvus/newest.txt" 'the newest pymilvus'; }

# setup_framework NAME: langchain or llamaindex.
setup_framework() { setup_environment "$FRAMEWORKS/$1" "$CHECKOUT/tests/frameworks/$1.txt" "$1" --no-compile; }

# Few of their modules are ever loaded, so compiling all of them would only take time.
setup_python_tools() {
    setup_environment "$ROOST_TOOLS_VENV" "$CHECKOUT/tests/pymilvus/tools.txt" 'ruff, mypy and moto' --no-compile
}

# setup_npm DIRECTORY PACKAGE VERSION DATE: installs a package, with its dependencies as they were at that date.
setup_npm() {
    local installed=$1/$3-$4.installed
    [[ -e $installed ]] && return 0
    step "Installing $2 into $1"
    mkdir -p "$1"
    with_progress "installing $2" npm install --prefix "$1" --before "$4" --ignore-scripts \
        --no-package-lock --no-audit --no-fund --no-update-notifier --loglevel error "$2@$3" >&2
    touch "$installed"
}

setup_azurite() { setup_npm "$ROOST_AZURITE" azurite "$AZURITE_VERSION" "$AZURITE_DATE"; }

setup_node_sdk() { setup_npm "$ROOST_SDKS/node" @zilliz/milvus2-sdk-node "$NODE_SDK_VERSION" "$NODE_SDK_DATE"; }

setup_web_tools() {
    setup_npm "$ROOST_SERVERS/tsc" typescript "$TYPESCRIPT_VERSION" "$WEB_TOOLS_DATE"
    setup_npm "$ROOST_SERVERS/biome" @biomejs/biome "$BIOME_VERSION" "$WEB_TOOLS_DATE"
}

setup_browser() {
    [[ -n ${ROOST_CHROMIUM:-} ]] || setup_program chromium chromium
    INSTALLED_AS=monitoring setup_environment "$VENV" "$CHECKOUT/tests/monitoring/requirements.txt" Playwright
}

# setup_jars DIRECTORY POM WHAT: copies the libraries that a Maven project names into the directory.
setup_jars() {
    setup_program javac default-jdk-headless
    cmp -s "$2" "$1/pom.installed" && return 0
    setup_program mvn maven
    step "Installing $3 into $1"
    rm -f -- "$1"/*.jar
    with_progress "installing $3" mvn --quiet --batch-mode --file "$2" dependency:copy-dependencies \
        --global-settings "$CHECKOUT/scripts/lib/maven-settings.xml" -DoutputDirectory="$1" >&2
    cp "$2" "$1/pom.installed"
}

setup_java_sdk() { setup_jars "$ROOST_SDKS/java" "$CHECKOUT/tests/sdks/java/pom.xml" "Milvus' SDK for Java"; }

setup_go_sdk() {
    setup_program go golang-go
    step "Building the test of Milvus' SDK for Go"
    (cd "$CHECKOUT/tests/sdks/go" && with_progress building go build -o "$ROOST_SDKS/go/life" .) >&2 ||
        die "the test needs Go 1.27 or newer, and this is $(go version)"
}

setup_kafka() { setup_jars "$ROOST_SERVERS/kafka" "$CHECKOUT/tests/milvus/kafka/pom.xml" Kafka; }

setup_pulsar() { setup_jars "$ROOST_SERVERS/pulsar" "$CHECKOUT/tests/milvus/pulsar-broker/pom.xml" Pulsar; }

# setup_conda NAME PACKAGE VERSION: installs a built program that Debian lacks from conda-forge into ROOST_SERVERS/NAME.
setup_conda() {
    local installed=$ROOST_SERVERS/$1-$3.installed client=$ROOST_SERVERS/rattler
    [[ -e $installed ]] && return 0
    mkdir -p "$ROOST_SERVERS"
    echo "py-rattler==$RATTLER_VERSION" >"$client.txt"
    # Any Python will do, and the wanted one may be what is to be installed.
    INSTALLED_AS='' WITH_PYTHON=3 setup_environment "$client" "$client.txt" 'a client of conda-forge'
    step "Installing $1 into $ROOST_SERVERS/$1"
    with_progress "installing $1" "$client/bin/python" -B "$CHECKOUT/scripts/lib/conda_forge.py" \
        "$2=$3" "$ROOST_SERVERS/$1" >&2
    touch "$installed"
}

# Debian 12 has promtool in the server's package, and later releases in one of its own.
setup_prometheus() {
    setup_program prometheus prometheus
    setup_program promtool promtool
}

setup_minio() { setup_conda minio minio-server "$MINIO_VERSION"; }

setup_cargo_deny() { setup_conda cargo-deny cargo-deny "$CARGO_DENY_VERSION"; }

setup_nextest() { setup_conda nextest cargo-nextest "$NEXTEST_VERSION"; }

setup_compose() { setup_conda compose docker-compose "$COMPOSE_VERSION"; }

setup_helm() { setup_conda helm kubernetes-helm "$HELM_VERSION"; }

setup_old_kubernetes() { setup_conda old-kubernetes kubernetes-server "$OLD_KUBERNETES_VERSION"; }

setup_deploy_tests() {
    setup_helm
    setup_prometheus
    setup_conda kubernetes kubernetes-server "$KUBERNETES_VERSION"
    setup_conda kubectl kubernetes-client "$KUBERNETES_VERSION"
    setup_compose
    setup_environment "$DEPLOY_VENV" "$CHECKOUT/tests/deploy/requirements.txt" "Kubernetes' schemas"
}

setup_operator_tests() {
    setup_deploy_tests
    setup_minio
    setup_pulsar
    INSTALLED_AS=clients setup_environment "$DEPLOY_VENV" "$CHECKOUT/tests/pymilvus/requirements.txt" pymilvus
}

# A minimal Debian of this machine's release. The tests have no network, so it has the package's dependencies.
setup_debian_root() {
    local root=$ROOST_SERVERS/debian
    [[ -d $root ]] && return 0
    setup_program mmdebstrap mmdebstrap
    step "Installing Debian into $root"
    rm -rf --one-file-system "$root.new"
    with_progress 'installing Debian' mmdebstrap --quiet --variant=apt \
        --include=systemd,systemd-sysv,dbus,adduser,ca-certificates \
        "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$root.new"
    mv "$root.new" "$root"
}

# A real Milvus server, which takes 300 MB. Its client has no build for a newer Python.
setup_milvus() {
    WITH_PYTHON=3.11 setup_environment "$MILVUS_VENV" "$CHECKOUT/tests/milvus_on_roost/requirements.txt" 'Milvus 2.3.5'
}

# Builds the programs with the cargo features in BUILD_FEATURES, and those of the packages in BUILD_ALSO. With
# BUILD_FOR_DEMO, roostd goes without jemalloc.
setup_build() {
    local features=() packages=()
    # scripts/test has built all programs, and other tests may be running them.
    [[ -z ${BUILD_AS_TESTED:-} || ${BUILD_FEATURES:-} == *mutations* ]] || return 0
    # shellcheck disable=SC2086 # one word a package
    [[ -z ${BUILD_ALSO:-} ]] || mapfile -t packages < <(printf -- '--package=%s\n' roostd roostctl roost-sim $BUILD_ALSO)
    [[ ${BUILD_ALSO:-} != *roost-lockstep* ]] || packages+=(--lib)
    [[ -z ${BUILD_FEATURES:-} ]] || features=(--features "$BUILD_FEATURES")
    [[ $ROOST_PROFILE != dev ]] || features+=(--features roostd/like-tests)
    [[ -z ${BUILD_FOR_DEMO:-} ]] || features+=(--no-default-features)
    setup_rocksdb
    step 'Building roostd, roostctl and roost-sim'
    (cd "$CHECKOUT" && with_progress building cargo build --profile "$ROOST_PROFILE" --locked --bins "${packages[@]}" \
        "${features[@]}") >&2
}

# setup_release COMMIT: builds a released roostd from the history of this repository.
setup_release() {
    local sources=$RELEASES/$1/sources
    [[ -x $RELEASES/$1/roostd ]] && return 0
    git -C "$CHECKOUT" cat-file -e "$1" 2>/dev/null || die "the history lacks the release $1; run: git fetch --unshallow"
    step "Building the release $1"
    mkdir -p "$sources"
    # Reset the modification times, or cargo would mistake the sources for those of the previously built release.
    git -C "$CHECKOUT" archive "$1" | tar --extract --touch --directory "$sources"
    (cd "$sources" && with_progress building cargo build --locked --bin roostd --target-dir "$RELEASES/target") >&2
    mv "$RELEASES/target/debug/roostd" "$RELEASES/$1/roostd"
    rm -rf "$sources"
}

# Sets up everything for building and testing.
setup_tools() {
    setup_packages
    setup_rust
    setup_python
    [[ ${SETUP_FOR:-} != tests ]] || setup_node
}

# Sets up everything for a cluster and its clients.
setup_all() {
    setup_tools
    setup_build
}
