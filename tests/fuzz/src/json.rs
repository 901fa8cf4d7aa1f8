//! etcd's JSON. An input is the number of a method, the size of pieces, and the body of a request.

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use roost_core::pb::FILE_DESCRIPTOR_SET;
use roost_core::rpc::fields::FRAME_HEADER;
use roost_core::rpc::json::{JsonMethod, JsonObjects};

/// Each method of etcd, with its request.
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

/// An accepted request becomes a valid message, and the objects of a stream do not depend on how its bytes arrive.
pub fn check(input: &[u8]) -> bool {
    let [method, size, text @ ..] = input else { return false };
    assert_eq!(objects(text, usize::from(*size)), objects(text, text.len()));
    let (method, request) = &METHODS[usize::from(*method) % METHODS.len()];
    let Ok(framed) = method.request(text) else { return false };
    DynamicMessage::decode(request.clone(), framed.slice(FRAME_HEADER..)).unwrap();
    true
}

fn objects(text: &[u8], size: usize) -> Vec<Result<Bytes, String>> {
    let mut splitter = JsonObjects::default();
    let mut found = Vec::new();
    for piece in text.chunks(size.max(1)) {
        splitter.push(piece);
        while let Some(next) = splitter.take_next().transpose() {
            found.push(next);
            if found.last().is_some_and(Result::is_err) {
                return found;
            }
        }
    }
    found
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
        let number = METHODS.iter().position(|(method, _)| method.path().ends_with(name)).unwrap();
        [&[u8::try_from(number).unwrap(), 5], text.as_bytes()].concat()
    };
    requests.map(seed).to_vec()
}
