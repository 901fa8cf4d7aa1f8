//! Rejects calls that are meant for another coordinator. Milvus' processes name the cluster and the coordinator's
//! server id in each call. A process that names another one has an old address or a wrong configuration. It receives
//! the error that Milvus would return, and then looks up the coordinator again. Calls that name no coordinator are
//! served.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use http::{HeaderMap, Request};
use tonic::body::Body;
use tonic::{Code, Status};

use super::StrayCallers;
use super::streaming_error::refusal;
use crate::cluster::replica::Replica;
use crate::pb::streaming::StreamingCode;
use crate::rpc::{Handling, HttpService, Middleware};
use crate::state::keyspace;
use crate::state::worker::{SessionValue, folder};

const CLUSTER: &str = "cluster";
const SERVER_ID: &str = "serverid";
/// Path prefix of the streaming services, whose errors have a form of their own.
const STREAMING: &str = "/milvus.proto.streaming.";

/// The layer of the internal listener that checks which coordinator a call is meant for.
#[derive(Clone)]
pub struct AddresseeLayer {
    own: Arc<Identity>,
}

struct Identity {
    cluster: String,
    replica: Arc<dyn Replica>,
    /// The key under which the coordinator's server id is published.
    key: Vec<u8>,
    /// The id last read from the key, or 0 if there was none.
    id: AtomicI64,
    strays: Arc<StrayCallers>,
}

impl AddresseeLayer {
    /// `cluster` is the name that Milvus' processes use for the cluster, and `root` is Milvus' etcd.rootPath.
    pub fn new(replica: Arc<dyn Replica>, cluster: String, root: &str, strays: Arc<StrayCallers>) -> Self {
        let key = format!("{}mixcoord", folder(root)).into_bytes();
        AddresseeLayer { own: Arc::new(Identity { cluster, replica, key, id: AtomicI64::new(0), strays }) }
    }
}

impl Identity {
    /// Returns why the call is meant for another coordinator, or `None` if it is not.
    fn objection(&self, headers: &HeaderMap) -> Option<String> {
        let named = |key: &str| headers.get(key).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty());
        if let Some(cluster) = named(CLUSTER).filter(|cluster| *cluster != self.cluster) {
            self.strays.clusters.note(cluster);
            let own = &self.cluster;
            let advice = "Roost's milvus.cluster_name must be the same as msgChannel.chanNamePrefix.cluster";
            return Some(format!("{advice}: cross cluster routing[expectCluster={cluster}][actualCluster={own}]"));
        }
        let meant: i64 = named(SERVER_ID)?.parse().ok()?;
        if meant == self.id.load(Ordering::Relaxed) {
            return None;
        }
        // The id may have changed since. If the tables cannot be read, the node stops.
        let own = self.published().ok()??;
        self.id.store(own, Ordering::Relaxed);
        (meant != own).then(|| format!("node not match[expectedNodeID={meant}][actualNodeID={own}]"))
    }

    fn published(&self) -> io::Result<Option<i64>> {
        let row = keyspace::get(self.replica.view()?.as_ref(), &self.key)?;
        let session = row.and_then(|row| serde_json::from_slice::<SessionValue>(&row.value).ok());
        Ok(session.map(|session| session.server_id).filter(|id| *id > 0))
    }
}

impl Middleware for AddresseeLayer {
    fn handle(&self, _inner: &impl HttpService, request: Request<Body>) -> Handling {
        let Some(why) = self.own.objection(request.headers()) else { return Handling::Pass(request) };
        let status = match request.uri().path().starts_with(STREAMING) {
            true => refusal(StreamingCode::IgnoredOperation, why),
            false => Status::new(Code::Unknown, why),
        };
        Handling::Answer(Box::pin(std::future::ready(status.into_http())))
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
    use crate::testing::SoloReplica;

    #[tokio::test]
    async fn calls_for_another_coordinator_fail_with_milvus_errors() {
        let replica = SoloReplica::new();
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.settled_for(1);
        replica.lead(1);
        let proposer = Proposer::new(replica.clone(), clock);
        let layer = AddresseeLayer::new(replica, "by-dev".to_owned(), "by-dev", Arc::default());
        let said = |pairs: &[(&'static str, &str)]| {
            let headers = pairs.iter().map(|(key, value)| (http::HeaderName::from_static(key), value.parse().unwrap()));
            layer.own.objection(&headers.collect())
        };
        assert_eq!(said(&[]), None);
        assert_eq!(said(&[("cluster", "by-dev"), ("serverid", "7")]), None, "no id is published");
        let other = said(&[("cluster", "sales")]).unwrap();
        assert!(other.ends_with(": cross cluster routing[expectCluster=sales][actualCluster=by-dev]"), "{other}");
        assert!(other.contains("milvus.cluster_name"));
        let value = br#"{"ServerID":7,"ServerName":"mixcoord","Address":"a:1"}"#.to_vec();
        let put = PutRequest { key: b"by-dev/meta/session/mixcoord".to_vec(), value, ..PutRequest::default() };
        let command = Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()));
        proposer.propose_internal(1, command).await.unwrap();
        assert_eq!(said(&[("cluster", "by-dev"), ("serverid", "7")]), None);
        assert_eq!(said(&[("serverid", "10")]).unwrap(), "node not match[expectedNodeID=10][actualNodeID=7]");
    }
}
