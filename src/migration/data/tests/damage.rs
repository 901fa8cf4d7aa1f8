//! Wrong values and lost keys, as older versions of Milvus have left them.

use proptest::prelude::*;

use super::*;
use crate::keys::TOMBSTONE;
use crate::testing::{key, paths, seeded};

fn at(timestamp: Option<u64>) -> Option<MsgPosition> {
    timestamp.map(|timestamp| MsgPosition { channel_name: VCHANNEL.into(), timestamp, ..MsgPosition::default() })
}

/// Returns one log for each beginning and length of a span of time.
fn timed(spans: &[(u64, u64)]) -> FieldBinlog {
    let log = |(from, length): &(u64, u64)| Binlog {
        timestamp_from: *from,
        timestamp_to: from + length,
        ..logs(0, 7).binlogs.remove(0)
    };
    FieldBinlog { binlogs: spans.iter().map(log).collect(), ..logs(0, 0) }
}

fn position() -> impl Strategy<Value = Option<u64>> {
    prop::option::of(prop_oneof![4 => 1..60_u64, 1 => Just(0), 1 => Just(u64::MAX)])
}

fn spans() -> impl Strategy<Value = Vec<(u64, u64)>> {
    prop::collection::vec((1..50_u64, 0..9_u64), 1..4)
}

proptest! {
    #![proptest_config(seeded(12))]

    /// Compactions and query nodes choose the rows that a delete concerns by these positions.
    #[test]
    fn positions_enclose_all_rows_and_deletes(
        segments in prop::collection::vec((any::<bool>(), position(), position(), spans()), 40),
    ) {
        let mut keys = recorded();
        for (id, (is_l0, start, end, spans)) in (1..).zip(&segments) {
            let (level, folder) =
                if *is_l0 { (SegmentLevel::L0, path::DELTALOGS) } else { (SegmentLevel::L1, path::BINLOGS) };
            let info = SegmentInfo { level: level.into(), ..flushed(id, &[]) };
            put_segment(&mut keys, &SegmentInfo { start_position: at(*start), dml_position: at(*end), ..info });
            put_logs(&mut keys, folder, id, &timed(spans));
        }
        let (world, report) = imported(&keys);
        let mut changed = 0;
        for (id, (_, start, end, spans)) in (1..).zip(&segments) {
            let encloses = |start: u64, end: u64| {
                start > 0 && end < u64::MAX && spans.iter().all(|(from, length)| start <= *from && from + length <= end)
            };
            let row = row(&world, id);
            prop_assert!(encloses(row.begin_ts(), row.end_ts().unwrap_or(0)), "{row:?}");
            changed += u32::from(!encloses(start.unwrap_or(0), end.unwrap_or(0)));
        }
        assert_says(&report.changed, &format!("no delete misses its rows: {changed},"));
        let again = crate::testing::report(&exported(&world).0).changed.lines;
        prop_assert!(again.iter().all(|line| !line.starts_with("Segments")), "{again:?}");
    }

    #[test]
    fn no_row_leaves_the_report_with_a_lost_key(lost in prop::collection::vec(any::<prop::sample::Index>(), 1..6)) {
        let mut keys = recorded();
        let folders = ["root-coord/database/", "root-coord/partitions/", path::SEGMENTS];
        let candidates = folders.map(|folder| paths(&keys, folder)).concat();
        lost.iter().for_each(|index| _ = keys.remove(&key(index.get::<String>(&candidates))));
        let report = report(&keys);
        // Each of the 2700 rows is in an unsorted segment and in a sorted one. 100 belong to a dropped collection.
        prop_assert_eq!(report.rows.values().sum::<u64>(), 5400);
        if report.rows.get("are moved") != Some(&2600) {
            assert_says(&report.changed, "`roostctl gc release` deletes");
        }
    }
}

#[test]
fn a_sound_cluster_needs_no_repair() {
    let report = report(&recorded());
    assert_eq!(report.rows["are moved"], 2600);
    assert!(report.changed.lines.iter().all(|line| !line.contains("egments")), "{:?}", report.changed);
}

#[test]
fn the_rows_of_a_collection_that_has_lost_its_key_are_named() {
    let mut keys = recorded();
    put(&mut keys, &format!("root-coord/database/collection-info/1/{COLLECTION}"), TOMBSTONE.to_vec());
    assert_says(&report(&keys).changed, &format!("{COLLECTION} does not exist, but has 2 segments with 1500 rows"));
}

#[test]
fn rows_are_counted_from_the_logs_only_if_these_know_them() {
    let mut keys = with(&[1, 2, 3].map(|id| SegmentInfo { num_of_rows: 2 * ROWS, ..flushed(id, &[]) }));
    put_logs(&mut keys, path::BINLOGS, 1, &logs(0, 7));
    let mut partly = timed(&[(0, 0), (0, 0)]);
    partly.binlogs[0].entries_num = 0;
    put_logs(&mut keys, path::BINLOGS, 2, &partly);
    let (world, report) = imported(&keys);
    assert_eq!([1, 2].map(|id| row(&world, id).rows), [ROWS, 2 * ROWS]);
    assert_eq!(report.rows[crate::data::ledger::OVERCOUNTED], 2000);
    assert_says(&report.changed, "numbers of rows from their logs: 1, such as 1.");
    assert_says(&report.changed, "only some of their logs tell: 1, such as 2.");
    assert_says(&report.changed, "4000 rows (such as 3) that name no files");
}

#[test]
fn the_sample_of_files_is_bounded_and_has_only_live_ones() {
    let mut keys = recorded();
    for id in 1..OWN_IDS {
        let info = SegmentInfo { binlogs: vec![logs(0, 1), logs(1, 2), logs(101, 3)], ..flushed(id, &[]) };
        put_segment(&mut keys, &if id % 4 == 0 { compacted(info) } else { info });
    }
    let sample = report(&keys).needs.files;
    assert_eq!((sample.segments().count(), sample.files().len()), (500, 1000));
    assert!(sample.segments().all(|id| id > OWN_IDS || id % 4 != 0));
}
