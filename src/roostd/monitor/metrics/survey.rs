//! What the leader reads at intervals, because a scrape must not wait for it. A large table is read less often than
//! a small one. Metrics, and so alerts, rest on the same readings as `roostctl health` and `roostctl problems`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::nodes::proxy::SessionFolder;
use roost_core::pb::store::{AccessTotals, BroadcastTask, PChannelState, WorkerRole};
use roost_core::quota::load::NodeLoads;
use roost_core::services::Services;
use roost_core::state::segment::is_dropped;
use roost_core::state::tables::CHECKPOINTS;
use roost_core::state::{View, physical_ms};
use roost_datacoord::usage::Work;
use roost_datacoord::{DataCoord, Finding};
use roost_querycoord::{QueryCoord, ServingCounts};

use super::milvus::{self, Quotas, TaskLatency};

/// For scrapes, which need no fresh figures.
const LARGE_TABLES: Freshness = Freshness { factor: 100, age_max: Duration::from_secs(120) };
const SMALL_TABLES: Freshness = Freshness::NOW;
const PERIOD: Duration = Duration::from_secs(2);
/// Maximum number of vchannels whose checkpoints have series of their own.
const CHECKPOINTS_MAX: usize = 100;

/// A reading is used for `factor` times its own duration, up to a limit.
#[derive(Clone, Copy)]
pub struct Freshness {
    pub factor: u32,
    pub age_max: Duration,
}

impl Freshness {
    pub const NOW: Freshness = Freshness { factor: 0, age_max: Duration::ZERO };
}

struct Reading<T> {
    value: Arc<T>,
    ended: Instant,
    took: Duration,
}

/// The last reading of one subject. After a failure it is absent rather than old.
struct LastReading<T>(Mutex<Option<Reading<T>>>);

impl<T> Default for LastReading<T> {
    fn default() -> Self {
        LastReading(Mutex::new(None))
    }
}

impl<T> LastReading<T> {
    fn get(&self) -> Option<Arc<T>> {
        self.0.lock().as_ref().map(|reading| reading.value.clone())
    }

    /// Executes `read` unless the last reading is fresh enough.
    async fn or_read(&self, wanted: Freshness, read: impl Future<Output = Found<T>>) -> Found<Arc<T>> {
        let is_fresh = |last: &&Reading<T>| last.ended.elapsed() < (last.took * wanted.factor).min(wanted.age_max);
        if let Some(last) = self.0.lock().as_ref().filter(is_fresh) {
            return Ok(last.value.clone());
        }
        let began = Instant::now();
        let found = read.await.map(Arc::new);
        let (ended, took) = (Instant::now(), began.elapsed());
        *self.0.lock() = found.as_ref().ok().map(|value| Reading { value: value.clone(), ended, took });
        found
    }
}

type Found<T> = Result<T, CallError>;

#[derive(Default)]
struct Readings {
    basics: LastReading<Basics>,
    logs: LastReading<Logs>,
    work: LastReading<Work>,
    checkpoints: LastReading<Checkpoints>,
    failing_tasks: LastReading<Vec<Finding>>,
    serving: LastReading<ServingCounts>,
}

/// The latest results of this term.
pub(super) struct Findings {
    pub basics: Option<Arc<Basics>>,
    pub logs: Option<Arc<Logs>>,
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
    pub quotas: Quotas,
}

/// The state of the pchannels, and of the broadcasts to them.
#[derive(Debug, Default)]
pub struct Logs {
    pub all: usize,
    /// The pchannels that a live streaming node has, and those that one is taking.
    pub open: usize,
    pub opening: usize,
    /// Since when each of the others is not open.
    pub unserved: BTreeMap<String, u64>,
    pub oldest_broadcast: Option<BroadcastTask>,
}

/// The oldest checkpoints.
#[derive(Debug)]
pub struct Checkpoints {
    /// Their times, with their vchannels.
    pub oldest: BTreeSet<(u64, String)>,
    /// When they were read. They move on meanwhile, so their lag must not be measured from a later time.
    pub read_ms: u64,
}

/// The leader's task.
pub struct Survey {
    datacoord: DataCoord,
    querycoord: QueryCoord,
    node_loads: Arc<NodeLoads>,
    sessions: Arc<SessionFolder>,
    readings: Mutex<Arc<Readings>>,
    pub(super) task_latency: TaskLatency,
}

/// Takes the readings back when the term ends.
struct Leading<'s>(&'s Survey);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        *self.0.readings.lock() = Arc::default();
    }
}

impl Survey {
    pub fn new(services: &Services, datacoord: DataCoord, querycoord: QueryCoord) -> Arc<Self> {
        Arc::new(Survey {
            datacoord,
            querycoord,
            node_loads: services.node_loads.clone(),
            sessions: Arc::new(SessionFolder::under(&services.config.get().etcd.root_path)),
            readings: Mutex::default(),
            task_latency: TaskLatency::default(),
        })
    }

    fn readings(&self) -> Arc<Readings> {
        self.readings.lock().clone()
    }

    pub(super) fn findings(&self) -> Findings {
        let Readings { basics, logs, work, checkpoints, serving, .. } = &*self.readings();
        let (basics, logs, work) = (basics.get(), logs.get(), work.get());
        Findings { basics, logs, work, checkpoints: checkpoints.get(), serving: serving.get() }
    }

    pub async fn logs(&self, leader: &Leader) -> Found<Arc<Logs>> {
        let (last, now_ms) = (&self.readings().logs, leader.now_ms());
        let before = last.get().unwrap_or_default();
        last.or_read(SMALL_TABLES, async { Ok(leader.read(move |view| logs(view, &before, now_ms)).await?) }).await
    }

    pub async fn checkpoints(&self, leader: &Leader, wanted: Freshness) -> Found<Arc<Checkpoints>> {
        self.readings().checkpoints.or_read(wanted, checkpoints(leader)).await
    }

    pub async fn failing_tasks(&self, call: &Call, wanted: Freshness) -> Found<Arc<Vec<Finding>>> {
        self.readings().failing_tasks.or_read(wanted, self.datacoord.failing_tasks(call)).await
    }

    async fn basics(&self, leader: &Leader) -> Found<Basics> {
        let (replica, sessions, loads) = (leader.replica().clone(), self.sessions.clone(), self.node_loads.latest());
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
                quotas: milvus::quotas(view, loads)?,
            })
        };
        Ok(leader.read(read).await?)
    }

    async fn work(&self, leader: &Leader) -> Found<Work> {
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
        let last = self.readings();
        tokio::join!(
            repeat(|| last.basics.or_read(SMALL_TABLES, self.basics(leader))),
            repeat(|| self.logs(leader)),
            repeat(|| last.work.or_read(LARGE_TABLES, self.work(leader))),
            repeat(|| self.checkpoints(leader, LARGE_TABLES)),
            repeat(|| last.serving.or_read(SMALL_TABLES, self.querycoord.serving_counts())),
        );
    }
}

async fn repeat<T, F: Future<Output = Found<T>>>(read: impl Fn() -> F) {
    loop {
        if let Err(error) = read().await {
            tracing::debug!(%error, "could not count for the metrics");
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// A cluster that never had a streaming node is only a catalogue. Nothing is late there.
fn streams(view: &View<'_>) -> io::Result<bool> {
    Ok(view.streaming()?.ever_enabled)
}

fn logs(view: &View<'_>, before: &Logs, now_ms: u64) -> io::Result<Logs> {
    let (rows, may_be_late) = (view.pchannels()?, streams(view)?);
    let mut logs = Logs { all: rows.len(), oldest_broadcast: view.broadcasts().oldest_pending()?, ..Logs::default() };
    for row in rows {
        let node = row.node.as_ref().map_or(0, |node| node.server_id);
        let has_node = view.worker_as(node, WorkerRole::StreamingNode)?.is_some();
        if has_node && row.state() == PChannelState::Assigned {
            logs.open += 1;
            continue;
        }
        logs.opening += usize::from(has_node && row.state() == PChannelState::Assigning);
        // Each failed assignment renews the time in the row, so the earlier reading counts first.
        let known = before.unserved.get(&row.name).copied();
        let stored = (row.state() == PChannelState::Unavailable).then_some(row.changed_ms);
        logs.unserved.extend(may_be_late.then(|| (row.name, known.or(stored).unwrap_or(now_ms))));
    }
    Ok(logs)
}

async fn checkpoints(leader: &Leader) -> Found<Checkpoints> {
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
