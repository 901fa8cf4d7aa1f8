//! Periodically samples cluster statistics on the leader, so that scrapes never wait for a table scan. Large tables are
//! read less often than small ones. Metrics, alerts, `roostctl health` and `roostctl problems` share these samples.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_datacoord::usage::TaskBacklogs;
use roost_datacoord::{DataCoord, DataCoordFinding};
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_milvus::quota::load::NodeLoads;
use roost_milvus::services::NodeServices;
use roost_querycoord::{QueryCoord, ServingCounts};
use roost_state_machine::pb::store::{AccessTotals, BroadcastTask, PChannelState, WorkerRole};
use roost_state_machine::state::data::segment::is_dropped;
use roost_state_machine::state::engine::tables::CHECKPOINTS;
use roost_state_machine::state::streaming::replayed_drop::{self, DropScope};
use roost_state_machine::state::{View, physical_ms};

use super::milvus::{self, QuotaStats, TaskLatency};

/// Scrapes tolerate old samples of large tables.
const LARGE_TABLES: Freshness = Freshness { factor: 100, age_max: Duration::from_secs(120) };
const SMALL_TABLES: Freshness = Freshness::NOW;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of vchannels whose checkpoints have series of their own.
const CHECKPOINTS_MAX: usize = 100;

/// A sample is reused for `factor` times as long as it took to collect, but at most for `age_max`.
#[derive(Clone, Copy)]
pub struct Freshness {
    pub factor: u32,
    pub age_max: Duration,
}

impl Freshness {
    pub const NOW: Freshness = Freshness { factor: 0, age_max: Duration::ZERO };
}

struct Sample<T> {
    value: Arc<T>,
    taken_at: Instant,
    took: Duration,
}

/// Caches the latest sample. A failed refresh clears it rather than keep a stale value.
struct SampleCache<T>(Mutex<Option<Sample<T>>>);

impl<T> Default for SampleCache<T> {
    fn default() -> Self {
        SampleCache(Mutex::new(None))
    }
}

impl<T> SampleCache<T> {
    fn get(&self) -> Option<Arc<T>> {
        self.0.lock().as_ref().map(|sample| sample.value.clone())
    }

    /// Returns the cached sample if it is fresh enough, and otherwise runs `read`.
    async fn get_or_read(
        &self,
        freshness: Freshness,
        read: impl Future<Output = SampleResult<T>>,
    ) -> SampleResult<Arc<T>> {
        let is_fresh =
            |last: &&Sample<T>| last.taken_at.elapsed() < (last.took * freshness.factor).min(freshness.age_max);
        if let Some(last) = self.0.lock().as_ref().filter(is_fresh) {
            return Ok(last.value.clone());
        }
        let started = Instant::now();
        let result = read.await.map(Arc::new);
        let taken_at = Instant::now();
        let took = started.elapsed();
        *self.0.lock() = result.as_ref().ok().map(|value| Sample { value: value.clone(), taken_at, took });
        result
    }
}

type SampleResult<T> = Result<T, CallError>;

#[derive(Default)]
struct Caches {
    basics: SampleCache<BasicStats>,
    channels: SampleCache<PChannelStats>,
    backlogs: SampleCache<TaskBacklogs>,
    checkpoints: SampleCache<OldestCheckpoints>,
    failing_tasks: SampleCache<Vec<DataCoordFinding>>,
    serving: SampleCache<ServingCounts>,
}

/// The latest samples of this term.
pub(super) struct Samples {
    pub basics: Option<Arc<BasicStats>>,
    pub channels: Option<Arc<PChannelStats>>,
    pub backlogs: Option<Arc<TaskBacklogs>>,
    pub checkpoints: Option<Arc<OldestCheckpoints>>,
    pub serving: Option<Arc<ServingCounts>>,
}

/// Counts that are cheap to read.
#[derive(Debug)]
pub(super) struct BasicStats {
    pub node_id: u64,
    pub databases: u64,
    pub access: AccessTotals,
    pub proxies: usize,
    pub query_nodes: usize,
    pub data_nodes: usize,
    pub quotas: QuotaStats,
}

/// The state of the pchannels, and of the broadcasts to them.
#[derive(Debug, Default)]
pub struct PChannelStats {
    pub total: usize,
    /// The number of pchannels that are assigned, or being assigned, to a live streaming node.
    pub open: usize,
    pub opening: usize,
    /// The pchannels that are not open, with the time at which each became unavailable.
    pub unserved: BTreeMap<String, u64>,
    pub oldest_broadcast: Option<BroadcastTask>,
}

#[derive(Debug)]
pub struct OldestCheckpoints {
    /// Pairs of checkpoint time (Unix milliseconds) and vchannel.
    pub oldest: BTreeSet<(u64, String)>,
    /// When the checkpoints were read. Measure lag from this time, because they may have advanced since.
    pub read_ms: u64,
}

/// The leader task that refreshes the samples.
pub struct StatsSampler {
    datacoord: DataCoord,
    querycoord: QueryCoord,
    node_loads: Arc<NodeLoads>,
    sessions: Arc<SessionPrefix>,
    caches: Mutex<Arc<Caches>>,
    pub(super) task_latency: TaskLatency,
}

impl StatsSampler {
    pub fn new(services: &NodeServices, datacoord: DataCoord, querycoord: QueryCoord) -> Arc<Self> {
        Arc::new(StatsSampler {
            datacoord,
            querycoord,
            node_loads: services.node_loads.clone(),
            sessions: Arc::new(SessionPrefix::new(&services.config.get().etcd.root_path)),
            caches: Mutex::default(),
            task_latency: TaskLatency::default(),
        })
    }

    fn caches(&self) -> Arc<Caches> {
        self.caches.lock().clone()
    }

    pub(super) fn samples(&self) -> Samples {
        let Caches { basics, channels, backlogs, checkpoints, serving, .. } = &*self.caches();
        let basics = basics.get();
        let channels = channels.get();
        let backlogs = backlogs.get();
        Samples { basics, channels, backlogs, checkpoints: checkpoints.get(), serving: serving.get() }
    }

    pub async fn channels(&self, leader: &Leader) -> SampleResult<Arc<PChannelStats>> {
        let cache = &self.caches().channels;
        let now_ms = leader.now_ms();
        let prev = cache.get().unwrap_or_default();
        cache
            .get_or_read(SMALL_TABLES, async { Ok(leader.read(move |view| read_channels(view, &prev, now_ms)).await?) })
            .await
    }

    pub async fn checkpoints(&self, leader: &Leader, freshness: Freshness) -> SampleResult<Arc<OldestCheckpoints>> {
        self.caches().checkpoints.get_or_read(freshness, checkpoints(leader)).await
    }

    pub async fn failing_tasks(&self, call: &Call, freshness: Freshness) -> SampleResult<Arc<Vec<DataCoordFinding>>> {
        self.caches().failing_tasks.get_or_read(freshness, self.datacoord.task_findings(call)).await
    }

    async fn basics(&self, leader: &Leader) -> SampleResult<BasicStats> {
        let raft = leader.raft().clone();
        let sessions = self.sessions.clone();
        let loads = self.node_loads.latest();
        let read = move |view: &View<'_>| {
            let workers = view.workers()?;
            let count = |role| workers.iter().filter(|worker| worker.role() == role).count();
            Ok(BasicStats {
                node_id: raft.node_id(),
                databases: view.totals()?.databases + 1,
                access: view.access().totals()?,
                proxies: sessions.sessions(view.as_ref())?.len(),
                query_nodes: count(WorkerRole::QueryNode),
                data_nodes: count(WorkerRole::DataNode),
                quotas: milvus::quotas(view, loads)?,
            })
        };
        Ok(leader.read(read).await?)
    }

    async fn backlogs(&self, leader: &Leader) -> SampleResult<TaskBacklogs> {
        let datacoord = self.datacoord.clone();
        let now_ms = leader.now_ms();
        let backlogs = leader.read(move |view| datacoord.backlogs(view, now_ms)).await?;
        self.task_latency.observe(&backlogs, now_ms);
        Ok(backlogs)
    }
}

#[tonic::async_trait]
impl LeaderTask for StatsSampler {
    fn name(&self) -> &'static str {
        "metrics"
    }

    async fn run(&self, leader: &Leader) {
        // Clears the samples when the term ends.
        scopeguard::defer! { *self.caches.lock() = Arc::default(); }
        let caches = self.caches();
        tokio::join!(
            repeat(|| caches.basics.get_or_read(SMALL_TABLES, self.basics(leader))),
            repeat(|| self.channels(leader)),
            repeat(|| caches.backlogs.get_or_read(LARGE_TABLES, self.backlogs(leader))),
            repeat(|| self.checkpoints(leader, LARGE_TABLES)),
            repeat(|| caches.serving.get_or_read(SMALL_TABLES, self.querycoord.serving_counts())),
        );
    }
}

async fn repeat<T, F: Future<Output = SampleResult<T>>>(read: impl Fn() -> F) {
    loop {
        if let Err(error) = read().await {
            tracing::debug!(%error, "could not sample cluster statistics");
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

/// A cluster that never had a streaming node serves only metadata, so its channels and checkpoints cannot be late.
fn uses_streaming(view: &View<'_>) -> io::Result<bool> {
    Ok(view.streaming()?.ever_enabled)
}

fn read_channels(view: &View<'_>, prev: &PChannelStats, now_ms: u64) -> io::Result<PChannelStats> {
    let rows = view.pchannels()?;
    let is_streaming = uses_streaming(view)?;
    let mut stats = PChannelStats {
        total: rows.len(),
        oldest_broadcast: view.broadcasts().oldest_pending()?,
        ..PChannelStats::default()
    };
    for row in rows {
        let node = row.node.as_ref().map_or(0, |node| node.server_id);
        let has_node = view.worker_with_role(node, WorkerRole::StreamingNode)?.is_some();
        if has_node && row.state() == PChannelState::Assigned {
            stats.open += 1;
            continue;
        }
        stats.opening += usize::from(has_node && row.state() == PChannelState::Assigning);
        // Each failed assignment resets the row's timestamp, so prefer the time from the previous sample.
        let sampled = prev.unserved.get(&row.name).copied();
        let stored = (row.state() == PChannelState::Unavailable).then_some(row.changed_ms);
        stats.unserved.extend(is_streaming.then(|| (row.name, sampled.or(stored).unwrap_or(now_ms))));
    }
    Ok(stats)
}

async fn checkpoints(leader: &Leader) -> SampleResult<OldestCheckpoints> {
    let read_ms = leader.now_ms();
    let read = move |view: &View<'_>| {
        let mut oldest = BTreeSet::new();
        if uses_streaming(view)? {
            let closed = replayed_drop::closed_vchannels(view.as_ref())?;
            CHECKPOINTS.for_each(view.as_ref(), &(), |vchannel, row| {
                let Some(position) = row.position.filter(|position| !is_dropped(position)) else { return };
                // This one never advances, and would hide real lags. `restore_unfinished` reports it.
                if closed.get(&vchannel) == Some(&DropScope::Collection) {
                    return;
                }
                oldest.insert((physical_ms(position.timestamp), vchannel));
                if oldest.len() > CHECKPOINTS_MAX {
                    oldest.pop_last();
                }
            })?;
        }
        Ok(OldestCheckpoints { oldest, read_ms })
    };
    Ok(leader.read(read).await?)
}
