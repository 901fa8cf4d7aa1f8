//! Fuzzes the etcd JSON gateway. The input is a method index, a chunk size, and the request body.

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use roost_cluster::rpc::json::{JsonMethod, JsonSplitter};
use roost_state_machine::pb::FILE_DESCRIPTOR_SET;

/// Every etcd method, with the descriptor of its request.
static METHODS: LazyLock<Vec<(JsonMethod, MessageDescriptor)>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let packages = ["etcdserverpb", "v3lockpb", "v3electionpb"];
    let mut methods = Vec::new();
    for service in pool.services().filter(|service| packages.contains(&service.package_name())) {
        for method in service.methods() {
            methods.push((JsonMethod::find(&pool, service.full_name(), method.name()).unwrap(), method.input()));
        }
    }
    methods
});

/// An accepted request must yield valid protobuf, and splitting a stream into objects must not depend on chunking.
pub fn check(input: &[u8]) -> bool {
    let [method, chunk_size, text @ ..] = input else { return false };
    assert_eq!(split_objects(text, usize::from(*chunk_size)), split_objects(text, text.len()));
    let (method, request) = &METHODS[usize::from(*method) % METHODS.len()];
    let Ok(framed) = method.request_from_json(text) else { return false };
    DynamicMessage::decode(request.clone(), framed.slice(FRAME_HEADER_LEN..)).unwrap();
    true
}

fn split_objects(text: &[u8], chunk_size: usize) -> Vec<Result<Bytes, String>> {
    let mut splitter = JsonSplitter::default();
    let mut objects = Vec::new();
    for chunk in text.chunks(chunk_size.max(1)) {
        splitter.push(chunk);
        while let Some(next) = splitter.take_next().transpose() {
            objects.push(next);
            if objects.last().is_some_and(Result::is_err) {
                return objects;
            }
        }
    }
    objects
}

pub fn seeds() -> Vec<Vec<u8>> {
    let requests = [
        ("KV/Put", r#"{"key": "Zm9v", "value": "YmFy", "lease": "7", "prev_kv": true, "ignoreValue": null}"#),
        ("KV/Range", r#"{"key": "AA==", "range_end": "AA==", "limit": 1e2, "sort_order": "DESCEND", "x": [{}]}"#),
        ("KV/Txn", r#"{"compare": [{"target": "MOD", "mod_revision": 0}], "success": [{"request_txn": {}}]}"#),
        ("Watch/Watch", r#"{"create_request": {"key": "YQ==", "filters": ["NOPUT", 1]}} {"progress_request": {}}"#),
        ("Auth/Authenticate", r#"{"name": "r\u00f6\"}", "password": "\ud83d\ude00"}"#),
    ];
    let seed = |(name, text): (&str, &str)| {
        let index = METHODS.iter().position(|(method, _)| method.path().ends_with(name)).unwrap();
        [&[u8::try_from(index).unwrap(), 5], text.as_bytes()].concat()
    };
    requests.map(seed).to_vec()
}
