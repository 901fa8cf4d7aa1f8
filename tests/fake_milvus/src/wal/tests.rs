//! Tests the fencing and the bounds of WALs.

use std::time::Duration;

use super::*;

impl Wals {
    /// Returns WALs that need no coordinator.
    pub fn with_ticks(fenced: bool) -> Self {
        let wals = Wals::new(fenced);
        wals.ticks().grant(1..u64::MAX, Duration::from_secs(3600));
        wals
    }
}

fn message() -> Message {
    Message { payload: b"row".to_vec(), ..Message::default() }
}

fn epochs(wals: &Wals) -> Vec<(i64, i64, u64, u64)> {
    let epochs = wals.describe("", 0).into_iter().flat_map(|wal| wal.epochs);
    epochs.map(|epoch| (epoch.term, epoch.server_id, epoch.first_offset, epoch.accepted)).collect()
}

#[test]
fn a_tick_reaches_its_barrier() {
    let barrier = "zzzzzzzzzzzz";
    let flush = Message { properties: [("_btt".to_owned(), barrier.to_owned())].into(), ..message() };
    let record = Wals::with_ticks(true).open("dml_0", 2, 7).unwrap().append(2, 7, flush).unwrap();
    assert!(record.time_tick >= u64::from_str_radix(barrier, 36).unwrap());
}

#[test]
fn a_newer_term_ends_the_older_ones() {
    let wals = Wals::with_ticks(true);
    let old = wals.open("dml_0", 2, 7).unwrap();
    assert_eq!(old.append(2, 7, message()).unwrap().offset, 0);
    assert_eq!(old.append(2, 7, message()).unwrap().offset, 1);
    let new = wals.open("dml_0", 3, 8).unwrap();
    assert_eq!(old.append(2, 7, message()).unwrap_err().code, StreamingCode::ChannelFenced);
    assert_eq!(new.append(3, 8, message()).unwrap().offset, 2);
    assert_eq!(wals.open("dml_0", 2, 7).unwrap_err().code, StreamingCode::ChannelFenced);
    assert_eq!(epochs(&wals), [(2, 7, 0, 2), (3, 8, 2, 1)]);
    assert!(wals.violations().is_empty(), "a late owner is nobody's fault");
}

#[test]
fn one_term_has_one_owner() {
    let wals = Wals::with_ticks(true);
    wals.open("dml_0", 2, 7).unwrap();
    wals.open("dml_0", 2, 7).unwrap();
    assert_eq!(wals.open("dml_0", 2, 8).unwrap_err().code, StreamingCode::ChannelFenced);
    assert_eq!(wals.violations(), ["dml_0: term 2 was given to node 8, node 7 has it"]);
    assert_eq!(epochs(&wals), [(2, 7, 0, 0)]);
}

#[test]
fn unfenced_wal_accepts_and_records_stale_terms() {
    let wals = Wals::with_ticks(false);
    let wal = wals.open("dml_0", 3, 8).unwrap();
    wal.append(3, 8, message()).unwrap();
    wal.append(2, 7, message()).unwrap();
    assert_eq!(epochs(&wals), [(3, 8, 0, 1), (2, 7, 1, 1)]);
}

#[test]
fn time_ticks_increase_and_old_messages_are_evicted() {
    let wals = Wals::with_ticks(true);
    let wal = wals.open("dml_0", 1, 7).unwrap();
    let count = WAL_MESSAGES_MAX + 10;
    let ticks: Vec<u64> = (0..count).map(|_| wal.append(1, 7, message()).unwrap().time_tick).collect();
    assert!(ticks.is_sorted_by(|a, b| a < b));
    let read = wal.records(0, usize::MAX);
    assert_eq!((read.len(), read[0].offset), (WAL_MESSAGES_MAX, 10));
    let large = Message { payload: vec![0; WAL_BYTES_MAX + 1], ..Message::default() };
    wal.append(1, 7, large).unwrap();
    assert_eq!(wal.records(0, usize::MAX).len(), 1, "the last one is always kept");
    assert_eq!(wal.records(count as u64 + 1, 5).len(), 0);
}

#[test]
fn names_and_their_number_are_bounded() {
    let wals = Wals::with_ticks(true);
    for name in [String::new(), "x".repeat(limits::NAME_BYTES_MAX + 1)] {
        assert_eq!(wals.open(&name, 1, 1).unwrap_err().code, StreamingCode::InvaildArgument);
    }
    for number in 0..limits::WALS_MAX {
        wals.get(&number.to_string()).unwrap();
    }
    assert_eq!(wals.get("one more").unwrap_err().code, StreamingCode::ResourceAcquired);
}
