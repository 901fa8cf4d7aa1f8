//! Compiles the third-party protobuf files without protoc. The state machine and `raft` compile Roost's own, in roost/.
mod generator;

use std::error::Error;
use std::fs;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    let mut files: Vec<PathBuf> = Vec::new();
    for dir in ["milvus", "etcd", "otlp"] {
        println!("cargo:rerun-if-changed={dir}");
        for entry in fs::read_dir(dir)? {
            files.push(entry?.path());
        }
    }
    // Sort, so that the output does not depend on the directory order.
    files.sort();
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true).include_source_info(true).open_files(files)?;
    prost_build::Config::new()
        .service_generator(Box::new(generator::Generator { runtime: "crate::rpc", codec: "crate::codec::SliceCodec" }))
        .btree_map(["."]) // a message's bytes must depend on its value alone: rows and state hashes are made of them
        .include_file("packages.rs")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
