//! What only the replay of old task commands needs.

use crate::state::catalog::param_key::METRIC_TYPE;
use crate::state::data::task::IndexCandidate;

/// Counts the values to index as apply versions before 10 do.
pub(crate) fn rows_without_nulls(candidate: &IndexCandidate<'_>) -> i64 {
    if candidate.index.param(METRIC_TYPE).is_none() {
        return candidate.segment.rows;
    }
    let logs = candidate.files.binlogs.iter().flat_map(|group| &group.binlogs);
    candidate.segment.rows.saturating_sub(logs.map(|log| candidate.null_count(log)).fold(0, i64::saturating_add))
}
