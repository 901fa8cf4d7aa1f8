//! What the cluster holds, by collection: for `roostctl storage list` and for metrics. The leader keeps it in memory,
//! and reads again only what the events of the log name.
//!
//! - `stale`: what must be read again; `ledger`: the figures, and how they are read;
//! - `summary`: their sums for metrics; `list`: one page for operators; this file: the leader's task and the service.

mod ledger;
mod list;
mod stale;
mod summary;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::{CallError, grpc};
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::cluster::metastore::Metastore;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::replica::{self, ChangeFeed};
use roost_core::pb::inventory::inventory_server::{self, InventoryServer};
use roost_core::pb::inventory::{ListStorageRequest, ListStorageResponse};
use roost_core::rpc::component::{Component, limited};
use roost_core::state::View;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use ledger::Ledger;
use stale::Stale;
pub use summary::{Stored, Summary};

/// The time that one round may spend on counting segments.
const SLICE: Duration = Duration::from_millis(30);
/// A round is followed by a rest of this many times its duration, within these bounds.
const REST_FACTOR: u32 = 30;
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(10);
/// The rest during a term's first count, for which some metrics wait.
const FIRST_REST: Duration = Duration::from_millis(100);
/// Maximum number of calls that wait for the task.
const QUESTIONS_MAX: usize = 64;

type Question = (ListStorageRequest, oneshot::Sender<Result<ListStorageResponse, CallError>>);

/// The leader's task and its service. Cheap to clone.
#[derive(Clone)]
pub struct Inventory {
    metastore: Metastore,
    /// The way to the task of the latest term.
    questions: Arc<Mutex<Option<mpsc::Sender<Question>>>>,
    summary: Arc<Mutex<Option<Arc<Summary>>>>,
}

/// Takes the summary back when the term ends.
struct Leading<'i>(&'i Inventory);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        *self.0.summary.lock() = None;
    }
}

impl Inventory {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.inventory.v1.Inventory",
        api: Api::Internal,
        rows: &[Row::leader("ListStorage").unaudited().viewer()],
    };

    pub fn new(metastore: Metastore) -> Self {
        Inventory { metastore, questions: Arc::default(), summary: Arc::default() }
    }

    /// Returns `None` unless this node leads and has read the catalogue.
    pub fn summary(&self) -> Option<Arc<Summary>> {
        self.summary.lock().clone()
    }

    async fn list(&self, call: &Call, request: ListStorageRequest) -> Result<ListStorageResponse, CallError> {
        self.metastore.barrier(call).await?;
        let (sender, answer) = oneshot::channel();
        let questions = self.questions.lock().clone().ok_or(replica::Error::NotLeader)?;
        questions.send((request, sender)).await.map_err(|_| replica::Error::NotLeader)?;
        answer.await.map_err(|_| replica::Error::NotLeader)?
    }

    async fn follow(&self, leader: &Leader) -> io::Result<()> {
        let (asking, mut questions) = mpsc::channel(QUESTIONS_MAX);
        *self.questions.lock() = Some(asking);
        let (mut changes, mut stale) = (leader.changes(), Stale::everything());
        let (mut ledger, mut round_at) = (Ledger::default(), Instant::now());
        loop {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(round_at) => {
                    let (began, now_ms) = (Instant::now(), leader.now_ms());
                    drain(&mut changes, &mut stale);
                    ledger = self.round(leader, ledger, std::mem::take(&mut stale), now_ms).await?;
                    let rest = (began.elapsed() * REST_FACTOR).clamp(REST_MIN, REST_MAX);
                    round_at = Instant::now() + if ledger.is_complete() { rest } else { FIRST_REST };
                }
                Some(question) = questions.recv() => {
                    drain(&mut changes, &mut stale);
                    ledger = self.answer(leader, ledger, stale.take_names(), question).await?;
                }
                change = changes.next() => stale.record(&change),
            }
        }
    }

    async fn round(&self, leader: &Leader, mut ledger: Ledger, stale: Stale, now_ms: u64) -> io::Result<Ledger> {
        let round = move |view: &View<'_>| {
            ledger.round(view, stale, now_ms, SLICE)?;
            let summary = ledger.take_change().then(|| Summary::of(&ledger));
            Ok((ledger, summary))
        };
        let (ledger, summary) = leader.read(round).await?;
        if let Some(summary) = summary {
            *self.summary.lock() = Some(Arc::new(summary));
        }
        Ok(ledger)
    }

    async fn answer(&self, leader: &Leader, mut ledger: Ledger, names: Stale, asked: Question) -> io::Result<Ledger> {
        let (config, now_ms, (request, sender)) = (self.metastore.config(), leader.now_ms(), asked);
        let answer = move |view: &View<'_>| {
            ledger.update(view, names, now_ms)?;
            _ = sender.send(list::page(view, &ledger, &config.object_storage, &request));
            Ok(ledger)
        };
        leader.read(answer).await
    }
}

/// Records the changes that have arrived. After a read barrier, these are all that were acknowledged.
fn drain(changes: &mut ChangeFeed, stale: &mut Stale) {
    for _ in 0..changes.backlog() {
        let Some(change) = changes.try_next() else { break };
        stale.record(&change);
    }
}

#[tonic::async_trait]
impl LeaderTask for Inventory {
    fn name(&self) -> &'static str {
        "inventory"
    }

    async fn run(&self, leader: &Leader) {
        let _leading = Leading(self);
        if let Err(error) = self.follow(leader).await {
            tracing::warn!(%error, "could not count the collections");
        }
    }
}

#[tonic::async_trait]
impl inventory_server::Inventory for Inventory {
    async fn list_storage(
        &self,
        request: Request<ListStorageRequest>,
    ) -> Result<Response<ListStorageResponse>, Status> {
        grpc(self.list(&Call::of(&request)?, request.into_inner()).await)
    }
}

impl Component for Inventory {
    fn methods(&self) -> &'static [MethodTable] {
        &[Inventory::METHODS]
    }

    fn add_to(&self, routes: Routes) -> Routes {
        routes.add_service(limited!(InventoryServer<_>, self.clone()))
    }

    fn leader_tasks(&self) -> Vec<Arc<dyn LeaderTask>> {
        vec![Arc::new(self.clone())]
    }
}
