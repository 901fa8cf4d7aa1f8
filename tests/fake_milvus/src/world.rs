//! The state that all simulated nodes share: the WALs, the object store, field values and the coordinator client.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use roost_state_machine::pb::common::{ImmutableMessage, MsgBase, MsgType};
use roost_state_machine::pb::rootcoord::AllocIdRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::streaming::BroadcastAckRequest;
use roost_state_machine::pb::streaming::streaming_coord_broadcast_service_client::StreamingCoordBroadcastServiceClient;
use tokio::sync::watch;
use tonic::Status;

use super::coordinator::CoordinatorClient;
use super::etcd::EtcdSessionClient;
use super::fields::FieldStore;
use super::node::Node;
use super::store::SimStore;
use super::wal::Wals;

/// The minimum number of ids allocated from the coordinator at a time.
const ID_BATCH_SIZE: u32 = 1000;

pub struct World {
    pub wals: Arc<Wals>,
    pub store: SimStore,
    pub fields: FieldStore,
    pub coordinator: CoordinatorClient,
    pub sync_period: Option<Duration>,
    /// Signals that a pchannel was assigned, that a node may have resumed, or that there are new time ticks.
    pub owners: watch::Sender<()>,
    /// For each pchannel, the latest term that proxies have seen published for writing.
    pub writable_terms: Mutex<BTreeMap<String, i64>>,
    nodes: OnceLock<Vec<Arc<Node>>>,
    /// Set if the nodes keep their recovery checkpoints in the etcd API, so that their WALs can change.
    etcd: OnceLock<Arc<EtcdSessionClient>>,
    /// The half-open range of allocated ids that are still unused.
    ids: tokio::sync::Mutex<(i64, i64)>,
}

impl World {
    /// `endpoints` are the internal addresses of the Roost nodes. Must be called within a Tokio runtime.
    pub fn new(
        wals: Arc<Wals>,
        store: SimStore,
        endpoints: Vec<String>,
        secret: Option<&str>,
        sync_period: Option<Duration>,
    ) -> Arc<Self> {
        let coordinator = CoordinatorClient::new(endpoints, secret);
        let nodes = OnceLock::new();
        let ids = tokio::sync::Mutex::new((0, 0));
        let fields = FieldStore::default();
        let owners = watch::Sender::new(());
        let writable_terms = Mutex::default();
        let etcd = OnceLock::new();
        Arc::new(World { wals, store, fields, coordinator, sync_period, owners, writable_terms, nodes, etcd, ids })
    }

    /// Lets the nodes find each other. Call it once.
    pub fn set_nodes(&self, nodes: Vec<Arc<Node>>) {
        // A second call is ignored.
        let _ = self.nodes.set(nodes);
    }

    /// Call it once.
    pub fn keep_recovery_keys(&self, etcd: Arc<EtcdSessionClient>) {
        let _ = self.etcd.set(etcd);
    }

    pub fn etcd(&self) -> Option<&EtcdSessionClient> {
        self.etcd.get().map(Arc::as_ref)
    }

    pub fn nodes(&self) -> &[Arc<Node>] {
        self.nodes.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the running node that is registered under this id.
    pub fn node(&self, server_id: i64) -> Option<&Arc<Node>> {
        self.nodes().iter().find(|node| node.server_id() == Some(server_id) && node.is_running())
    }

    /// Acknowledges a broadcast that a node has read. As in Milvus, the node retries after any error.
    pub async fn acknowledge(&self, message: &ImmutableMessage) {
        let acknowledge = |link| async move {
            let request = BroadcastAckRequest { message: Some(message.clone()), ..BroadcastAckRequest::default() };
            StreamingCoordBroadcastServiceClient::new(link).ack(request).await
        };
        self.coordinator.insist(acknowledge).await;
    }

    pub async fn alloc_id(&self) -> Result<i64, Status> {
        Ok(self.alloc_ids(1).await?.start)
    }

    /// Allocates consecutive ids from the coordinator.
    pub async fn alloc_ids(&self, count: u32) -> Result<Range<i64>, Status> {
        let mut ids = self.ids.lock().await;
        if ids.1 - ids.0 < i64::from(count) {
            let allocate = |link| async move {
                let base = Some(MsgBase { msg_type: MsgType::RequestId.into(), ..MsgBase::default() });
                let request = AllocIdRequest { base, count: count.max(ID_BATCH_SIZE) };
                let reply = RootCoordClient::new(link).alloc_id(request).await?.into_inner();
                if reply.count < count { Err(Status::unavailable("no ids")) } else { Ok(reply) }
            };
            let reply = self.coordinator.insist(allocate).await;
            *ids = (reply.id, reply.id + i64::from(reply.count));
        }
        ids.0 += i64::from(count);
        Ok(ids.0 - i64::from(count)..ids.0)
    }
}
