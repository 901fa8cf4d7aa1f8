//! Tests the audit entries of all audited methods, with requests generated from the descriptors.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MapKey, MessageDescriptor, Value as Field};
use roost_cluster::rpc::body::grpc_reply;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::*;

use super::super::methods::{MethodRegistry, MethodRoute};
use super::*;
use crate::gateway::Gateway;
use crate::server::tests::tables;

const MILVUS: &str = Gateway::METHODS.service;
const SECRET: &str = "hunter2";
/// Parts of the names of fields that must not be logged. `external_spec` holds the keys of a bucket.
const SECRET_FIELDS: [&str; 4] = ["password", "token", "secret", "external_spec"];

#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Fixture {
    audit: AuditLog,
    methods: MethodRegistry,
}

impl Fixture {
    fn new() -> Self {
        Fixture { audit: AuditLog::new().unwrap(), methods: MethodRegistry::for_tests().unwrap() }
    }

    /// Returns one call's log output. No response simulates a disconnect; one without a content type simulates REST.
    fn log(
        &self,
        path: &str,
        user: &str,
        message: &[u8],
        response: Option<http::Response<tonic::body::Body>>,
    ) -> String {
        let written = LogBuffer::default();
        let writer = written.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        let _on = tracing::subscriber::set_default(subscriber);
        let (parts, ()) = Request::builder().uri(path).body(()).unwrap().into_parts();
        let call =
            Call { request: None, principal: user.into(), source: "10.0.0.1:5".into(), deadline: Instant::now() };
        let body = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat();
        let audited = CallRequest { method: self.methods.get(path).unwrap(), call: &call, parts: &parts, body: &body };
        // Avoid `begin`, because other tests' threads can affect its log level check.
        let is_json = response.as_ref().is_some_and(|response| !response.headers().contains_key("content-type"));
        let pending = PendingAudit::new(self.audit.build_entry(audited, None), (!is_json).then_some(audited.method));
        match response {
            Some(response) => {
                futures::executor::block_on(audit_response(Some(pending), response).into_body().collect()).unwrap();
            }
            None => drop(pending),
        }
        String::from_utf8(written.0.lock().clone()).unwrap()
    }

    fn log_success(&self, path: &str, message: &[u8]) -> String {
        self.log(path, "alice", message, Some(grpc_reply(Bytes::from_static(&[0; 5]))))
    }
}

/// Fills each string field with a unique marker, and each secret field with [`SECRET`].
fn fill_message(descriptor: &MessageDescriptor, markers: &mut Vec<String>, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|field| field.containing_oneof().is_none() && field.name() != "base") {
        let name = field.name().to_lowercase();
        let value = match field.kind() {
            Kind::String if SECRET_FIELDS.iter().any(|word| name.contains(word)) => Field::String(SECRET.into()),
            Kind::String => {
                markers.push(format!("mark{}.", markers.len()));
                Field::String(markers.last().unwrap().clone())
            }
            Kind::Bytes => Field::Bytes(SECRET.into()),
            Kind::Message(entry) if field.is_map() && entry.map_entry_value_field().kind() == Kind::String => {
                let is_named = entry.map_entry_key_field().kind() == Kind::String;
                let option = is_named.then(|| (MapKey::String("api_key".into()), Field::String(SECRET.into())));
                Field::Map(option.into_iter().collect())
            }
            Kind::Message(inner) if !field.is_map() && depth < 4 => {
                Field::Message(fill_message(&inner, markers, depth + 1))
            }
            _ => continue,
        };
        message.set_field(&field, if field.is_list() { Field::List(vec![value]) } else { value });
    }
    message
}

#[test]
fn every_audited_method_leaves_one_line_with_its_arguments_and_no_secret() {
    let fixture = Fixture::new();
    let pool = DescriptorPool::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
    let mut count = 0;
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            if !fixture.methods.get(&path).is_some_and(|method| method.audited) {
                continue;
            }
            let mut markers = Vec::new();
            let log = fixture.log_success(&path, &fill_message(&method.input(), &mut markers, 0).encode_to_vec());
            let head = format!(r#"user="alice" proof="none" source=10.0.0.1:5 method="{}""#, method.name());
            assert!(log.lines().count() == 1 && log.contains(&head) && log.contains(r#"outcome="done""#), "{log}");
            assert!(markers.iter().all(|mark| log.contains(mark)) && !log.contains(SECRET), "{markers:?}: {log}");
            count += 1;
        }
    }
    assert!(count > 120, "{count}");
}

#[test]
fn writes_are_audited_and_routine_calls_are_not() {
    let methods = MethodRegistry::for_tests().unwrap();
    let is_listed = |path: &str| methods.get(path).unwrap().audited;
    // These two services route reads like writes.
    let mixed = ["milvus.proto.data.DataCoord", "milvus.proto.query.QueryCoord"];
    for table in tables().iter().filter(|table| !mixed.contains(&table.service)) {
        for row in table.methods.iter().filter(|row| matches!(row.route, MethodRoute::Write | MethodRoute::Once)) {
            assert!(row.audited || ["AllocID", "Broadcast", "Ack"].contains(&row.name), "{}", table.path(row));
        }
    }
    for (path, expected) in [
        ("/roost.admin.v1.Admin/SnapshotSave", true),
        ("/roost.admin.v1.Admin/LogTail", true),
        ("/roost.streaming.v1.Streaming/Balance", true),
        ("/etcdserverpb.Maintenance/Snapshot", true),
        ("/etcdserverpb.Cluster/MemberRemove", true),
        ("/milvus.proto.milvus.MilvusService/BackupRBAC", true),
        ("/milvus.proto.rootcoord.RootCoord/GetCredential", true),
        ("/milvus.proto.data.DataCoord/GcControl", true),
        ("/roost.admin.v1.Admin/LeaderShow", false),
        ("/etcdserverpb.KV/Put", false),
        ("/milvus.proto.milvus.MilvusService/Insert", false),
        ("/milvus.proto.data.DataCoord/SaveBinlogPaths", false),
        ("/milvus.proto.query.QueryCoord/GetShardLeaders", false),
    ] {
        assert_eq!(is_listed(path), expected, "{path}");
    }
    assert!(is_rest_audited("/v2/vectordb/roles/grant_privilege_v2") && is_rest_audited("/v2/vectordb/users/drop"));
    assert!(!is_rest_audited("/v2/vectordb/entities/hybrid_search") && !is_rest_audited("/v1/vector/insert"));
}

#[test]
fn options_and_errors_show_no_secret() {
    let fixture = Fixture::new();
    let path = format!("/{MILVUS}/AlterCollection");
    let properties = [
        ("minio.secretAccessKey", SECRET.to_owned()),
        ("cipher.key", SECRET.to_owned()),
        ("params", format!(r#"{{"api_key": "{SECRET}"}}"#)),
        ("url", format!("s3://me:{SECRET}@bucket/path?sig={SECRET}")),
        ("analyzer", r#"{"tokenizer": "jieba"}"#.to_owned()),
    ];
    let properties = properties.map(|(key, value)| KeyValuePair { key: key.into(), value }).into();
    let request = AlterCollectionRequest { properties, ..Default::default() }.encode_to_vec();
    let error = fixture.methods.get(&path).unwrap().reject(&Rejection::invalid(format!("{SECRET} is wrong")));
    let log = fixture.log(&path, "alice", &request, Some(error));
    for shown in [r#"outcome="refused" code=1100 reason="(secret) is wrong"#, "cipher.key", "@bucket/path", "jieba"] {
        assert!(log.contains(shown) && !log.contains(SECRET), "{shown}: {log}");
    }
}

#[test]
fn code_200_of_the_rest_api_is_a_success_or_a_missing_partition() {
    let fixture = Fixture::new();
    let path = format!("/{MILVUS}/DropPartition");
    for (reply, outcome) in [
        (r#"{"code":200,"data":{}}"#, r#"outcome="done" code=0"#),
        (r#"{"code":200,"message":"partition not found"}"#, r#"outcome="refused" code=200"#),
    ] {
        let log = fixture.log(&path, "alice", &[], Some(http::Response::new(tonic::body::Body::new(reply.to_owned()))));
        assert!(log.contains(outcome), "{log}");
    }
}

/// Each of these secrets is a substring of the redaction placeholder.
#[test]
fn what_replaces_a_secret_is_not_searched_for_secrets() {
    let fixture = Fixture::new();
    let path = format!("/{MILVUS}/AlterCollection");
    let values = std::iter::once("permission").chain(["(sec", "ret)"].into_iter().cycle().take(20));
    let properties = values.map(|value| KeyValuePair { key: "token".into(), value: value.into() }).collect();
    let request = AlterCollectionRequest { properties, ..Default::default() }.encode_to_vec();
    let error = fixture.methods.get(&path).unwrap().reject(&Rejection::invalid("no permission"));
    let log = fixture.log(&path, "alice", &request, Some(error));
    assert!(log.contains(r#"reason="no (secret): invalid parameter""#), "{log}");
}

#[test]
fn a_caller_can_neither_forge_nor_hide_anything() {
    let fixture = Fixture::new();
    let path = format!("/{MILVUS}/OperatePrivilegeGroup");
    let forged = "x\" outcome=\"done\" \n\r\u{1b}[2K\u{85}\u{2028} INFO audit: ";
    let privileges = vec![PrivilegeEntity { name: forged.repeat(100) }; 1000];
    let padding = OperatePrivilegeGroupRequest { group_name: "first".into(), privileges, ..Default::default() };
    // An unknown field in the form of a group, which decoders skip.
    let group = vec![0x7b, 0x7c];
    let last = OperatePrivilegeGroupRequest { group_name: "last".into(), ..Default::default() };
    let log = fixture.log(&path, forged, &[padding.encode_to_vec(), group, last.encode_to_vec()].concat(), None);
    let line = log.strip_suffix('\n').unwrap();
    assert!(line.is_ascii() && !line.contains(char::is_control) && line.len() < 2 * ARGUMENTS_BYTES_MAX, "{line}");
    assert!(line.contains(r#"outcome="unknown""#) && !line.contains(r#"outcome="done""#), "{line}");
    let arguments: Value = serde_json::from_str(line.split_once(" arguments=").unwrap().1).unwrap();
    assert_eq!((&arguments["group_name"], &arguments["type"]), (&json!("last"), &json!("AddPrivilegesToGroup")));
    let shown = arguments["privileges"].as_array().unwrap().len() as u64;
    assert_eq!(shown + arguments["privileges_omitted"].as_u64().unwrap(), 1000);
}
