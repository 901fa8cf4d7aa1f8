//! The leader's figures under Roost's names.

use std::collections::BTreeMap;

use roost_core::pb::common::{SegmentLevel, SegmentState};
use roost_core::process::series::Series;
use roost_datacoord::usage::Work;

use super::Figures;
use super::survey::{Basics, Logs};
use crate::monitor::inventory::Summary;

/// Without figures, returns only what is 0 on nodes that do not lead.
pub(super) fn series(figures: Option<&Figures>) -> Vec<Series> {
    let inventory = figures.and_then(|figures| figures.inventory.as_deref());
    let counted = inventory.filter(|summary| summary.has_counted_segments);
    let dropped = counted.map_or(0, |summary| summary.garbage_segments) as f64;
    let mut all =
        vec![Series::gauge("gc_dropped_segments", "Dropped segments whose files are not deleted yet", dropped)];
    let Some(figures) = figures else { return all };
    let findings = &figures.findings;
    if let Some(summary) = inventory {
        all.extend(findings.basics.as_deref().map(|basics| objects(summary, basics)));
        all.extend(contents(figures, summary));
    }
    all.extend(counted.into_iter().flat_map(segments));
    all.extend(findings.logs.iter().flat_map(|logs| streaming(figures, logs)));
    all.extend(findings.work.iter().flat_map(|work| tasks(figures, work)));
    if let Some(checkpoints) = &findings.checkpoints {
        let lag_ms = checkpoints.oldest.first().map_or(0, |(time_ms, _)| checkpoints.read_ms.saturating_sub(*time_ms));
        all.push(Series::gauge("checkpoint_lag_seconds", "Age of the oldest checkpoint", lag_ms as f64 / 1000.0));
    }
    if let Some(unserved) = findings.serving.as_ref().and_then(|serving| serving.unserved) {
        let help = "Loaded collections with a shard for which no replica answers";
        all.push(Series::gauge("collections_unserved", help, unserved as f64));
    }
    all
}

fn objects(summary: &Summary, basics: &Basics) -> Series {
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
    Series::by("catalog_objects", "Objects of the catalogue", "kind", counts.map(|(kind, count)| (kind, count as f64)))
}

fn contents(figures: &Figures, summary: &Summary) -> [Series; 5] {
    let waited = figures.age(summary.loading_since_ms);
    [
        Series::gauge("rows", "Rows in the segments that are not dropped", summary.live.rows as f64),
        Series::gauge(
            "index_builds_failed",
            "Indexes of segments that have failed for good",
            summary.failed_builds as f64,
        ),
        Series::gauge("collections_loaded", "Collections whose load is complete", summary.loaded as f64),
        Series::gauge("collections_loading", "Collections whose load is not complete", summary.loading as f64),
        Series::gauge("load_oldest_pending_seconds", "Age of the oldest load that is not complete", waited),
    ]
}

fn segments(summary: &Summary) -> [Series; 2] {
    // The usual kinds are 0 rather than absent.
    let usual = [SegmentState::Growing, SegmentState::Flushed, SegmentState::Dropped];
    let mut counts = BTreeMap::from(usual.map(|state| ((state, SegmentLevel::L1), 0)));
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
        Series::by("object_store_bytes", "Size of the files that the records name", "kind", bytes),
    ]
}

fn streaming(figures: &Figures, logs: &Logs) -> [Series; 2] {
    let unserved = figures.age(logs.unserved.values().copied().min());
    let pending = figures.age(logs.oldest_broadcast.as_ref().map(|task| task.created_ms));
    [
        Series::gauge("streaming_channel_unserved_seconds", "Longest time that a channel lacks a node", unserved),
        Series::gauge("broadcast_oldest_pending_seconds", "Age of the oldest pending broadcast", pending),
    ]
}

fn tasks(figures: &Figures, work: &Work) -> [Series; 2] {
    let counts = work.iter().flat_map(|(kind, backlog)| {
        let labels = |state: &str| vec![("kind", (*kind).to_owned()), ("state", state.to_owned())];
        [(labels("waiting"), backlog.waiting as f64), (labels("running"), backlog.running as f64)]
    });
    let ages = work.iter().map(|(kind, backlog)| (kind, figures.age(backlog.created_ms)));
    [
        Series::gauges("tasks", "Unfinished tasks of data nodes, and imports", counts),
        Series::by("task_oldest_seconds", "Age of the oldest unfinished task", "kind", ages),
    ]
}
