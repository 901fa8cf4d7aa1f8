//! Moves the manifest pointers of Storage V3 segments. Nodes read deletes and statistics only from a manifest, so a
//! task's result counts only together with manifests that add it to the current ones.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::output::TaskOutput;
use crate::pb::common::SegmentState;
use crate::pb::store;
use crate::state::CommandContext;
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::tables::SEGMENTS;

/// A compare-and-swap of a segment's manifest path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestUpdate {
    pub segment_id: i64,
    pub base: String,
    pub new: String,
}

/// Updates each live V3 segment that `output` changes. Returns false, and changes nothing, if one of them has no
/// update that is based on its current manifest.
pub(super) fn swap_all(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    output: &TaskOutput,
    updates: &[ManifestUpdate],
) -> io::Result<bool> {
    if !ctx.rules.supports_storage_v3() {
        return Ok(true);
    }
    let updates: BTreeMap<i64, &ManifestUpdate> = updates.iter().map(|update| (update.segment_id, update)).collect();
    let mut rows = Vec::new();
    for id in changed_segments(task, output) {
        let is_live_v3 = |row: &store::Segment| row.is_v3() && row.state() == SegmentState::Flushed;
        let Some(row) = SEGMENTS.get(ctx.txn, &id)?.filter(is_live_v3) else { continue };
        let Some(update) = updates.get(&id).filter(|update| update.base == row.manifest_path) else { return Ok(false) };
        rows.push((row, &update.new));
    }
    for (row, new) in rows {
        if matches!(output, TaskOutput::Deletes(_)) {
            history::before_deletes_added(ctx, &row)?;
        }
        segment::write(ctx.txn, &store::Segment { manifest_path: new.clone(), ..row })?;
    }
    Ok(true)
}

/// Returns the existing segments to which the output adds files.
fn changed_segments(task: &store::Task, output: &TaskOutput) -> Vec<i64> {
    match output {
        TaskOutput::Deletes(written) => written.iter().map(|deletes| deletes.segment_id).collect(),
        TaskOutput::Statistics(_) => vec![task.segment_id],
        TaskOutput::Sorted(_) | TaskOutput::Index(_) | TaskOutput::Compacted(_) => Vec::new(),
    }
}
