# Compiles RocksDB in a few large units and links it into everything that these scripts build. Cargo's own way takes
# several times as long. It is the fallback, and is used by a plain `cargo build`. Needs say.sh and places.sh.
# shellcheck shell=bash

# Number of sources in one compilation unit. A unit needs up to two gigabytes of memory.
ROCKSDB_FILES_PER_UNIT=45
# Sources that Roost never reaches. The linker drops the functions of RocksDB's C API that would call them.
ROCKSDB_UNUSED=(
    'util/build_version' 'tools/' 'test_util/transaction_test_util'
    'utilities/(agg_merge|backup|blob_db|cache_dump_load|cassandra|debug|env_mirror|fault_injection|leveldb_options)'
    'utilities/(option_change_migration|persistent_cache|secondary_index|simulator_cache|sorted_run_builder)'
    'utilities/transactions/(lock|optimistic|pessimistic|transaction|write_)'
)

# Prints the folders of the crates for RocksDB and lz4, in the versions of Cargo.lock.
rocksdb_crates() {
    (cd "$CHECKOUT" && cargo metadata --locked --format-version 1) | python3 -c '
import json, pathlib, sys
found = {package["name"]: package["manifest_path"] for package in json.load(sys.stdin)["packages"]}
for name in ("librocksdb-sys", "lz4-sys"):
    print(pathlib.Path(found[name]).parent)'
}

# rocksdb_flags ROCKSDB LZ4: prints the definitions of the crate's build.rs for Linux, one per line.
rocksdb_flags() {
    # GCC 16 would guess that a virtual call goes to one of the unused sources, and refer to it.
    local define optimisation=(-O2 -fno-devirtualize-speculatively)
    # RocksDB's own releases use -O2. The quick start cannot wait for the optimiser, and the tests share its build.
    [[ ${ROOST_PROFILE:-} != dev ]] || optimisation=(-O0 -DXXH_NO_INLINE_HINTS)
    printf '%s\n' -std=c++20 "${optimisation[@]}" -fPIC -ffunction-sections -fdata-sections -w -include cstdint \
        "-I$1/rocksdb/include" "-I$1/rocksdb" "-I$1/rocksdb/third-party/gtest-1.8.1/fused-src" "-I$1" "-I$2/liblz4/lib"
    for define in LZ4=1 NDEBUG=1 HAVE_ALIGNED_NEW HAVE_UINT128_EXTENSION OS_LINUX ROCKSDB_PLATFORM_POSIX \
        ROCKSDB_LIB_IO_POSIX ROCKSDB_SCHED_GETCPU_PRESENT ROCKSDB_AUXV_GETAUXVAL_PRESENT ROCKSDB_FALLOCATE_PRESENT \
        ROCKSDB_RANGESYNC_PRESENT; do
        printf -- '-D%s\n' "$define"
    done
    # As in .cargo/config.toml.
    [[ $(uname -m) != x86_64 ]] || printf '%s\n' -msse4.2 -mpclmul
}

# Without optimisation, clang takes half of GCC's time. It may be installed without C++'s headers.
rocksdb_compiler() {
    if [[ $ROOST_PROFILE == dev ]] && clang++ -std=c++20 -fsyntax-only -xc++ - <<<'#include <span>' 2>/dev/null; then
        echo clang++
    else
        echo "${CXX:-c++}"
    fi
}

# rocksdb_build ROCKSDB DIRECTORY COMPILER FLAG...: creates librocksdb.a in the directory, or leaves nothing behind.
rocksdb_build() {
    local crate=$1 library=$2 work=$2.new
    shift 2
    rm -rf "$work" && mkdir -p "$work" || return 1
    {
        grep '\.cc$' "$crate/rocksdb_lib_sources.txt" | grep -vEf <(printf '^%s\n' "${ROCKSDB_UNUSED[@]}") |
            sed "s|^|$crate/rocksdb/|"
        echo "$crate/build_version.cc"
    } | sed 's/.*/#include "&"/' | split -l "$ROCKSDB_FILES_PER_UNIT" -d --additional-suffix=.cc - "$work/unit" || return 1
    # shellcheck disable=SC2016 # the inner shell's own parameters
    printf '%s\0' "$work"/unit*.cc |
        xargs -0 -P "$(nproc)" -I '{}' sh -c 'unit=$1; shift; "$@" -c "$unit" -o "${unit%.cc}.o"' sh '{}' "$@" || return 1
    ar crs "$work/librocksdb.a" "$work"/unit*.o && rm -f "$work"/unit* && rm -rf "$library" && mv "$work" "$library"
}

# Makes cargo link this build of RocksDB. The folder's name is a hash of all inputs, so no other version is ever linked.
setup_rocksdb() {
    local crates flags made_of library lock
    # Ignore a library from elsewhere: its version and options are unknown.
    unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
    [[ $(uname -s) == Linux ]] || return 0
    mapfile -t crates < <(rocksdb_crates)
    ((${#crates[@]} == 2)) || return 0
    mapfile -t flags < <(rocksdb_compiler && rocksdb_flags "${crates[@]}")
    made_of=$(printf '%s\n' "$ROCKSDB_FILES_PER_UNIT" "${ROCKSDB_UNUSED[@]}" "${flags[@]:1}" "$("${flags[0]}" --version)" |
        sha256sum)
    library=$CARGO_TARGET_DIR/rocksdb/${made_of:0:16}
    # Two scripts that start at the same time compile it only once.
    mkdir -p "$CARGO_TARGET_DIR/rocksdb"
    exec {lock}>"$library.lock"
    flock "$lock"
    if [[ ! -f $library/librocksdb.a ]]; then
        step 'Compiling RocksDB (only once, takes some minutes)'
        if ! with_progress 'compiling RocksDB' rocksdb_build "${crates[0]}" "$library" "${flags[@]}" >&2; then
            note 'that failed; cargo will compile RocksDB itself, which takes about 12 minutes'
            exec {lock}>&-
            return 0
        fi
    fi
    exec {lock}>&-
    export ROCKSDB_LIB_DIR=$library ROCKSDB_STATIC=1
}
