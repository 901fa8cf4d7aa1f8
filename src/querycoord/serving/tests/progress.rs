//! Tests of how the leader follows orders and recoveries.

use std::time::{Duration, Instant};

use super::super::order::{Order, Purpose};
use super::super::recovery::Recoveries;
use super::super::report::Summary;
use super::super::runs::Runs;

fn load(segment: i64, purpose: Purpose) -> Order {
    Order::Load { segment, channel: "v".into(), worker: 2, delegator: 1, replica: 0, purpose }
}

#[test]
fn a_missing_segment_overtakes_the_loads_that_wait() {
    let mut runs = Runs::default();
    (0..40).for_each(|segment| assert!(!runs.add(7, &load(segment, Purpose::First))));
    assert_eq!(std::iter::from_fn(|| runs.take()).count(), 32);
    runs.add(7, &load(99, Purpose::Missing));
    assert_eq!(runs.take(), None);
    runs.ended(7, &load(0, Purpose::First), Ok(()));
    assert_eq!(runs.take(), Some((7, load(99, Purpose::Missing))));
    runs.remove_node(1);
    assert_eq!((runs.loading(2), runs.all().len()), (0, 0));
}

#[test]
fn a_collection_loads_while_another_has_all_places() {
    let mut runs = Runs::default();
    (0..2000).for_each(|segment| _ = runs.add(7, &load(segment, Purpose::Missing)));
    assert_eq!(std::iter::from_fn(|| runs.take()).count(), 32);
    (5000..5002).for_each(|segment| _ = runs.add(8, &load(segment, Purpose::First)));
    runs.add(9, &load(6000, Purpose::Balance));
    for segment in 5000..5002 {
        assert_eq!((runs.take(), runs.take()), (Some((8, load(segment, Purpose::First))), None));
        runs.ended(8, &load(segment, Purpose::First), Ok(()));
    }
    assert_eq!((runs.take(), runs.loading(2)), (None, 2001));
}

#[test]
fn an_order_is_complete_when_both_nodes_have_reported_after_it() {
    let (mut runs, before) = (Runs::default(), Instant::now() - Duration::from_millis(1));
    runs.add(7, &load(1, Purpose::Fresh));
    let (_, order) = runs.take().unwrap();
    runs.ended(7, &order, Ok(()));
    assert!(runs.confirm(2, before).is_empty() && runs.confirm(1, Instant::now()).is_empty());
    assert_eq!(runs.busy(7), [(order.key(), Some(2))].into());
    assert_eq!(runs.confirm(2, Instant::now()), [7]);
    assert!(!runs.concerns(7));
}

#[test]
fn a_recovery_passes_its_states_and_names_what_failed() {
    let (mut all, state) = (Recoveries::default(), |all: &Recoveries| all.list()[0].state.clone());
    all.suspect(2, "silent".into(), 10);
    assert_eq!(state(&all), "Detecting");
    all.confirm(2, "dead", &Summary { collections: [(7, 0), (8, 0)].into(), ..Summary::default() }, 11);
    all.observe(7, |_| false, Some(&"no memory".to_owned()), 12);
    assert_eq!(state(&all), "Planning");
    all.observe(8, |_| false, None, 13);
    assert_eq!(state(&all), "Executing");
    all.observe(8, |_| true, None, 14);
    assert_eq!(state(&all), "PartiallyFailed");
    assert_eq!(all.list()[0].failures, ["collection 7: no memory"]);
    all.observe(7, |_| true, None, 15);
    let done = &all.list()[0];
    assert_eq!((done.state.as_str(), done.detected_ms, done.planned_ms, done.completed_ms), ("Completed", 10, 13, 15));
}
