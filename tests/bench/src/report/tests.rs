//! Tests of the report's medians, target checks and footnotes.

use super::*;

const RATE: Metric = Metric { workload: "w", clients: 1, unit: "/s", goal: Goal::RatioAtLeast(2.0) };

#[test]
fn the_ratio_is_the_median_of_the_rounds_not_the_ratio_of_medians() {
    let mut report = Report::default();
    for (round, ours, theirs) in [(1, 10.0, 10.0), (2, 30.0, 10.0), (3, 40.0, 20.0)] {
        report.add(round, Side::Roost, vec![Sample::new(RATE, ours)]);
        report.add(round, Side::Etcd, vec![Sample::new(RATE, theirs)]);
    }
    let entry = &report.entries()[0];
    assert_eq!((entry.ours, entry.theirs, entry.ratio, entry.met), (Some(30.0), Some(10.0), Some(2.0), Some(true)));
    assert!(report.table().contains("met"));
}

#[test]
fn an_error_in_one_round_of_three_misses_the_target() {
    let errors = Metric { goal: Goal::AlwaysZero, ..RATE };
    let mut report = Report::default();
    for (round, count, met) in [(1, 0.0, true), (2, 6.0, false), (3, 0.0, false)] {
        report.add(round, Side::Roost, vec![Sample::new(errors, count)]);
        assert_eq!(report.entries()[0].met, Some(met));
    }
}

#[test]
fn a_single_side_has_no_ratio() {
    let mut report = Report::default();
    report.add(1, Side::Roost, vec![Sample::new(RATE, 5.0)]);
    assert_eq!(report.entries()[0].met, None);
}

#[test]
fn the_peer_is_named_once_it_has_run() {
    let mut report = Report::new("etcd 3.7.1".to_owned(), 1);
    report.add(1, Side::Roost, vec![Sample::new(RATE, 5.0)]);
    assert!(!report.table().contains("3.7.1"));
    report.add(1, Side::Etcd, vec![Sample::new(RATE, 5.0)]);
    assert!(report.table().contains("Compared with etcd 3.7.1."));
    assert!(report.json().unwrap().contains(r#""peer": "etcd 3.7.1""#));
}

#[test]
fn rows_with_another_peer_are_marked() {
    let mut report = Report::new("etcd 3.7.1".to_owned(), 1);
    let other = Sample::new(Metric { workload: "other", ..RATE }, 5.0).with_peer("Milvus 2.6");
    report.add(1, Side::Etcd, vec![Sample::new(RATE, 5.0), other]);
    let table = report.table();
    assert!(table.contains("other [/s] *") && !table.contains("w [/s] *"));
    assert!(table.contains("Compared * with Milvus 2.6.") && table.contains("Compared with etcd 3.7.1."));
}

#[test]
fn a_log_that_was_not_purged_is_reported() {
    let mut report = Report::default();
    assert!(!report.table().contains("full log"));
    for (round, purged) in [(1, true), (2, false)] {
        report.add(round, Side::Roost, vec![Sample::new(RATE, 5.0).with_purged(Some(purged))]);
        report.add(round, Side::Etcd, vec![Sample::new(RATE, 5.0)]);
    }
    let footnotes: Vec<String> =
        report.table().lines().skip_while(|line| !line.contains("full log")).skip(1).map(str::to_owned).collect();
    assert_eq!(footnotes, ["NOT PURGED during the measurement: w, 1 clients, round 2"]);
}

#[test]
fn the_median_of_an_even_number_lies_between_the_middle_values() {
    assert_eq!(median([4.0, 1.0, 3.0, 2.0].into_iter()), Some(2.5));
    assert_eq!(median(std::iter::empty()), None);
}

#[test]
fn a_row_that_lacks_a_round_misses_its_target() {
    let mut report = Report::new(String::new(), 2);
    for (round, met) in [(1, false), (2, true)] {
        report.add(round, Side::Roost, vec![Sample::new(RATE, 30.0)]);
        report.add(round, Side::Etcd, vec![Sample::new(RATE, 10.0)]);
        assert_eq!(report.entries()[0].met, Some(met));
    }
}

#[test]
fn a_note_of_the_peer_is_shown_with_any_number_of_rounds() {
    let mut report = Report::default();
    for round in 1..=2 {
        report.add(round, Side::Etcd, vec![Sample::new(RATE, 120.0).with_note("or more")]);
        assert!(report.table().contains("(peer: or more)"));
    }
}
