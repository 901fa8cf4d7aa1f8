//! Compiles `rows.proto`.
use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=rows.proto");
    println!("cargo:rerun-if-changed=../../proto/milvus");
    let mut compiler = protox::Compiler::new(["../../proto", "."])?;
    compiler.include_imports(true).open_file("rows.proto")?;
    tonic_prost_build::configure()
        .build_client(false)
        .btree_map(".")
        .extern_path(".milvus.proto.common", "::roost_state_machine::pb::common")
        .extern_path(".milvus.proto.schema", "::roost_state_machine::pb::schema")
        .extern_path(".milvus.proto.milvus.RunAnalyzerRequest", "::roost_state_machine::pb::milvus::RunAnalyzerRequest")
        .extern_path(
            ".milvus.proto.milvus.RunAnalyzerResponse",
            "::roost_state_machine::pb::milvus::RunAnalyzerResponse",
        )
        .extern_path(
            ".milvus.proto.milvus.ListImportTasksRequest",
            "::roost_state_machine::pb::milvus::ListImportTasksRequest",
        )
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
