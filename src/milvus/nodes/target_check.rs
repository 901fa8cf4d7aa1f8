//! Rejects calls that are addressed to another coordinator. Milvus' processes send the cluster name and the
//! coordinator's server id with each call. A mismatch means a stale address or a wrong configuration. The caller
//! receives an error that it knows from Milvus, and then rediscovers the coordinator. A caller that has
//! only a trusted address must send the id, which other programs at that address do not know. Milvus' streaming client
//! sends none, so its services cannot ask for it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, Request};
use parking_lot::Mutex;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::{AuthProof, Dispatch, HttpService, Middleware};
use roost_state_machine::pb::streaming::StreamingCode;
use roost_state_machine::state::cluster::worker::{SessionValue, session_prefix};
use roost_state_machine::state::keyspace;
use tonic::body::Body;
use tonic::{Code, Status};

use super::StrayCallers;
use super::streaming_error::streaming_status;

const CLUSTER_HEADER: &str = "cluster";
const SERVER_ID_HEADER: &str = "serverid";
/// Path prefix of the streaming services, which use their own error format.
const STREAMING_PREFIX: &str = "/milvus.proto.streaming.";
/// Milvus recognises the error by its first words, and then reads the id again. The text names no id: health probes
/// need no credential, and a proxy passes errors on to its users.
const WRONG_ID: &str = "node not match[the call lacks the coordinator's server id]";
/// How long a replaced id may still be accepted.
const ID_CACHE_TTL: Duration = Duration::from_secs(1);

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
    /// The id last found under the key, and when.
    id: Mutex<Option<(i64, Instant)>>,
    strays: Arc<StrayCallers>,
}

/// What a call's server id is checked for.
#[derive(Clone, Copy)]
enum IdCheck {
    Skip,
    IfSent,
    Require,
}

impl TargetCheckLayer {
    /// `cluster` is the name that Milvus' processes use for the cluster, and `root` is Milvus' etcd.rootPath.
    pub fn new(raft: Arc<dyn RaftNode>, cluster: String, root: &str, strays: Arc<StrayCallers>) -> Self {
        let key = format!("{}mixcoord", session_prefix(root)).into_bytes();
        TargetCheckLayer { identity: Arc::new(Identity { cluster, raft, key, id: Mutex::default(), strays }) }
    }
}

impl Identity {
    /// Returns an error message if the call is addressed to another coordinator.
    fn find_mismatch(&self, headers: &HeaderMap, check: IdCheck) -> Option<String> {
        let header = |key: &str| headers.get(key).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty());
        if let Some(cluster) = header(CLUSTER_HEADER).filter(|cluster| *cluster != self.cluster) {
            self.strays.clusters.record(cluster);
            let actual = &self.cluster;
            let advice = "Roost's milvus.cluster_name must be the same as msgChannel.chanNamePrefix.cluster";
            return Some(format!("{advice}: cross cluster routing[expectCluster={cluster}][actualCluster={actual}]"));
        }
        let sent: Option<i64> = header(SERVER_ID_HEADER).and_then(|id| id.parse().ok());
        let is_accepted = match check {
            IdCheck::Skip => true,
            IdCheck::IfSent => sent.is_none_or(|sent| self.current_id(sent).is_none_or(|id| id == sent)),
            IdCheck::Require => sent.is_some_and(|sent| self.current_id(sent) == Some(sent)),
        };
        (!is_accepted).then(|| WRONG_ID.to_owned())
    }

    /// Reads the key only if the cached id is old, or is not the `expected` one.
    fn current_id(&self, expected: i64) -> Option<i64> {
        if self.id.lock().is_some_and(|(id, read_at)| id == expected && read_at.elapsed() < ID_CACHE_TTL) {
            return Some(expected);
        }
        // Read errors can be ignored here, because they stop the node.
        let id = self.published_id().ok()??;
        *self.id.lock() = Some((id, Instant::now()));
        Some(id)
    }

    fn published_id(&self) -> io::Result<Option<i64>> {
        let row = keyspace::get(self.raft.view()?.as_ref(), &self.key)?;
        let session = row.and_then(|row| serde_json::from_slice::<SessionValue>(&row.value).ok());
        Ok(session.map(|session| session.server_id).filter(|id| *id > 0))
    }
}

impl Middleware for TargetCheckLayer {
    fn handle(&self, _inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let is_streaming = request.uri().path().starts_with(STREAMING_PREFIX);
        let check = match request.extensions().get() {
            Some(AuthProof::Address) if is_streaming => IdCheck::Skip,
            Some(AuthProof::Address) => IdCheck::Require,
            _ => IdCheck::IfSent,
        };
        let Some(reason) = self.identity.find_mismatch(request.headers(), check) else {
            // Only Milvus' processes name the cluster.
            if request.headers().contains_key(CLUSTER_HEADER) {
                self.identity.strays.metadata.record(request.headers());
            }
            return Dispatch::Pass(request);
        };
        let status = if is_streaming {
            streaming_status(StreamingCode::IgnoredOperation, reason)
        } else {
            Status::new(Code::Unknown, reason)
        };
        Dispatch::Respond(Box::pin(std::future::ready(status.into_http())))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use roost_cluster::leader::clock::{GuardedClock, SystemClock};
    use roost_cluster::proposer::Proposer;
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::etcd::api::PutRequest;
    use roost_state_machine::state::Command;
    use roost_state_machine::state::keyspace::KeyspaceCommand;
    use roost_state_machine::state::keyspace::PutKey;

    use super::*;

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
            layer.identity.find_mismatch(&headers.collect(), IdCheck::IfSent)
        };
        assert_eq!(mismatch(&[]), None);
        assert_eq!(mismatch(&[("cluster", "by-dev"), ("serverid", "7")]), None, "no id is published");
        let other = mismatch(&[("cluster", "sales")]).unwrap();
        assert!(other.ends_with(": cross cluster routing[expectCluster=sales][actualCluster=by-dev]"), "{other}");
        assert!(other.contains("milvus.cluster_name"));
        let value = br#"{"ServerID":7,"ServerName":"mixcoord","Address":"a:1"}"#.to_vec();
        let put = PutRequest { key: b"by-dev/meta/session/mixcoord".to_vec(), value, ..PutRequest::default() };
        let command = Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() }));
        proposer.propose_internal(1, command).await.unwrap();
        assert_eq!(mismatch(&[("cluster", "by-dev"), ("serverid", "7")]), None);
        let stale = mismatch(&[("serverid", "10")]).unwrap();
        assert!(stale.starts_with("node not match") && !stale.chars().any(char::is_numeric), "{stale}");
    }
}
