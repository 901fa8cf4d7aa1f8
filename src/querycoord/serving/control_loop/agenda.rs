//! The order in which collections are checked: changed ones first and in turn, then those of the periodic round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Default)]
pub(super) struct Agenda {
    pub changed: BTreeSet<i64>,
    pub round: BTreeSet<i64>,
    /// The last changed collection that was taken. One that changes all the time must not starve the others.
    last: i64,
    /// Checks that are due without a change, by collection and by time.
    due: BTreeMap<i64, Instant>,
    timers: BTreeSet<(Instant, i64)>,
}

impl Agenda {
    /// Schedules a check, unless an earlier one is scheduled.
    pub fn schedule(&mut self, id: i64, at: Instant) {
        let at = self.unschedule(id).map_or(at, |other| other.min(at));
        self.due.insert(id, at);
        self.timers.insert((at, id));
    }

    fn unschedule(&mut self, id: i64) -> Option<Instant> {
        self.due.remove(&id).inspect(|at| _ = self.timers.remove(&(*at, id)))
    }

    /// Takes the next collection to check.
    pub fn take(&mut self, now: Instant) -> Option<i64> {
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.unschedule(id);
            self.changed.insert(id);
        }
        let changed = self.changed.range(self.last.saturating_add(1)..).next().or(self.changed.first()).copied();
        self.last = changed.unwrap_or(self.last);
        let id = changed.or(self.round.first().copied())?;
        self.changed.remove(&id);
        self.round.remove(&id);
        self.unschedule(id);
        Some(id)
    }

    /// Returns when the next check is due.
    pub fn next_at(&self, now: Instant) -> Option<Instant> {
        if self.changed.is_empty() && self.round.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(now)
        }
    }
}
