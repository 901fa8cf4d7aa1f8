//! Compiles Roost's own .proto files without protoc, and writes the descriptors of all protocols for reflection. The
//! `proto/` crate compiles the third-party protocols, and the `raft/` crate compiles peer.proto.
#[path = "../../proto/generator.rs"]
mod generator;

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use heck::ToUpperCamelCase;
use prost_types::FileDescriptorProto;

const PROTO_DIR: &str = "../../proto";
/// Packages that the crate `proto/` compiles.
const EXTERN_PACKAGES: [(&str, &str); 6] = [
    (".milvus", "::roost_proto::milvus"),
    (".authpb", "::roost_proto::authpb"),
    (".etcdserverpb", "::roost_proto::etcdserverpb"),
    (".mvccpb", "::roost_proto::mvccpb"),
    (".v3electionpb", "::roost_proto::v3electionpb"),
    (".v3lockpb", "::roost_proto::v3lockpb"),
];
/// Packages and messages that derive `Serialize`, so that roostctl can print them directly.
const SERIALIZED_PATHS: [&str; 29] = [
    ".roost.access.v1.CollectionUse",
    ".roost.access.v1.DatabaseLimits",
    ".roost.access.v1.Limit",
    ".roost.access.v1.ListCeilingsResponse",
    ".roost.access.v1.ListOverlapsResponse",
    ".roost.access.v1.Overlap",
    ".roost.admin.v1.Address",
    ".roost.admin.v1.Alarm",
    ".roost.admin.v1.InitResponse",
    ".roost.admin.v1.LeaderShowResponse",
    ".roost.admin.v1.LeaderTransferResponse",
    ".roost.admin.v1.LogEntry",
    ".roost.admin.v1.SnapshotStatusResponse",
    ".roost.admin.v1.SnapshotTriggerResponse",
    ".roost.backup.v1.Verification",
    ".roost.calls.v1.Phase",
    ".roost.calls.v1.SlowCall",
    ".roost.inventory.v1",
    ".roost.monitor.v1",
    ".roost.serving.v1",
    ".roost.session.v1.Feature",
    ".roost.session.v1.ListFeaturesResponse",
    ".roost.session.v1.Resources",
    ".roost.settings.v1",
    ".roost.streaming.v1.Broadcast",
    ".roost.streaming.v1.BroadcastChannel",
    ".roost.streaming.v1.Move",
    ".roost.streaming.v1.PlannedNode",
    ".roost.streaming.v1.Term",
];
const NULL_IF_UNSET: &str = "#[serde(serialize_with = \"crate::pb::null_if_unset\")]";
/// Fields of those messages that roostctl does not print as they are.
const FIELD_ATTRIBUTES: [(&str, &str); 12] = [
    (".roost.admin.v1.Alarm.command", "#[serde(skip)]"),
    (".roost.streaming.v1.Broadcast.ack_sync_up", "#[serde(skip)]"),
    (".roost.streaming.v1.Broadcast.finished_ms", NULL_IF_UNSET),
    (".roost.streaming.v1.Broadcast.waits_for", NULL_IF_UNSET),
    (".roost.streaming.v1.BroadcastChannel.message_id", NULL_IF_UNSET),
    (".roost.streaming.v1.Move.from", NULL_IF_UNSET),
    (".roost.streaming.v1.Move.veto", NULL_IF_UNSET),
    (".roost.streaming.v1.PlannedNode.server_id", "#[serde(rename = \"node\")]"),
    (".roost.streaming.v1.PlannedNode.suspicion", NULL_IF_UNSET),
    (".roost.streaming.v1.Term.assigned_ms", NULL_IF_UNSET),
    (".roost.streaming.v1.Term.server_id", "#[serde(rename = \"node\")]"),
    (".roost.streaming.v1.Term.server_id", NULL_IF_UNSET),
];
/// Messages of `roost.data.v1` that derive `Serialize`, each with the fields that print as null when 0 or empty.
const SERIALIZED_DATA_MESSAGES: [(&str, &[&str]); 25] = [
    ("Cause", &[]),
    ("CollectionSnapshot", &["protected_until_ms"]),
    ("Compaction", &["kind", "partition_id", "vchannel", "node", "request", "started_ms"]),
    ("ExportJob", &["reason", "ended_ms"]),
    ("FileResource", &[]),
    ("GarbagePause", &["collection_id"]),
    ("GarbageRun", &["started_ms", "ended_ms", "foreign_written_ms"]),
    ("ImportFile", &[]),
    ("ImportJob", &["database", "reason", "ended_ms"]),
    ("Index", &["reason", "replaced_id"]),
    ("IndexCause", &[]),
    ("ListCollectionSnapshotsResponse", &["next"]),
    ("ListCompactionsResponse", &["next"]),
    ("ListGarbageRunsResponse", &["held"]),
    ("ListImportJobsResponse", &["next"]),
    ("ListIndexesResponse", &["next"]),
    ("ListResourcesResponse", &[]),
    ("ListRestoreJobsResponse", &["next"]),
    ("ListSegmentsResponse", &["next"]),
    ("RestoreJob", &["reason", "ended_ms", "at_ms"]),
    ("RunCompactionResponse", &[]),
    ("Segment", &["dropped_ms"]),
    ("SegmentIndex", &["name", "reason"]),
    ("SnapshotPin", &["expires_ms"]),
    ("Task", &["node"]),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={PROTO_DIR}");
    let mut compiler = protox::Compiler::new([PROTO_DIR])?;
    compiler.include_imports(true).include_source_info(true);
    for dir in ["milvus", "etcd", "roost"] {
        for file in proto_files(Path::new(PROTO_DIR).join(dir))? {
            compiler.open_file(file)?;
        }
    }
    // Encoded by protox itself, because decoding it here would drop the privilege annotations.
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    fs::write(out_dir.join("documented.bin"), compiler.encode_file_descriptor_set())?;
    let mut files = compiler.file_descriptor_set();
    fs::write(out_dir.join("descriptors.bin"), compiler.include_source_info(false).encode_file_descriptor_set())?;
    fs::write(out_dir.join("replies.rs"), generate_reply_impls(&files.file))?;
    for file in files.file.iter_mut().filter(|file| !file.package().starts_with("roost.")) {
        file.service.clear();
    }
    let generator = generator::Generator { runtime: "::roost_proto::rpc", codec: "::tonic_prost::ProstCodec" };
    let mut config = prost_build::Config::new();
    config
        .service_generator(Box::new(generator))
        .bytes([".roost.relay.v1"]) // forward commands without copying
        .btree_map(["."]) // rows and state hashes need a deterministic encoding
        .include_file("packages.rs");
    for path in SERIALIZED_PATHS {
        config.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    for (field, attribute) in FIELD_ATTRIBUTES {
        config.field_attribute(field, attribute);
    }
    for (message, nullable_fields) in SERIALIZED_DATA_MESSAGES {
        config.message_attribute(format!(".roost.data.v1.{message}"), "#[derive(serde::Serialize)]");
        for field in nullable_fields {
            config.field_attribute(format!(".roost.data.v1.{message}.{field}"), NULL_IF_UNSET);
        }
    }
    // The backup manifest is also read by other Roost versions, so missing fields get their defaults.
    let manifest = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";
    config.message_attribute(".roost.store.v1.Backup", manifest);
    for (package, path) in EXTERN_PACKAGES {
        config.extern_path(package, path);
    }
    config.compile_fds(files)?;
    Ok(())
}

/// Generates a `replies!` invocation that lists every response type with a Milvus `status` field.
fn generate_reply_impls(files: &[FileDescriptorProto]) -> String {
    let methods = files.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    let output_types: BTreeSet<&str> = methods.map(|method| method.output_type()).collect();
    let mut types = BTreeSet::new();
    for file in files {
        let module = match file.package().split('.').collect::<Vec<_>>()[..] {
            ["milvus", "proto", name] => name.to_owned(),
            ["roost", "streaming", _] => "roost_streaming".to_owned(),
            ["roost", name, _] => name.to_owned(),
            _ => continue,
        };
        for message in &file.message_type {
            let has_status = message
                .field
                .iter()
                .any(|field| field.name() == "status" && field.type_name() == ".milvus.proto.common.Status");
            if has_status && output_types.contains(format!(".{}.{}", file.package(), message.name()).as_str()) {
                types.insert(format!("crate::pb::{module}::{}", message.name().to_upper_camel_case()));
            }
        }
    }
    format!("replies!({});", types.into_iter().collect::<Vec<_>>().join(",\n"))
}

/// The .proto files of one directory, sorted so that a build does not depend on the file system's order.
fn proto_files(dir: impl AsRef<Path>) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_proto = path.extension().is_some_and(|extension| extension == "proto");
        if is_proto && !path.ends_with("peer.proto") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
