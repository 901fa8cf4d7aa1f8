//! Cluster-wide metrics with the names, labels and units of Milvus' coordinators, for Milvus' Grafana dashboard.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use roost_cluster::leader::tso::TsoAllocator;
use roost_datacoord::usage::{SegmentUsage, TaskBacklog, TaskBacklogs};
use roost_milvus::quota::load::LoadSnapshot;
use roost_platform::process::series::{Labels, Series};
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::state::engine::tables::COLLECTION_SUMMARIES;
use roost_state_machine::state::{View, physical_ms};

use super::ClusterStats;
use super::sampler::{BasicStats, OldestCheckpoints};
use crate::monitor::inventory::{InventorySummary, StoredSegments};

/// The label for databases or collections without their own series. Real names cannot contain parentheses.
const OTHERS: &str = "(other)";
/// Maximum number of databases and collections whose exhausted quota gets its own metric series.
const SCOPES_MAX: usize = 100;
/// Milvus' buckets for long tasks, in milliseconds.
const TASK_BUCKETS: [f64; 15] = [1.0, 100.0, 500.0, 1e3, 5e3, 1e4, 2e4, 5e4, 1e5, 2.5e5, 5e5, 1e6, 3.6e6, 5e6, 1e7];

pub(super) fn series(stats: &ClusterStats, oracle: &TsoAllocator) -> Vec<Series> {
    let samples = &stats.samples;
    let inventory = stats.inventory.as_deref();
    let mut all = timestamps(oracle);
    if let Some(summary) = inventory {
        all.extend(catalog(summary));
        all.extend(summary.has_counted_segments.then(|| segments(summary)).into_iter().flatten());
        all.extend(samples.backlogs.as_deref().map(|backlogs| tasks(summary, backlogs)));
    }
    if let Some(basics) = &samples.basics {
        all.extend(nodes(basics));
        all.extend(basics.quotas.series());
        all.extend(samples.checkpoints.as_deref().map(|sample| checkpoints(sample, basics.node_id)));
    }
    if let Some(channels) = &samples.channels {
        all.push(Series::gauge("milvus_rootcoord_dml_channel_num", "Physical channels", channels.total as f64));
    }
    if let Some(serving) = &samples.serving {
        let task_counts = serving.actions.iter().map(|(kind, count)| (kind, *count as f64));
        let help = "Unfinished query node tasks";
        all.push(Series::by_label("milvus_querycoord_task_num", help, "querycoord_task_type", task_counts));
    }
    all
}

fn timestamps(oracle: &TsoAllocator) -> Vec<Series> {
    let Some((next_ts, bound_ms)) = oracle.lower_bound().zip(oracle.bound_ms()) else { return Vec::new() };
    let now = (physical_ms(next_ts) / 1000) as f64;
    let bound = (bound_ms / 1000) as f64;
    vec![
        Series::gauge("milvus_rootcoord_timestamp", "Unix time of the next timestamp", now),
        Series::gauge("milvus_rootcoord_timestamp_saved", "Unix time of the committed bound of timestamps", bound),
    ]
}

fn catalog(summary: &InventorySummary) -> [Series; 3] {
    let mut collections = BTreeMap::from([(roost_state_machine::state::DEFAULT_DATABASE, 0.0)]);
    collections
        .extend(summary.collections.iter().map(|(name, count)| (name.as_deref().unwrap_or(OTHERS), *count as f64)));
    [
        Series::by_label("milvus_rootcoord_collection_num", "Collections by database", "db_name", collections),
        Series::gauge("milvus_rootcoord_partition_num", "Partitions", summary.partitions as f64),
        Series::gauge("milvus_querycoord_collection_num", "Collections whose load is complete", summary.loaded as f64),
    ]
}

fn nodes(basics: &BasicStats) -> [Series; 5] {
    [
        Series::gauge("milvus_rootcoord_proxy_num", "Registered proxies", basics.proxies as f64),
        Series::gauge("milvus_rootcoord_msgstream_obj_num", "Message streams; Roost opens none", 0.0),
        Series::gauge("milvus_rootcoord_credential_num", "Users", basics.access.users as f64),
        Series::gauge("milvus_querycoord_querynode_num", "Registered query nodes", basics.query_nodes as f64),
        Series::gauge("milvus_datacoord_datanode_num", "Registered data nodes", basics.data_nodes as f64),
    ]
}

fn segments(summary: &InventorySummary) -> [Series; 3] {
    let mut counts = BTreeMap::<Labels, f64>::new();
    for (kind, amount) in &summary.kinds {
        let labels = vec![
            ("segment_state", kind.state.as_str_name().to_owned()),
            ("segment_level", kind.level.as_str_name().to_owned()),
            ("segment_is_sorted", if kind.sorted { "sorted" } else { "unsorted" }.to_owned()),
            ("segment_storage_version", kind.storage_version.to_string()),
        ];
        *counts.entry(labels).or_default() += amount.segments as f64;
    }
    let all = || summary.stored.iter().flat_map(by_state);
    let rows = all().map(|(labels, amount)| (labels, amount.rows as f64));
    let bytes = all().map(|(mut labels, amount)| {
        labels.retain(|(label, _)| *label != "collection_name");
        (labels, amount.bytes as f64)
    });
    [
        Series::gauges("milvus_datacoord_segment_num", "Segments", counts),
        Series::gauges("milvus_datacoord_stored_rows_num", "Rows of live segments", rows),
        Series::gauges("milvus_datacoord_stored_binlog_size", "Bytes of the files of live segments", bytes),
    ]
}

fn by_state(stored: &StoredSegments) -> impl Iterator<Item = (Labels, SegmentUsage)> {
    stored.states.iter().map(|(state, amount)| {
        let (database, name, id) = match &stored.collection {
            Some((database, name, id)) => (database.clone(), name.clone(), id.to_string()),
            None => (OTHERS.to_owned(), OTHERS.to_owned(), OTHERS.to_owned()),
        };
        let state = state.as_str_name().to_owned();
        (
            vec![("db_name", database), ("collection_id", id), ("collection_name", name), ("segment_state", state)],
            *amount,
        )
    })
}

fn checkpoints(sample: &OldestCheckpoints, node_id: u64) -> Series {
    let samples = sample.oldest.iter().map(|(time_ms, vchannel)| {
        (vec![("node_id", node_id.to_string()), ("channel_name", vchannel.clone())], (time_ms / 1000) as f64)
    });
    Series::gauges("milvus_datacoord_channel_checkpoint_unix_seconds", "Unix times of the oldest checkpoints", samples)
}

/// Maps a task kind to Milvus' task type. Milvus treats sorts as compactions.
fn task_type(kind: &str) -> &'static str {
    match kind {
        "index" => "Index",
        "text" | "json" => "Stats",
        "import" => "Import",
        _ => "Compaction",
    }
}

fn tasks(summary: &InventorySummary, backlogs: &TaskBacklogs) -> Series {
    let sum = |type_name: &str, count: fn(&TaskBacklog) -> u64| {
        backlogs.iter().filter(|(kind, _)| task_type(kind) == type_name).map(|(_, backlog)| count(backlog)).sum()
    };
    let counts: [(&str, &str, u64); 6] = [
        ("Index", "Init", sum("Index", |backlog| backlog.waiting)),
        ("Index", "InProgress", sum("Index", |backlog| backlog.running)),
        ("Index", "Finished", summary.finished_builds),
        ("Index", "Failed", summary.failed_builds),
        ("Stats", "Init", sum("Stats", |backlog| backlog.waiting)),
        ("Stats", "InProgress", sum("Stats", |backlog| backlog.running)),
    ];
    let samples = counts.map(|(job, state, count)| {
        (vec![("task_type", format!("JobType{job}Job")), ("task_state", format!("JobState{state}"))], count as f64)
    });
    Series::gauges("milvus_datacoord_task_count", "Builds of indexes and of statistics", samples).untyped()
}

/// Histograms of the longest wait time and run time for each task type.
pub(super) struct TaskLatency(Family<[(&'static str, &'static str); 2], Histogram>);

impl Default for TaskLatency {
    fn default() -> Self {
        TaskLatency(Family::new_with_constructor(|| Histogram::new(TASK_BUCKETS)))
    }
}

impl TaskLatency {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Milliseconds of the oldest waiting and running tasks, sampled at intervals";
        registry.register("milvus_datacoord_task_execute_max_latency", help, self.0.clone());
    }

    pub fn observe(&self, backlogs: &TaskBacklogs, now_ms: u64) {
        let mut longest = BTreeMap::<_, u64>::new();
        for (kind, backlog) in backlogs {
            for (status, since_ms) in [("pending", backlog.waiting_since_ms), ("executing", backlog.running_since_ms)] {
                let Some(since_ms) = since_ms else { continue };
                let max_ms = longest.entry([("task_type", task_type(kind)), ("status", status)]).or_default();
                *max_ms = now_ms.saturating_sub(since_ms).max(*max_ms);
            }
        }
        for (labels, took_ms) in &longest {
            self.0.get_or_create(labels).observe(*took_ms as f64);
        }
    }
}

/// The result of the leader's last quota calculation.
#[derive(Debug, Default)]
pub(super) struct QuotaStats {
    /// How many scopes (cluster, database or collection) deny writes, keyed by reason and scope label.
    exhausted: BTreeMap<(ErrorCode, String), u64>,
    loads: Option<Arc<LoadSnapshot>>,
}

pub(super) fn quotas(view: &View<'_>, loads: Option<Arc<LoadSnapshot>>) -> io::Result<QuotaStats> {
    let Some(snapshot) = &loads else { return Ok(QuotaStats::default()) };
    let full = &snapshot.factors.full;
    let disk = ErrorCode::DiskQuotaExhausted;
    let mut exhausted = BTreeMap::from_iter(full.cluster.then(|| ((disk, "cluster".to_owned()), 1)));
    let databases = full.databases.iter().map(|id| (disk, true, *id));
    let denied = snapshot.factors.iter().filter_map(|(id, factor)| Some((factor.denial()?.code, false, *id)));
    for (index, (reason, is_database, id)) in databases.chain(denied).enumerate() {
        let name = if index >= SCOPES_MAX {
            OTHERS.to_owned()
        } else if is_database {
            format!("db_{}", view.database_by_id(id)?.unwrap_or_default().name)
        } else {
            format!("collection_{}", COLLECTION_SUMMARIES.get_or_default(view.as_ref(), &id)?.name)
        };
        *exhausted.entry((reason, name)).or_default() += 1;
    }
    Ok(QuotaStats { exhausted, loads })
}

impl QuotaStats {
    fn series(&self) -> [Series; 2] {
        let states = self.exhausted.iter().map(|((reason, name), count)| {
            (vec![("quota_states", reason.as_str_name().to_owned()), ("name", name.clone())], *count as f64)
        });
        let delays = self.loads.iter().flat_map(|loads| &loads.nodes).filter_map(|node| {
            let labels = vec![("role_name", node.role.clone()), ("node_id", node.id.to_string())];
            Some((labels, node.time_tick_delay_ms? as f64))
        });
        [
            Series::gauges("milvus_rootcoord_quota_states", "Scopes that accept no writes because of a quota", states),
            Series::gauges(
                "milvus_rootcoord_time_tick_delay",
                "Milliseconds that a node's slowest channel lags",
                delays,
            ),
        ]
    }
}
