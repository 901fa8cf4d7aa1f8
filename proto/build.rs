//! Compiles the protocols of others into Rust without protoc. Roost's own, in roost/, belong to the crates that speak
//! them.
use std::error::Error;
use std::fs;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    let mut files: Vec<PathBuf> = Vec::new();
    for folder in ["milvus", "etcd"] {
        println!("cargo:rerun-if-changed={folder}");
        for entry in fs::read_dir(folder)? {
            files.push(entry?.path());
        }
    }
    // So that a build does not depend on the file system's order.
    files.sort();
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).include_source_info(true).open_files(files)?;
    tonic_prost_build::configure()
        .build_transport(false) // its `connect` would clash with the call Connect: use `new(channel)`
        .btree_map(".") // a message's bytes must depend on its value alone: rows and state hashes are made of them
        .codec_path("crate::codec::SliceCodec")
        .include_file("packages.rs")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
