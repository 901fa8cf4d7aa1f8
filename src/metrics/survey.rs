//! What the leader counts at intervals, because a scrape must not wait for it. A large table is read less often than
//! a small one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::nodes::proxy::SessionFolder;
use roost_core::pb::store::{AccessTotals, PChannelState, WorkerRole};
use roost_core::quota::load::NodeLoads;
use roost_core::services::Services;
use roost_core::state::segment::is_dropped;
use roost_core::state::tables::CHECKPOINTS;
use roost_core::state::{View, physical_ms};
use roost_datacoord::DataCoord;
use roost_datacoord::usage::Work;
use roost_querycoord::{QueryCoord, ServingCounts};

use super::milvus::{self, Quotas, TaskLatency};

/// A count is followed by a rest of this many times its duration, within these bounds.
const REST_FACTOR: u32 = 100;
const REST_MIN: Duration = Duration::from_secs(2);
const REST_MAX: Duration = Duration::from_secs(120);
/// Maximum number of vchannels whose checkpoints have series of their own.
const CHECKPOINTS_MAX: usize = 100;

/// The latest results of this term.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    pub basics: Option<Arc<Basics>>,
    pub work: Option<Arc<Work>>,
    pub checkpoints: Option<Arc<Checkpoints>>,
    pub serving: Option<Arc<ServingCounts>>,
}

/// What small tables say.
#[derive(Debug)]
pub(super) struct Basics {
    pub node_id: u64,
    pub databases: u64,
    pub access: AccessTotals,
    pub proxies: usize,
    pub query_nodes: usize,
    pub data_nodes: usize,
    pub pchannels: usize,
    /// Since when each pchannel is not open on a live streaming node.
    pub unserved: BTreeMap<String, u64>,
    /// When the oldest pending broadcast was created.
    pub broadcast_ms: Option<u64>,
    pub quotas: Quotas,
}

/// The oldest checkpoints.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// Their times, with their vchannels.
    pub oldest: BTreeSet<(u64, String)>,
    /// When they were read. They move on meanwhile, so their lag must not be measured from a later time.
    pub read_ms: u64,
}

/// The leader's task.
pub(super) struct Survey {
    datacoord: DataCoord,
    querycoord: QueryCoord,
    node_loads: Arc<NodeLoads>,
    sessions: Arc<SessionFolder>,
    findings: Mutex<Findings>,
    pub task_latency: TaskLatency,
}

/// Takes the findings back when the term ends.
struct Leading<'s>(&'s Survey);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        *self.0.findings.lock() = Findings::default();
    }
}

impl Survey {
    pub fn new(services: &Services, datacoord: DataCoord, querycoord: QueryCoord) -> Self {
        Survey {
            datacoord,
            querycoord,
            node_loads: services.node_loads.clone(),
            sessions: Arc::new(SessionFolder::under(&services.config.get().etcd.root_path)),
            findings: Mutex::default(),
            task_latency: TaskLatency::default(),
        }
    }

    pub fn findings(&self) -> Findings {
        self.findings.lock().clone()
    }

    /// Keeps one part of the findings up to date. After a failure it is absent rather than old.
    async fn repeat<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        part: fn(&mut Findings) -> &mut Option<Arc<T>>,
        rest_max: Duration,
        read: impl Fn() -> F,
    ) {
        loop {
            let began = Instant::now();
            let found = read().await.inspect_err(|error| tracing::debug!(%error, "could not count for the metrics"));
            *part(&mut self.findings.lock()) = found.ok().map(Arc::new);
            tokio::time::sleep((began.elapsed() * REST_FACTOR).clamp(REST_MIN, rest_max)).await;
        }
    }

    async fn basics(&self, leader: &Leader) -> Result<Basics, CallError> {
        let (replica, sessions, loads) = (leader.replica().clone(), self.sessions.clone(), self.node_loads.latest());
        let (before, now_ms) = (self.findings().basics, leader.now_ms());
        let read = move |view: &View<'_>| {
            let workers = view.workers()?;
            let count = |role| workers.iter().filter(|worker| worker.role() == role).count();
            Ok(Basics {
                node_id: replica.node_id(),
                databases: view.totals()?.databases + 1,
                access: view.access().totals()?,
                proxies: sessions.sessions(view.as_ref(), &replica.members())?.len(),
                query_nodes: count(WorkerRole::QueryNode),
                data_nodes: count(WorkerRole::DataNode),
                pchannels: view.pchannels()?.len(),
                unserved: unserved(view, before.as_deref(), now_ms)?,
                broadcast_ms: view.broadcasts().oldest_pending()?.map(|task| task.created_ms),
                quotas: milvus::quotas(view, loads)?,
            })
        };
        Ok(leader.read(read).await?)
    }

    async fn work(&self, leader: &Leader) -> Result<Work, CallError> {
        let (datacoord, now_ms) = (self.datacoord.clone(), leader.now_ms());
        let work = leader.read(move |view| datacoord.work(view, now_ms)).await?;
        self.task_latency.observe(&work, now_ms);
        Ok(work)
    }
}

#[tonic::async_trait]
impl LeaderTask for Survey {
    fn name(&self) -> &'static str {
        "metrics"
    }

    async fn run(&self, leader: &Leader) {
        let _leading = Leading(self);
        tokio::join!(
            self.repeat(|all| &mut all.basics, REST_MIN, || self.basics(leader)),
            self.repeat(|all| &mut all.work, REST_MAX, || self.work(leader)),
            self.repeat(|all| &mut all.checkpoints, REST_MAX, || checkpoints(leader)),
            self.repeat(|all| &mut all.serving, REST_MIN, || self.querycoord.serving_counts()),
        );
    }
}

/// A cluster that never had a streaming node is only a catalogue. Nothing is late there.
fn streams(view: &View<'_>) -> io::Result<bool> {
    Ok(view.streaming()?.ever_enabled)
}

/// Each failed assignment renews the time in a pchannel's row, so the earlier findings count first.
fn unserved(view: &View<'_>, before: Option<&Basics>, now_ms: u64) -> io::Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::new();
    for row in if streams(view)? { view.pchannels()? } else { Vec::new() } {
        let is_assigned = row.state() == PChannelState::Assigned;
        let node = row.node.as_ref().map_or(0, |node| node.server_id);
        if is_assigned && view.worker_as(node, WorkerRole::StreamingNode)?.is_some() {
            continue;
        }
        let known = before.and_then(|before| before.unserved.get(&row.name).copied());
        let stored = (row.state() == PChannelState::Unavailable).then_some(row.changed_ms);
        found.insert(row.name, known.or(stored).unwrap_or(now_ms));
    }
    Ok(found)
}

async fn checkpoints(leader: &Leader) -> Result<Checkpoints, CallError> {
    let read_ms = leader.now_ms();
    let read = move |view: &View<'_>| {
        let mut oldest = BTreeSet::new();
        if streams(view)? {
            CHECKPOINTS.for_each(view.as_ref(), &(), |vchannel, row| {
                let Some(position) = row.position.filter(|position| !is_dropped(position)) else { return };
                oldest.insert((physical_ms(position.timestamp), vchannel));
                if oldest.len() > CHECKPOINTS_MAX {
                    oldest.pop_last();
                }
            })?;
        }
        Ok(Checkpoints { oldest, read_ms })
    };
    Ok(leader.read(read).await?)
}
