//! Cluster-wide metrics that the leader exports under Roost's own names.

use std::collections::BTreeMap;

use roost_datacoord::usage::TaskBacklogs;
use roost_platform::process::series::Series;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};

use super::ClusterStats;
use super::sampler::{BasicStats, PChannelStats};
use crate::monitor::inventory::InventorySummary;

/// `stats` is `None` on followers, which export only `gc_dropped_segments`, as 0.
pub(super) fn series(stats: Option<&ClusterStats>) -> Vec<Series> {
    let inventory = stats.and_then(|stats| stats.inventory.as_deref());
    let counted = inventory.filter(|summary| summary.has_counted_segments);
    let dropped = counted.map_or(0, |summary| summary.garbage_segments) as f64;
    let mut all =
        vec![Series::gauge("gc_dropped_segments", "Dropped segments whose files are not deleted yet", dropped)];
    let Some(stats) = stats else { return all };
    let samples = &stats.samples;
    if let Some(summary) = inventory {
        all.extend(samples.basics.as_deref().map(|basics| catalog_objects(summary, basics)));
        all.extend(collections(stats, summary));
    }
    all.extend(counted.into_iter().flat_map(segments));
    all.extend(samples.channels.iter().flat_map(|channels| streaming(stats, channels)));
    all.extend(samples.backlogs.iter().flat_map(|backlogs| tasks(stats, backlogs)));
    if let Some(checkpoints) = &samples.checkpoints {
        let lag_ms = checkpoints.oldest.first().map_or(0, |(time_ms, _)| checkpoints.read_ms.saturating_sub(*time_ms));
        all.push(Series::gauge("checkpoint_lag_seconds", "Age of the oldest checkpoint", lag_ms as f64 / 1000.0));
    }
    if let Some(unserved) = samples.serving.as_ref().and_then(|serving| serving.unserved) {
        let help = "Loaded collections with a shard for which no replica answers";
        all.push(Series::gauge("collections_unserved", help, unserved as f64));
    }
    all
}

fn catalog_objects(summary: &InventorySummary, basics: &BasicStats) -> Series {
    let counts = [
        ("database", basics.databases),
        ("collection", summary.collections.values().sum()),
        ("partition", summary.partitions),
        ("alias", summary.aliases),
        ("index", summary.indexes),
        ("user", basics.access.users),
        ("role", basics.access.roles),
        ("grant", basics.access.grants),
    ];
    Series::by_label("catalog_objects", "Catalog objects", "kind", counts.map(|(kind, count)| (kind, count as f64)))
}

fn collections(stats: &ClusterStats, summary: &InventorySummary) -> [Series; 5] {
    let load_age = stats.age_secs(summary.loading_since_ms);
    [
        Series::gauge("rows", "Rows in the segments that are not dropped", summary.live.rows as f64),
        Series::gauge(
            "index_builds_failed",
            "Segment index builds that have failed permanently",
            summary.failed_builds as f64,
        ),
        Series::gauge("collections_loaded", "Collections whose load is complete", summary.loaded as f64),
        Series::gauge("collections_loading", "Collections whose load is not complete", summary.loading as f64),
        Series::gauge("load_oldest_pending_seconds", "Age of the oldest load that is not complete", load_age),
    ]
}

fn segments(summary: &InventorySummary) -> [Series; 2] {
    // Report the common states as 0 rather than omit them.
    let common = [SegmentState::Growing, SegmentState::Flushed, SegmentState::Dropped];
    let mut counts = BTreeMap::from(common.map(|state| ((state, SegmentLevel::L1), 0)));
    for (kind, amount) in &summary.kinds {
        let is_importing = kind.importing && kind.state != SegmentState::Dropped;
        let state = if is_importing { SegmentState::Importing } else { kind.state };
        *counts.entry((state, kind.level)).or_default() += amount.segments;
    }
    let samples = counts.into_iter().map(|((state, level), count)| {
        (vec![("state", state.as_str_name().to_lowercase()), ("level", level.as_str_name().to_owned())], count as f64)
    });
    let bytes = [("data", summary.live.bytes), ("index", summary.index_bytes), ("garbage", summary.garbage_bytes)];
    let bytes = bytes.map(|(kind, bytes)| (kind, bytes as f64));
    [
        Series::gauges("segments", "Segments by state and level", samples),
        Series::by_label("object_store_bytes", "Size of the files that the metadata references", "kind", bytes),
    ]
}

fn streaming(stats: &ClusterStats, channels: &PChannelStats) -> [Series; 2] {
    let unserved = stats.age_secs(channels.unserved.values().copied().min());
    let pending = stats.age_secs(channels.oldest_broadcast.as_ref().map(|task| task.created_ms));
    [
        Series::gauge("streaming_channel_unserved_seconds", "Longest time that a channel lacks a node", unserved),
        Series::gauge("broadcast_oldest_pending_seconds", "Age of the oldest pending broadcast", pending),
    ]
}

fn tasks(stats: &ClusterStats, backlogs: &TaskBacklogs) -> [Series; 3] {
    let counts = backlogs.iter().flat_map(|(kind, backlog)| {
        let labels = |state: &str| vec![("kind", (*kind).to_owned()), ("state", state.to_owned())];
        [(labels("waiting"), backlog.waiting as f64), (labels("running"), backlog.running as f64)]
    });
    let ages = backlogs.iter().map(|(kind, backlog)| (kind, stats.age_secs(backlog.created_ms)));
    let input_bytes: f64 = backlogs.values().map(|backlog| backlog.input_bytes as f64).sum();
    [
        Series::gauge(
            "compaction_backlog_bytes",
            "Uncompressed input of unfinished sorts and compactions",
            input_bytes,
        ),
        Series::gauges("tasks", "Unfinished tasks of data nodes, and imports", counts),
        Series::by_label("task_oldest_seconds", "Age of the oldest unfinished task", "kind", ages),
    ]
}
