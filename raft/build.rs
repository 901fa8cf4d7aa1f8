//! Compiles the peer protocol without protoc, and makes RocksDB use hardware CRC-32C.

use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    compile_protocol()?;
    // The prebuilt library from scripts/lib/rocksdb.sh already uses the CRC instructions.
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if env::var_os("ROCKSDB_LIB_DIR").is_none() && env::var("TARGET")?.starts_with("x86_64-unknown-linux") {
        compile_checksums()?;
    }
    Ok(())
}

fn compile_protocol() -> Result<(), Box<dyn Error>> {
    let root = Path::new("../proto/roost");
    let file = root.join("peer.proto");
    println!("cargo::rerun-if-changed={}", file.display());
    let files = protox::compile([&file], [root])?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}

/// RocksDB selects its CRC-32C code at compile time, and `cargo install --git` ignores the flags in .cargo/config.toml.
/// This object is linked before RocksDB's archive, so the linker never picks the table-based implementation.
fn compile_checksums() -> Result<(), Box<dyn Error>> {
    let sources = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?).join("rocksdb");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .flags(["-msse4.2", "-mpclmul", "-DNDEBUG", "-DOS_LINUX", "-DROCKSDB_PLATFORM_POSIX"])
        .warnings(false)
        .include(&sources)
        .include(sources.join("include"))
        .file(sources.join("util/crc32c.cc"))
        .link_lib_modifier("+whole-archive")
        .try_compile("rocksdb_crc32c")?;
    Ok(())
}
