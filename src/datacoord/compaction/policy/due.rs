//! Says why a segment must be rewritten, whatever its size. The planner, manual compactions and the explanation for
//! operators all ask here.

use roost_config::CompactionConfig;

use crate::compaction::summary::Segment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::compaction) enum Due {
    Backfill,
    Expiry,
    Deletes,
    StaleIndex,
}

/// Returns the most urgent reason for a rewrite.
pub(in crate::compaction) fn why_due(segment: &Segment, settings: &CompactionConfig, now_ms: u64) -> Option<Due> {
    let has_many_deletes = segment.deltalogs > settings.rewrite_delete_logs
        || segment.delete_bytes > settings.rewrite_delete_bytes
        || (segment.deleted_rows > 0 && segment.deleted_rows as f64 / segment.rows as f64 >= settings.rewrite_ratio);
    let reasons = [
        (Due::Backfill, segment.needs_backfill),
        (Due::Expiry, segment.expires_ms <= now_ms),
        (Due::Deletes, has_many_deletes),
        (Due::StaleIndex, segment.has_stale_index),
    ];
    reasons.into_iter().find_map(|(reason, applies)| applies.then_some(reason))
}

/// Whether the segment must not be merged with others. A clustered one would lose its key locality. And a plan may have
/// to leave out the function that one input lacks, so that the other inputs would lose its output.
pub(super) fn stays_alone(segment: &Segment) -> bool {
    segment.clustered || segment.needs_backfill
}
