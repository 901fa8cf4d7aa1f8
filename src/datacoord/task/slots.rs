//! Computes how many data node slots a task needs, from the settings and the input size.

use roost_config::TasksConfig;
use roost_state_machine::pb::store::TaskKind;

const MIB: u64 = 1 << 20;

/// `bytes` is the in-memory size of the indexed field for an index build, and of the whole segment otherwise.
pub(super) fn slots(settings: &TasksConfig, kind: TaskKind, is_vector: bool, bytes: u64) -> i64 {
    let count = match kind {
        TaskKind::Index if is_vector => by_size(settings.index_slots, bytes, [4, 16, 64]),
        TaskKind::Index => by_size(settings.scalar_index_slots, bytes, [4, 16, 64]),
        TaskKind::Json => by_size(settings.statistics_slots, bytes.saturating_mul(2), [2, 4, 8]),
        TaskKind::Merge => settings.merge_slots,
        TaskKind::Cluster => settings.clustering_slots,
        TaskKind::Sort | TaskKind::Text | TaskKind::L0Compaction | TaskKind::Unspecified => {
            by_size(settings.statistics_slots, bytes, [2, 4, 8])
        }
    };
    count.max(1)
}

/// Returns the slots of an L0 compaction with `rows` deletes.
pub(super) fn l0_slots(settings: &TasksConfig, rows: i64) -> i64 {
    (settings.level0_slots.saturating_mul(rows) / i64::from(settings.delete_batch.max(1))).max(1)
}

/// Scales `full`, the slots per 512 MiB. `divisors` apply to smaller inputs: from 100 MiB, from 10 MiB, and below.
fn by_size(full: i64, bytes: u64, divisors: [i64; 3]) -> i64 {
    let [large, medium, small] = divisors;
    match bytes / MIB {
        size @ 512.. => full.saturating_mul(i64::try_from(size / 512).unwrap_or(i64::MAX)),
        100.. => full / large,
        10.. => full / medium,
        _ => full / small,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_segments_take_more() {
        for (kind, is_vector, mib, expected) in [
            (TaskKind::Sort, false, 0, 1),
            (TaskKind::Sort, false, 20, 2),
            (TaskKind::Sort, false, 200, 4),
            (TaskKind::Sort, false, 1100, 16),
            (TaskKind::Json, false, 60, 4),
            (TaskKind::Index, true, 0, 1),
            (TaskKind::Index, true, 20, 4),
            (TaskKind::Index, true, 200, 16),
            (TaskKind::Index, true, 1600, 192),
            (TaskKind::Index, false, 20, 1),
            (TaskKind::Merge, false, 900, 4),
            (TaskKind::Cluster, false, 0, 65_535),
        ] {
            assert_eq!(slots(&TasksConfig::default(), kind, is_vector, mib * MIB), expected, "{kind:?} of {mib} MiB");
        }
        assert_eq!([0, 200, 300, 5000].map(|rows| l0_slots(&TasksConfig::default(), rows)), [1, 1, 2, 40]);
    }
}
