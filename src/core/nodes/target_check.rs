//! Rejects calls that are addressed to another coordinator. Milvus' processes send the cluster name and the
//! coordinator's server id with each call. A mismatch means a stale address or a wrong configuration. The caller
//! receives the error that Milvus would return, and then rediscovers the coordinator. Calls without these headers are
//! served.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use http::{HeaderMap, Request};
use tonic::body::Body;
use tonic::{Code, Status};

use super::StrayCallers;
use super::streaming_error::streaming_status;
use crate::cluster::raft_node::RaftNode;
use crate::pb::streaming::StreamingCode;
use crate::rpc::{Dispatch, HttpService, Middleware};
use crate::state::keyspace;
use crate::state::worker::{SessionValue, session_prefix};

const CLUSTER_HEADER: &str = "cluster";
const SERVER_ID_HEADER: &str = "serverid";
/// Path prefix of the streaming services, which use their own error format.
const STREAMING_PREFIX: &str = "/milvus.proto.streaming.";

/// The layer of the internal listener that checks which coordinator a call is meant for.
#[derive(Clone)]
pub struct TargetCheckLayer {
    identity: Arc<Identity>,
}

struct Identity {
    cluster: String,
    raft: Arc<dyn RaftNode>,
    /// The key under which the coordinator's server id is published.
    key: Vec<u8>,
    /// The id last read from the key, or 0 if there was none.
    id: AtomicI64,
    strays: Arc<StrayCallers>,
}

impl TargetCheckLayer {
    /// `cluster` is the name that Milvus' processes use for the cluster, and `root` is Milvus' etcd.rootPath.
    pub fn new(raft: Arc<dyn RaftNode>, cluster: String, root: &str, strays: Arc<StrayCallers>) -> Self {
        let key = format!("{}mixcoord", session_prefix(root)).into_bytes();
        TargetCheckLayer { identity: Arc::new(Identity { cluster, raft, key, id: AtomicI64::new(0), strays }) }
    }
}

impl Identity {
    /// Returns an error message if the call is addressed to another coordinator.
    fn find_mismatch(&self, headers: &HeaderMap) -> Option<String> {
        let header = |key: &str| headers.get(key).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty());
        if let Some(cluster) = header(CLUSTER_HEADER).filter(|cluster| *cluster != self.cluster) {
            self.strays.clusters.record(cluster);
            let actual = &self.cluster;
            let advice = "Roost's milvus.cluster_name must be the same as msgChannel.chanNamePrefix.cluster";
            return Some(format!("{advice}: cross cluster routing[expectCluster={cluster}][actualCluster={actual}]"));
        }
        let expected: i64 = header(SERVER_ID_HEADER)?.parse().ok()?;
        if expected == self.id.load(Ordering::Relaxed) {
            return None;
        }
        // The cached id may be stale, so reread it. Read errors can be ignored here, because they stop the node.
        let actual = self.published_id().ok()??;
        self.id.store(actual, Ordering::Relaxed);
        (expected != actual).then(|| format!("node not match[expectedNodeID={expected}][actualNodeID={actual}]"))
    }

    fn published_id(&self) -> io::Result<Option<i64>> {
        let row = keyspace::get(self.raft.view()?.as_ref(), &self.key)?;
        let session = row.and_then(|row| serde_json::from_slice::<SessionValue>(&row.value).ok());
        Ok(session.map(|session| session.server_id).filter(|id| *id > 0))
    }
}

impl Middleware for TargetCheckLayer {
    fn handle(&self, _inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let Some(reason) = self.identity.find_mismatch(request.headers()) else {
            // Only Milvus' processes name the cluster.
            if request.headers().contains_key(CLUSTER_HEADER) {
                self.identity.strays.metadata.record(request.headers());
            }
            return Dispatch::Pass(request);
        };
        let status = match request.uri().path().starts_with(STREAMING_PREFIX) {
            true => streaming_status(StreamingCode::IgnoredOperation, reason),
            false => Status::new(Code::Unknown, reason),
        };
        Dispatch::Respond(Box::pin(std::future::ready(status.into_http())))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::cluster::leader::clock::{GuardedClock, SystemClock};
    use crate::cluster::proposer::Proposer;
    use crate::pb::etcd::api::PutRequest;
    use crate::state::Command;
    use crate::state::keyspace::KeyspaceCommand;
    use crate::testing::SoloRaftNode;

    #[tokio::test]
    async fn calls_for_another_coordinator_fail_with_milvus_errors() {
        let raft = SoloRaftNode::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(1);
        raft.lead(1);
        let proposer = Proposer::new(raft.clone(), clock);
        let layer = TargetCheckLayer::new(raft, "by-dev".to_owned(), "by-dev", Arc::default());
        let mismatch = |pairs: &[(&'static str, &str)]| {
            let headers = pairs.iter().map(|(key, value)| (http::HeaderName::from_static(key), value.parse().unwrap()));
            layer.identity.find_mismatch(&headers.collect())
        };
        assert_eq!(mismatch(&[]), None);
        assert_eq!(mismatch(&[("cluster", "by-dev"), ("serverid", "7")]), None, "no id is published");
        let other = mismatch(&[("cluster", "sales")]).unwrap();
        assert!(other.ends_with(": cross cluster routing[expectCluster=sales][actualCluster=by-dev]"), "{other}");
        assert!(other.contains("milvus.cluster_name"));
        let value = br#"{"ServerID":7,"ServerName":"mixcoord","Address":"a:1"}"#.to_vec();
        let put = PutRequest { key: b"by-dev/meta/session/mixcoord".to_vec(), value, ..PutRequest::default() };
        let command = Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()));
        proposer.propose_internal(1, command).await.unwrap();
        assert_eq!(mismatch(&[("cluster", "by-dev"), ("serverid", "7")]), None);
        assert_eq!(mismatch(&[("serverid", "10")]).unwrap(), "node not match[expectedNodeID=10][actualNodeID=7]");
    }
}
