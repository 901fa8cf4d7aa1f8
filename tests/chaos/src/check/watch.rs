//! Checks each watcher's events against the acknowledged writes and against the other watchers' events.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Checker, Violation};

/// One event: a value was put, or the key was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub revision: i64,
    pub key: String,
    pub value: Option<u64>,
}

/// An acknowledged write and its revision.
pub type Write = Event;

/// Checks that one watcher's events have strictly increasing revisions, across all of its streams. In this workload,
/// every revision changes exactly one key.
pub fn check_ordered(watcher: &str, events: &[Event]) -> Vec<Violation> {
    let error = events.windows(2).find_map(|pair| match pair {
        [first, next] if next.revision == first.revision => Some(format!("{next:?} twice")),
        [first, next] if next.revision < first.revision => Some(format!("{next:?} after {first:?}")),
        _ => None,
    });
    error.map(|message| Checker::Watch.violation(format!("watcher {watcher}: {message}"))).into_iter().collect()
}

/// Checks that no acknowledged write up to `up_to` is missing or different.
pub fn check_complete(watcher: &str, events: &[Event], writes: &[Write], up_to: i64) -> Vec<Violation> {
    let seen: BTreeMap<i64, &Event> = events.iter().map(|event| (event.revision, event)).collect();
    let error =
        writes.iter().filter(|write| write.revision <= up_to).find_map(|write| match seen.get(&write.revision) {
            None => Some(format!("a gap: {write:?} was acknowledged but not received")),
            Some(event) if *event != write => Some(format!("{event:?} was received where {write:?} was acknowledged")),
            Some(_) => None,
        });
    error.map(|message| Checker::Watch.violation(format!("watcher {watcher}: {message}"))).into_iter().collect()
}

/// Checks that two watchers of the same keys received the same events up to `up_to`.
pub fn check_same(first: (&str, &[Event]), other: (&str, &[Event]), up_to: i64) -> Vec<Violation> {
    let prefix = |events: &[Event]| events.iter().filter(|event| event.revision <= up_to).cloned().collect::<Vec<_>>();
    let left = prefix(first.1);
    let right = prefix(other.1);
    let index = left.iter().zip(&right).position(|(left, right)| left != right);
    let index = index.or_else(|| (left.len() != right.len()).then(|| left.len().min(right.len())));
    let error = index.map(|index| {
        let left = left.get(index);
        let right = right.get(index);
        Checker::Watch
            .violation(format!("watchers differ: {} received {left:?} where {} received {right:?}", first.0, other.0))
    });
    error.into_iter().collect()
}

/// Checks that no value is put at two revisions, because every value is written by one call.
pub fn check_exactly_once(watcher: &str, events: &[Event]) -> Vec<Violation> {
    let mut puts: HashMap<u64, &Event> = HashMap::new();
    for event in events {
        if let Some(value) = event.value
            && let Some(earlier) = puts.insert(value, event)
            && earlier.revision != event.revision
        {
            return vec![
                Checker::ExactlyOnce
                    .violation(format!("watcher {watcher}: one call, two writes: {earlier:?} and {event:?}")),
            ];
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(revision: i64, value: u64) -> Event {
        Event { revision, key: "k".into(), value: Some(value) }
    }

    #[test]
    fn repetition_disorder_gap_and_difference_are_reported() {
        let good = [event(1, 10), event(2, 20), event(4, 40)];
        assert!(check_ordered("w", &good).is_empty() && check_complete("w", &good, &good, 4).is_empty());
        assert!(check_ordered("w", &[event(1, 10), event(1, 10)])[0].message.contains("twice"));
        assert!(check_ordered("w", &[event(2, 10), event(1, 10)])[0].message.contains("after"));
        assert!(check_complete("w", &good, &[event(3, 30)], 4)[0].message.contains("gap"));
        assert!(check_complete("w", &good, &[event(3, 30)], 2).is_empty(), "not yet");
        assert!(check_complete("w", &good, &[event(2, 21)], 4)[0].message.contains("where"));
        assert!(check_exactly_once("w", &[event(1, 10), event(2, 10)])[0].message.contains("two writes"));
        assert!(check_exactly_once("w", &good).is_empty());
    }

    proptest! {
        #[test]
        fn any_lost_or_repeated_event_is_reported(
            revisions in proptest::collection::btree_set(1..500i64, 2..40),
            index in any::<prop::sample::Index>(),
        ) {
            let all: Vec<Event> = revisions.iter().map(|revision| event(*revision, *revision as u64)).collect();
            prop_assert!(check_ordered("w", &all).is_empty() && check_complete("w", &all, &all, 500).is_empty());
            prop_assert!(check_same(("a", &all), ("b", &all), 500).is_empty());
            let index = index.index(all.len());
            let mut lost = all.clone();
            lost.remove(index);
            prop_assert!(!check_complete("w", &lost, &all, 500).is_empty());
            prop_assert!(!check_same(("a", &all), ("b", &lost), 500).is_empty());
            let mut doubled = all.clone();
            doubled.insert(index, all[index].clone());
            prop_assert!(!check_ordered("w", &doubled).is_empty());
        }
    }
}
