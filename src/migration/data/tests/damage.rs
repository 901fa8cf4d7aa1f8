//! Tests importing the incorrect values and missing keys that older Milvus versions leave behind.

use proptest::prelude::*;

use super::*;
use crate::keys::TOMBSTONE;
use crate::testing::{key, paths, seeded_config};

fn position_at(timestamp: Option<u64>) -> Option<MsgPosition> {
    timestamp.map(|timestamp| MsgPosition { channel_name: VCHANNEL.into(), timestamp, ..MsgPosition::default() })
}

/// Returns one binlog for each `(start, length)` time span.
fn binlogs_for(spans: &[(u64, u64)]) -> FieldBinlog {
    let log = |(from, length): &(u64, u64)| Binlog {
        timestamp_from: *from,
        timestamp_to: from + length,
        ..field_binlog(0, 7).binlogs.remove(0)
    };
    FieldBinlog { binlogs: spans.iter().map(log).collect(), ..field_binlog(0, 0) }
}

fn position() -> impl Strategy<Value = Option<u64>> {
    prop::option::of(prop_oneof![4 => 1..60_u64, 1 => Just(0), 1 => Just(u64::MAX)])
}

fn spans() -> impl Strategy<Value = Vec<(u64, u64)>> {
    prop::collection::vec((1..50_u64, 0..9_u64), 1..4)
}

proptest! {
    #![proptest_config(seeded_config(12))]

    /// Compactions and query nodes use these positions to decide which rows a delete applies to.
    #[test]
    fn positions_enclose_all_rows_and_deletes(
        segments in prop::collection::vec((any::<bool>(), position(), position(), spans()), 40),
    ) {
        let mut keys = recorded();
        for (id, (is_l0, start, end, spans)) in (1..).zip(&segments) {
            let (level, prefix) =
                if *is_l0 { (SegmentLevel::L0, path::DELTALOGS) } else { (SegmentLevel::L1, path::BINLOGS) };
            let info = SegmentInfo { level: level.into(), ..flushed(id, &[]) };
            let start_position = position_at(*start);
            let dml_position = position_at(*end);
            put_segment(&mut keys, &SegmentInfo { start_position, dml_position, ..info });
            put_binlogs(&mut keys, prefix, id, &binlogs_for(spans));
        }
        let (world, report) = run_import(&keys);
        let mut changed = 0;
        for (id, (_, start, end, spans)) in (1..).zip(&segments) {
            let encloses = |start: u64, end: u64| {
                start > 0 && end < u64::MAX && spans.iter().all(|(from, length)| start <= *from && from + length <= end)
            };
            let row = row(&world, id);
            prop_assert!(encloses(row.begin_ts(), row.end_ts().unwrap_or(0)), "{row:?}");
            changed += u32::from(!encloses(start.unwrap_or(0), end.unwrap_or(0)));
        }
        assert_mentions(&report.changed, &format!("no delete misses its rows: {changed},"));
        let again = crate::testing::report(&run_export(&world).0).changed.lines;
        prop_assert!(again.iter().all(|line| !line.starts_with("Segments")), "{again:?}");
    }

    #[test]
    fn the_report_counts_all_rows_despite_lost_keys(lost in prop::collection::vec(any::<prop::sample::Index>(), 1..6)) {
        let mut keys = recorded();
        let prefixes = ["root-coord/database/", "root-coord/partitions/", path::SEGMENTS];
        let candidates = prefixes.map(|prefix| paths(&keys, prefix)).concat();
        for index in lost.iter() {
            keys.remove(&key(index.get::<String>(&candidates)));
        }
        let report = report(&keys);
        // Each of the 2700 rows is in an unsorted segment and in a sorted one. 100 belong to a dropped collection.
        prop_assert_eq!(report.rows.values().sum::<u64>(), 5400);
        if report.rows.get("are moved") != Some(&2600) {
            assert_mentions(&report.changed, "`roostctl gc release` deletes");
        }
    }
}

#[test]
fn a_healthy_cluster_needs_no_repair() {
    let report = report(&recorded());
    assert_eq!(report.rows["are moved"], 2600);
    assert!(report.changed.lines.iter().all(|line| !line.contains("egments")), "{:?}", report.changed);
}

#[test]
fn the_rows_of_a_collection_that_has_lost_its_key_are_named() {
    let mut keys = recorded();
    put(&mut keys, &format!("root-coord/database/collection-info/1/{COLLECTION}"), TOMBSTONE.to_vec());
    assert_mentions(&report(&keys).changed, &format!("{COLLECTION} does not exist, but has 2 segments with 1500 rows"));
}

#[test]
fn rows_are_recounted_only_if_binlogs_have_counts() {
    let mut keys = keys_with(&[1, 2, 3].map(|id| SegmentInfo { num_of_rows: 2 * ROWS, ..flushed(id, &[]) }));
    put_binlogs(&mut keys, path::BINLOGS, 1, &field_binlog(0, 7));
    let mut partly = binlogs_for(&[(0, 0), (0, 0)]);
    partly.binlogs[0].entries_num = 0;
    put_binlogs(&mut keys, path::BINLOGS, 2, &partly);
    let (world, report) = run_import(&keys);
    assert_eq!([1, 2].map(|id| row(&world, id).rows), [ROWS, 2 * ROWS]);
    assert_eq!(report.rows[crate::data::tally::OVERCOUNTED], 2000);
    assert_mentions(&report.changed, "row counts from their binlogs: 1, such as 1.");
    assert_mentions(&report.changed, "some of their binlogs have none: 1, such as 2.");
    assert_mentions(&report.changed, "4000 rows (such as 3) that name no files");
}

#[test]
fn the_sample_of_files_is_bounded_and_has_only_live_ones() {
    let mut keys = recorded();
    for id in 1..TEST_ID_LIMIT {
        let info = SegmentInfo {
            binlogs: vec![field_binlog(0, 1), field_binlog(1, 2), field_binlog(101, 3)],
            ..flushed(id, &[])
        };
        put_segment(&mut keys, &if id % 4 == 0 { compacted(info) } else { info });
    }
    let sample = report(&keys).needs.files;
    assert_eq!((sample.segments().count(), sample.files().len()), (500, 1000));
    assert!(sample.segments().all(|id| id > TEST_ID_LIMIT || id % 4 != 0));
}
