//! The requests to merge segments, and to write deletes into the files of other segments.

use roost_core::config::ObjectStorage;
use roost_core::pb::data::{CompactionPlan, CompactionSegmentBinlogs, CompactionType, IdRange};
use roost_core::pb::store::{self, TaskKind};

use super::sort;
use super::subject::{Content, Subject};

/// The folder that Milvus names if no task has analyzed the rows.
const NO_ANALYSIS: &str = "analyze_stats/0/0";

pub(super) fn plan(subject: &Subject, task: &store::Task, slots: i64, storage: &ObjectStorage) -> CompactionPlan {
    let common = CompactionPlan {
        segment_binlogs: subject.inputs().map(|(segment, files)| sort::input(segment, files)).collect(),
        start_time: i64::try_from(task.given_ms / 1000).unwrap_or(i64::MAX),
        total_rows: subject.inputs().map(|(segment, _)| segment.rows).fold(0, i64::saturating_add),
        pre_allocated_segment_i_ds: Some(IdRange {
            begin: task.first_segment,
            end: task.first_segment.saturating_add(task.segments),
        }),
        max_size: task.max_bytes,
        ..sort::plan(subject, task, slots, storage)
    };
    match task.kind() {
        TaskKind::L0Compaction => deletes(subject, common),
        TaskKind::Cluster => cluster(subject, common, storage),
        _ => CompactionPlan { r#type: CompactionType::MixCompaction.into(), ..common },
    }
}

/// The node finds the segments with deleted rows by the statistics of their primary keys.
fn deletes(subject: &Subject, common: CompactionPlan) -> CompactionPlan {
    let target = |(segment, files): &Content| CompactionSegmentBinlogs {
        field_binlogs: Vec::new(),
        deltalogs: Vec::new(),
        ..sort::input(segment, files)
    };
    let mut segments = common.segment_binlogs;
    segments.extend(subject.targets.iter().map(target));
    segments.iter_mut().for_each(|segment| segment.storage_version = 0);
    CompactionPlan {
        r#type: CompactionType::Level0DeleteCompaction.into(),
        segment_binlogs: segments,
        total_rows: subject.deletes(),
        collection_ttl: 0,
        file_resources: Vec::new(),
        pre_allocated_segment_i_ds: None,
        max_size: 0,
        current_scalar_index_version: 0,
        ..common
    }
}

fn cluster(subject: &Subject, common: CompactionPlan, storage: &ObjectStorage) -> CompactionPlan {
    let logs = subject.inputs().flat_map(|(_, files)| &files.binlogs).flat_map(|group| &group.binlogs);
    let size = logs.map(|log| log.memory_size).fold(0, i64::saturating_add);
    let rows = i128::from(common.total_rows) * i128::from(common.max_size) / i128::from(size.max(1));
    let count = |ratio: f64| ((rows as f64 * ratio) as i64).max(1);
    CompactionPlan {
        r#type: CompactionType::ClusteringCompaction.into(),
        clustering_key_field: subject.clustering_key().unwrap_or_default(),
        // A scalar key needs no analysis, but the node takes the root path for its statistics from this name.
        analyze_result_path: match storage.root() {
            "" => NO_ANALYSIS.to_owned(),
            root => format!("{root}/{NO_ANALYSIS}"),
        },
        max_segment_rows: count(subject.config.compaction.clustering_max_ratio),
        prefer_segment_rows: count(subject.config.compaction.clustering_preferred_ratio),
        // Only 3.0 may build text indexes here.
        current_scalar_index_version: if subject.node_is_3 { common.current_scalar_index_version } else { 0 },
        ..common
    }
}
