//! What all simulated nodes have in common: their logs, their object store, the fields of rows, and the coordinator.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use tonic::Status;

use super::acks::Acks;
use super::coordinator::{Coordinator, ask};
use super::fields::Fields;
use super::node::Node;
use super::store::Store;
use super::wal::Wals;
use roost_core::pb::common::{MsgBase, MsgType};
use roost_core::pb::rootcoord::AllocIdRequest;
use roost_core::pb::rootcoord::root_coord_client::RootCoordClient;

/// Ids that are taken from the coordinator at once.
const IDS: u32 = 1000;

/// The state that the nodes of one process share.
pub struct World {
    pub wals: Arc<Wals>,
    pub store: Store,
    pub fields: Fields,
    pub coordinator: Coordinator,
    pub acks: Acks,
    nodes: OnceLock<Vec<Arc<Node>>>,
    /// Unused ids: the next one, and the first that is not ours.
    ids: tokio::sync::Mutex<(i64, i64)>,
}

impl World {
    /// `endpoints` are internal listeners of the coordinator's nodes. Must be called within a runtime.
    pub fn new(wals: Arc<Wals>, store: Store, endpoints: Vec<String>, secret: Option<&str>) -> Arc<Self> {
        let acks = Acks::new(endpoints.clone(), secret);
        let coordinator = Coordinator::new(endpoints, secret);
        let (nodes, ids) = (OnceLock::new(), tokio::sync::Mutex::new((0, 0)));
        Arc::new(World { wals, store, fields: Fields::default(), coordinator, acks, nodes, ids })
    }

    /// Tells the nodes of each other, once.
    pub fn populate(&self, nodes: Vec<Arc<Node>>) {
        // A second call would be a mistake of this process only.
        let _ = self.nodes.set(nodes);
    }

    pub fn nodes(&self) -> &[Arc<Node>] {
        self.nodes.get().map_or(&[], Vec::as_slice)
    }

    /// The node that is registered under this id and answers.
    pub fn node(&self, server_id: i64) -> Option<&Arc<Node>> {
        self.nodes().iter().find(|node| node.server_id() == Some(server_id) && node.is_running())
    }

    /// A new id of the coordinator's.
    pub async fn id(&self) -> Result<i64, Status> {
        Ok(self.ids(1).await?.start)
    }

    /// Returns consecutive new ids.
    pub async fn ids(&self, count: u32) -> Result<Range<i64>, Status> {
        let mut ids = self.ids.lock().await;
        if ids.1 - ids.0 < i64::from(count) {
            let base = Some(MsgBase { msg_type: MsgType::RequestId.into(), ..MsgBase::default() });
            let request = AllocIdRequest { base, count: count.max(IDS) };
            let taken = ask!(self.coordinator, RootCoordClient, alloc_id, request).await?;
            if taken.count < count {
                return Err(Status::unavailable("no ids"));
            }
            *ids = (taken.id, taken.id + i64::from(taken.count));
        }
        ids.0 += i64::from(count);
        Ok(ids.0 - i64::from(count)..ids.0)
    }
}
