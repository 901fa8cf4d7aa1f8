//! Compiles `rows.proto`.
use std::error::Error;

/// The messages that Roost declares in full.
const ROOSTS_MESSAGES: [&str; 7] = [
    "RunAnalyzerRequest",
    "RunAnalyzerResponse",
    "ListImportTasksRequest",
    "FlushRequest",
    "FlushResponse",
    "GetFlushStateRequest",
    "GetFlushStateResponse",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=rows.proto");
    println!("cargo:rerun-if-changed=../../proto/milvus");
    let mut compiler = protox::Compiler::new(["../../proto", "."])?;
    compiler.include_imports(true).open_file("rows.proto")?;
    let mut builder = tonic_prost_build::configure()
        // The client's constructor `connect` would collide with the call Connect.
        .build_transport(false)
        .btree_map(".")
        .extern_path(".milvus.proto.common", "::roost_state_machine::pb::common")
        .extern_path(".milvus.proto.schema", "::roost_state_machine::pb::schema");
    for name in ROOSTS_MESSAGES {
        let path = format!("::roost_state_machine::pb::milvus::{name}");
        builder = builder.extern_path(format!(".milvus.proto.milvus.{name}"), path);
    }
    builder.compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
