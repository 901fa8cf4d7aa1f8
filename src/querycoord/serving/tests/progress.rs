//! Tests of how the leader tracks actions and recoveries.

use std::time::{Duration, Instant};

use super::super::action::{Action, LoadCause};
use super::super::recovery::RecoveryTracker;
use super::super::report::ReportSummary;
use super::super::tracker::ActionTracker;

fn load(segment: i64, cause: LoadCause) -> Action {
    Action::Load { segment, channel: "v".into(), worker: 2, delegator: 1, replica: 0, cause }
}

#[test]
fn a_missing_segment_overtakes_the_loads_that_wait() {
    let mut tracker = ActionTracker::default();
    for segment in 0..40 {
        assert!(!tracker.add(7, &load(segment, LoadCause::Initial)));
    }
    assert_eq!(std::iter::from_fn(|| tracker.pop_ready()).count(), 32);
    tracker.add(7, &load(99, LoadCause::Missing));
    assert_eq!(tracker.pop_ready(), None);
    tracker.record_result(7, &load(0, LoadCause::Initial), Ok(()));
    assert_eq!(tracker.pop_ready(), Some((7, load(99, LoadCause::Missing))));
    tracker.remove_node(1);
    assert_eq!((tracker.backlog(2), tracker.all().len()), (0, 0));
}

#[test]
fn a_collection_loads_while_another_holds_all_slots() {
    let mut tracker = ActionTracker::default();
    for segment in 0..2000 {
        _ = tracker.add(7, &load(segment, LoadCause::Missing));
    }
    assert_eq!(std::iter::from_fn(|| tracker.pop_ready()).count(), 32);
    for segment in 5000..5002 {
        _ = tracker.add(8, &load(segment, LoadCause::Initial));
    }
    tracker.add(9, &load(6000, LoadCause::Balance));
    for segment in 5000..5002 {
        assert_eq!((tracker.pop_ready(), tracker.pop_ready()), (Some((8, load(segment, LoadCause::Initial))), None));
        tracker.record_result(8, &load(segment, LoadCause::Initial), Ok(()));
    }
    assert_eq!((tracker.pop_ready(), tracker.backlog(2)), (None, 2001));
}

#[test]
fn an_action_is_complete_when_both_nodes_have_reported_after_it() {
    let mut tracker = ActionTracker::default();
    let before = Instant::now() - Duration::from_millis(1);
    tracker.add(7, &load(1, LoadCause::Fresh));
    let (_, action) = tracker.pop_ready().unwrap();
    tracker.record_result(7, &action, Ok(()));
    assert!(tracker.confirm(2, before).is_empty() && tracker.confirm(1, Instant::now()).is_empty());
    assert_eq!(tracker.busy_keys(7), [(action.key(), Some(2))].into());
    assert_eq!(tracker.confirm(2, Instant::now()), [7]);
    assert!(!tracker.has_pending(7));
}

#[test]
fn a_recovery_passes_its_states_and_names_what_failed() {
    let state = |all: &RecoveryTracker| all.list(0)[0].state.clone();
    let mut all = RecoveryTracker::default();
    all.suspect(2, "silent".into(), 10);
    assert_eq!(state(&all), "Detecting");
    all.confirm(2, "dead", &ReportSummary { collections: [(7, 0), (8, 0)].into(), ..ReportSummary::default() }, 11);
    all.observe(7, |_| false, Some(&"no memory".to_owned()), 12);
    assert_eq!(state(&all), "Planning");
    all.observe(8, |_| false, None, 13);
    assert_eq!(state(&all), "Executing");
    all.observe(8, |_| true, None, 14);
    assert_eq!(state(&all), "PartiallyFailed");
    assert_eq!(all.list(0)[0].failures, ["collection 7: no memory"]);
    all.observe(7, |_| true, None, 15);
    let done = &all.list(0)[0];
    assert_eq!((done.state.as_str(), done.detected_ms, done.planned_ms, done.completed_ms), ("Completed", 10, 13, 15));
}

#[test]
fn collections_are_recovered_in_the_order_of_their_use_and_each_to_its_end() {
    let mut tracker = ActionTracker::default();
    let start = Instant::now();
    let plan = |tracker: &mut ActionTracker| {
        for segment in 0..6 {
            _ = tracker.add(7 + segment % 3, &load(segment, LoadCause::Missing));
        }
    };
    for (seconds, collection) in [(0, 9), (1, 8), (2, 9)] {
        plan(&mut tracker);
        tracker.rank(collection, Some(start + Duration::from_secs(seconds)));
    }
    plan(&mut tracker);
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| Some(tracker.pop_ready()?.0))), [9, 9, 8, 8, 7, 7]);
}

#[test]
fn the_time_left_follows_the_pace_since_the_first_recovered_collection() {
    let mut recoveries = RecoveryTracker::default();
    let summary = ReportSummary { collections: (0..5).map(|id| (id, 0)).collect(), ..ReportSummary::default() };
    recoveries.confirm(2, "it has died", &summary, 0);
    for id in 0..5 {
        recoveries.observe(id, |_| id == 0, None, 60_000);
    }
    assert_eq!(recoveries.list(61_000)[0].time_left_ms, None);
    recoveries.observe(1, |_| true, None, 62_000);
    assert_eq!(recoveries.list(62_000)[0].time_left_ms, Some(6000));
}

#[test]
fn unsearched_collections_wait_until_the_searched_ones_answer() {
    let mut tracker = ActionTracker::default();
    tracker.head_start.begin(Instant::now());
    tracker.rank(8, Some(Instant::now()));
    for collection in [7, 8] {
        tracker.set_unserved(collection, true);
        tracker.add(collection, &load(collection, LoadCause::Missing));
    }
    let started = |tracker: &mut ActionTracker| Vec::from_iter(std::iter::from_fn(|| Some(tracker.pop_ready()?.0)));
    tracker.add(9, &load(9, LoadCause::Fresh));
    assert_eq!(started(&mut tracker), [8, 9]);
    tracker.set_unserved(8, false);
    assert_eq!(started(&mut tracker), [7]);
}

#[test]
fn a_node_that_refuses_one_of_several_loads_gets_fewer_at_once() {
    let mut tracker = ActionTracker::default();
    let load = |segment| load(segment, LoadCause::Initial);
    let start = |tracker: &mut ActionTracker| std::iter::from_fn(|| tracker.pop_ready()).count();
    for segment in 0..40 {
        _ = tracker.add(7, &load(segment));
    }
    assert_eq!(start(&mut tracker), 32);
    assert!((2..32).all(|segment| tracker.throttle(7, &load(segment))));
    assert_eq!(start(&mut tracker), 0);
    tracker.record_result(7, &load(0), Ok(()));
    assert_eq!(start(&mut tracker), 1);
    assert!([1, 32].into_iter().all(|segment| tracker.throttle(7, &load(segment))));
    assert!(!tracker.has_failed(7));
    assert_eq!(start(&mut tracker), 1);
    assert!(!tracker.throttle(7, &load(33)), "it ran alone");
}
