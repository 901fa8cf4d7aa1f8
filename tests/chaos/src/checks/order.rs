//! Checks the order of allocated numbers, and of the events that watchers get.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::history::{Id, KeyEvent};

/// Timestamps, ids or revisions.
#[derive(Default)]
pub struct Numbers {
    /// The end of each range, by its start.
    given: BTreeMap<u64, u64>,
    highest: u64,
    /// The highest number that was known when each waiting call began.
    floors: BTreeMap<Id, u64>,
}

impl Numbers {
    pub fn call(&mut self, id: Id) {
        self.floors.insert(id, self.highest);
    }

    pub fn answer(&mut self, id: Id, numbers: Option<&Range<u64>>, is_ordered: bool) -> Result<(), String> {
        let (Some(floor), Some(numbers)) = (self.floors.remove(&id), numbers) else { return Ok(()) };
        if is_ordered && numbers.start < floor {
            return Err(format!("{numbers:?} came after {}", floor - 1));
        }
        self.highest = self.highest.max(numbers.end);
        if numbers.is_empty() {
            return Ok(());
        }
        if let Some((start, end)) = self.given.range(..numbers.end).next_back().filter(|(_, end)| **end > numbers.start)
        {
            return Err(format!("{numbers:?} overlaps {start}..{end}"));
        }
        self.given.insert(numbers.start, numbers.end);
        Ok(())
    }
}

/// In this test, each revision changes one key, and no value is written twice.
#[derive(Default)]
pub struct Watches {
    events: BTreeMap<i64, KeyEvent>,
    revisions_of_values: BTreeMap<u64, i64>,
    /// The revisions of which each watcher has had all events.
    covered: BTreeMap<Id, Range<i64>>,
}

impl Watches {
    pub fn begin(&mut self, watcher: Id, after: i64) {
        self.covered.insert(watcher, after + 1..after + 1);
    }

    pub fn wrote(&mut self, event: &KeyEvent) -> Result<(), String> {
        match self.events.insert(event.revision, event.clone()) {
            Some(known) if known != *event => return Err(format!("{known:?} is also {event:?}")),
            Some(_) => return Ok(()),
            None => {}
        }
        if let Some(earlier) = event.value.and_then(|value| self.revisions_of_values.insert(value, event.revision)) {
            return Err(format!("one call wrote both revision {earlier} and {event:?}"));
        }
        let passed = self.covered.iter().find(|(_, covered)| covered.contains(&event.revision));
        passed.map_or(Ok(()), |(watcher, _)| Err(format!("watcher {watcher} has missed {event:?}")))
    }

    pub fn watched(&mut self, watcher: Id, event: &KeyEvent) -> Result<(), String> {
        self.wrote(event)?;
        let Some(covered) = self.covered.get_mut(&watcher) else { return Ok(()) };
        let next = self.events.range(covered.end..).next().map(|(_, next)| next);
        if next != Some(event) {
            return Err(format!("watcher {watcher} got {event:?}, but after {covered:?} comes {next:?}"));
        }
        covered.end = event.revision + 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_calls_may_get_their_numbers_out_of_order() {
        let mut numbers = Numbers::default();
        for id in [1, 2, 3] {
            numbers.call(id);
        }
        assert!(numbers.answer(1, Some(&(10..20)), true).is_ok() && numbers.answer(2, Some(&(5..10)), true).is_ok());
        assert!(numbers.answer(3, Some(&(19..21)), true).is_err());
        numbers.call(4);
        assert!(numbers.answer(4, Some(&(1..2)), true).is_err());
    }

    #[test]
    fn a_gap_is_found_before_and_after_the_write_is_answered() {
        let event = |revision: i64| KeyEvent { revision, key: 1, value: Some(revision.unsigned_abs()) };
        let mut watches = Watches::default();
        watches.begin(1, 0);
        watches.watched(1, &event(2)).unwrap();
        assert!(watches.wrote(&event(1)).is_err() && watches.watched(1, &event(2)).is_err());
        watches.wrote(&event(3)).unwrap();
        assert!(watches.watched(1, &event(4)).is_err());
    }
}
