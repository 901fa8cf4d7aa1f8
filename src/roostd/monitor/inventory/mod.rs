//! Per-collection storage statistics for `roostctl storage list` and for metrics. The leader keeps them in memory, and
//! reloads only the collections that state machine events mark as dirty.
//!
//! - `dirty` records what must be reloaded; `tracker` computes the statistics.
//! - `summary` aggregates them for metrics; `list` pages through them for operators.

mod dirty;
mod list;
mod summary;
#[cfg(test)]
mod tests;
mod tracker;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dirty::DirtySet;
use parking_lot::Mutex;
use roost_cluster::call::Call;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::raft_node::{ChangeFeed, RaftNodeError};
use roost_cluster::rpc::component::{Component, limited};
use roost_state_machine::pb::inventory::inventory_server::{self, InventoryServer};
use roost_state_machine::pb::inventory::{ListStorageRequest, ListStorageResponse};
use roost_state_machine::state::View;
pub use summary::{InventorySummary, StoredSegments};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tracker::InventoryTracker;

/// The time that one round may spend on counting segments.
const SCAN_BUDGET: Duration = Duration::from_millis(30);
/// The delay between rounds is this multiple of the last round's duration, clamped to the bounds below.
const DELAY_FACTOR: u32 = 30;
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// A shorter delay during a term's first scan, because some metrics are missing until it completes.
const INITIAL_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of `ListStorage` calls queued for the leader task.
const QUERIES_MAX: usize = 64;

type Query = (ListStorageRequest, oneshot::Sender<Result<ListStorageResponse, CallError>>);

/// The inventory's leader task and gRPC service. Cheap to clone.
#[derive(Clone)]
pub struct InventoryService {
    metastore: Metastore,
    /// Sends queries to the leader task of the latest term.
    queries: Arc<Mutex<Option<mpsc::Sender<Query>>>>,
    summary: Arc<Mutex<Option<Arc<InventorySummary>>>>,
}

impl InventoryService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.inventory.v1.Inventory",
        api: ApiKind::Internal,
        methods: &[MethodSpec::leader("ListStorage").unaudited().viewer()],
    };

    pub fn new(metastore: Metastore) -> Self {
        InventoryService { metastore, queries: Arc::default(), summary: Arc::default() }
    }

    /// Returns `None` unless this node is the leader and has read the catalog.
    pub fn summary(&self) -> Option<Arc<InventorySummary>> {
        self.summary.lock().clone()
    }

    async fn list(&self, call: &Call, request: ListStorageRequest) -> Result<ListStorageResponse, CallError> {
        self.metastore.read_barrier(call).await?;
        let (sender, response) = oneshot::channel();
        let queries = self.queries.lock().clone().ok_or(RaftNodeError::NotLeader)?;
        queries.send((request, sender)).await.map_err(|_| RaftNodeError::NotLeader)?;
        response.await.map_err(|_| RaftNodeError::NotLeader)?
    }

    async fn run_loop(&self, leader: &Leader) -> io::Result<()> {
        let (sender, mut queries) = mpsc::channel(QUERIES_MAX);
        *self.queries.lock() = Some(sender);
        let mut changes = leader.changes();
        let mut dirty = DirtySet::everything();
        let mut tracker = InventoryTracker::default();
        let mut round_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(round_at) => {
                    let started = Instant::now();
                    let now_ms = leader.now_ms();
                    drain(&mut changes, &mut dirty);
                    tracker = self.run_round(leader, tracker, std::mem::take(&mut dirty), now_ms).await?;
                    let delay = (started.elapsed() * DELAY_FACTOR).clamp(DELAY_MIN, DELAY_MAX);
                    round_at = Instant::now() + if tracker.is_complete() { delay } else { INITIAL_DELAY };
                }
                Some(query) = queries.recv() => {
                    drain(&mut changes, &mut dirty);
                    tracker = self.serve(leader, tracker, dirty.take_names(), query).await?;
                }
                change = changes.next() => dirty.record(&change),
            }
        }
    }

    async fn run_round(
        &self,
        leader: &Leader,
        mut tracker: InventoryTracker,
        dirty: DirtySet,
        now_ms: u64,
    ) -> io::Result<InventoryTracker> {
        let scan = move |view: &View<'_>| {
            tracker.run_round(view, dirty, now_ms, SCAN_BUDGET)?;
            let summary = tracker.take_changed().then(|| InventorySummary::new(&tracker));
            Ok((tracker, summary))
        };
        let (tracker, summary) = leader.read(scan).await?;
        if let Some(summary) = summary {
            *self.summary.lock() = Some(Arc::new(summary));
        }
        Ok(tracker)
    }

    async fn serve(
        &self,
        leader: &Leader,
        mut tracker: InventoryTracker,
        names: DirtySet,
        query: Query,
    ) -> io::Result<InventoryTracker> {
        let config = self.metastore.config();
        let now_ms = leader.now_ms();
        let (request, sender) = query;
        let serve = move |view: &View<'_>| {
            tracker.update(view, names, now_ms)?;
            _ = sender.send(list::page(view, &tracker, &config.object_storage, &request));
            Ok(tracker)
        };
        leader.read(serve).await
    }
}

/// Records the pending changes. After a read barrier, they include every acknowledged write.
fn drain(changes: &mut ChangeFeed, dirty: &mut DirtySet) {
    for _ in 0..changes.backlog() {
        let Some(change) = changes.try_next() else { break };
        dirty.record(&change);
    }
}

#[tonic::async_trait]
impl LeaderTask for InventoryService {
    fn name(&self) -> &'static str {
        "inventory"
    }

    async fn run(&self, leader: &Leader) {
        // Clears the summary when the term ends.
        scopeguard::defer! { *self.summary.lock() = None; }
        if let Err(error) = self.run_loop(leader).await {
            tracing::warn!(%error, "could not count the collections");
        }
    }
}

#[tonic::async_trait]
impl inventory_server::Inventory for InventoryService {
    async fn list_storage(
        &self,
        request: Request<ListStorageRequest>,
    ) -> Result<Response<ListStorageResponse>, Status> {
        to_grpc(self.list(&Call::from_request(&request)?, request.into_inner()).await)
    }
}

impl Component for InventoryService {
    fn methods(&self) -> &'static [MethodTable] {
        &[InventoryService::METHODS]
    }

    fn add_routes(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(InventoryServer<_>, self.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![Arc::new(self.clone())]
    }
}
