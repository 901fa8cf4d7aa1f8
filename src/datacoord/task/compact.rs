//! Creates the compaction plans for merges, clustering, and L0 compactions, which move deletes into other segments.

use roost_config::ObjectStoreConfig;
use roost_state_machine::pb::data::{CompactionPlan, CompactionSegmentBinlogs, CompactionType, IdRange};
use roost_state_machine::pb::store::{self, TaskKind};

use super::input::{SegmentWithFiles, TaskInput};
use super::sort;

/// The analysis result path that Milvus sends if no analyze task has run.
const NO_ANALYSIS_PATH: &str = "analyze_stats/0/0";

pub(super) fn plan(input: &TaskInput, task: &store::Task, slots: i64, storage: &ObjectStoreConfig) -> CompactionPlan {
    let base = CompactionPlan {
        segment_binlogs: input.inputs().map(|(segment, files)| sort::segment_binlogs(segment, files)).collect(),
        start_time: i64::try_from(task.assigned_ms / 1000).unwrap_or(i64::MAX),
        total_rows: input.inputs().map(|(segment, _)| segment.rows).fold(0, i64::saturating_add),
        pre_allocated_segment_i_ds: Some(IdRange {
            begin: task.first_segment,
            end: task.first_segment.saturating_add(task.segments),
        }),
        max_size: task.max_bytes,
        ..sort::plan(input, task, slots, storage)
    };
    match task.kind() {
        TaskKind::L0Compaction => l0_plan(input, base),
        TaskKind::Cluster => clustering_plan(input, base, storage),
        _ => CompactionPlan { r#type: CompactionType::MixCompaction.into(), ..base },
    }
}

/// Targets (the segments that receive the deletes) need only their statslogs, which the node matches primary keys with.
fn l0_plan(input: &TaskInput, base: CompactionPlan) -> CompactionPlan {
    let target = |(segment, files): &SegmentWithFiles| CompactionSegmentBinlogs {
        field_binlogs: Vec::new(),
        deltalogs: Vec::new(),
        ..sort::segment_binlogs(segment, files)
    };
    let mut segments = base.segment_binlogs;
    segments.extend(input.targets.iter().map(target));
    for segment in &mut segments {
        segment.storage_version = 0;
    }
    CompactionPlan {
        r#type: CompactionType::Level0DeleteCompaction.into(),
        segment_binlogs: segments,
        total_rows: input.delete_count(),
        collection_ttl: 0,
        file_resources: Vec::new(),
        pre_allocated_segment_i_ds: None,
        max_size: 0,
        current_scalar_index_version: 0,
        ..base
    }
}

fn clustering_plan(input: &TaskInput, base: CompactionPlan, storage: &ObjectStoreConfig) -> CompactionPlan {
    let logs = input.inputs().flat_map(|(_, files)| &files.binlogs).flat_map(|group| &group.binlogs);
    let size = logs.map(|log| log.memory_size).fold(0, i64::saturating_add);
    let rows = i128::from(base.total_rows) * i128::from(base.max_size) / i128::from(size.max(1));
    let scaled_rows = |ratio: f64| ((rows as f64 * ratio) as i64).max(1);
    CompactionPlan {
        r#type: CompactionType::ClusteringCompaction.into(),
        clustering_key_field: input.clustering_key().unwrap_or_default(),
        // A scalar key needs no analysis, but the node derives the root path for its statistics from this path.
        analyze_result_path: match storage.root() {
            "" => NO_ANALYSIS_PATH.to_owned(),
            root => format!("{root}/{NO_ANALYSIS_PATH}"),
        },
        max_segment_rows: scaled_rows(input.config.compaction.clustering_max_ratio),
        prefer_segment_rows: scaled_rows(input.config.compaction.clustering_preferred_ratio),
        // Only Milvus 3.0 may build text indexes during clustering.
        current_scalar_index_version: if input.node_is_v3 { base.current_scalar_index_version } else { 0 },
        ..base
    }
}
