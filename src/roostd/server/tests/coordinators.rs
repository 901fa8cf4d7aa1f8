//! Every call that Milvus' processes may make to DataCoord and QueryCoord. Most are served, some only need a success,
//! and the others are rejected with a reason. No call is unknown.

use std::collections::BTreeSet;

use ::http::uri::PathAndQuery;
use prost_types::FileDescriptorSet;

use super::fuzz::RawCodec;
use super::*;

/// Milvus' code for a call that a service does not support.
const UNIMPLEMENTED: i32 = 10;

/// The rejected calls, and a phrase from each reason.
const REJECTED: [(&str, &str); 8] = [
    ("DataCoord/AddFileResource", "not served"),
    ("DataCoord/AssignSegmentID", "create segments themselves"),
    ("DataCoord/CreateSnapshot", "needs Milvus 3.0"),
    ("DataCoord/GetInsertBinlogPaths", "not served"),
    ("DataCoord/ListFileResources", "not served"),
    ("DataCoord/RemoveFileResource", "not served"),
    ("QueryCoord/ActivateChecker", "SuspendBalance"),
    ("QueryCoord/DeactivateChecker", "SuspendBalance"),
];

/// Reports of older nodes, whose information now comes from elsewhere.
const NO_OPS: [&str; 4] = [
    "DataCoord/BroadcastAlteredCollection",
    "DataCoord/HandleCommitVchannel",
    "DataCoord/ReportDataNodeTtMsgs",
    "DataCoord/UpdateSegmentStatistics",
];

#[tokio::test(flavor = "multi_thread")]
async fn each_call_is_served_or_refused_with_a_reason() {
    let nodes = cluster().await;
    let channel = dial(&nodes[1].internal).await;
    let set = FileDescriptorSet::decode(roost_state_machine::pb::FILE_DESCRIPTOR_SET).unwrap();
    let known = MethodRegistry::for_tests().unwrap();
    let mut refused = Vec::new();
    let mut plain = BTreeSet::new();
    let mut count = 0;
    for (package, service) in [("milvus.proto.data", "DataCoord"), ("milvus.proto.query", "QueryCoord")] {
        let files = set.file.iter().filter(|file| file.package() == package);
        let methods = files.flat_map(|file| &file.service).filter(|found| found.name() == service);
        for method in methods.flat_map(|found| &found.method) {
            let name = format!("{service}/{}", method.name());
            let mut grpc = tonic::client::Grpc::new(channel.clone());
            grpc.ready().await.unwrap();
            let path = format!("/{package}.{name}");
            let answer = grpc.unary(Request::new(Vec::new()), PathAndQuery::try_from(&path).unwrap(), RawCodec).await;
            let answer = answer.unwrap_or_else(|status| panic!("{name}: {status}")).into_inner();
            count += 1;
            // The body of a call has a compression flag and a length before the message.
            let length = u32::try_from(answer.len()).unwrap().to_be_bytes();
            let body = [&[0], length.as_slice(), answer.as_slice()].concat();
            let status = known.get(&path).unwrap().status_in(&body).unwrap_or_default();
            let status = common::Status::decode(status).unwrap();
            if status.code == UNIMPLEMENTED {
                refused.push((name, status.reason));
            } else if NO_OPS.contains(&name.as_str()) {
                assert_eq!(status.code, 0, "{name}: {}", status.reason);
                plain.insert(name);
            }
        }
    }
    assert!(count >= 89, "{count} calls");
    assert_eq!(plain.len(), NO_OPS.len());
    refused.sort();
    let names: Vec<&str> = refused.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, REJECTED.map(|(name, _)| name));
    for ((name, reason), (_, word)) in refused.iter().zip(REJECTED) {
        assert!(reason.contains(word), "{name}: {reason}");
    }
}
