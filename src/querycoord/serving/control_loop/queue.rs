//! The queue of collections to check: changed collections first (round-robin), then those of the periodic full round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Default)]
pub(super) struct CheckQueue {
    pub changed: BTreeSet<i64>,
    pub round: BTreeSet<i64>,
    /// The last changed collection popped. It keeps a constantly changing collection from starving the others.
    cursor: i64,
    /// Scheduled checks by collection. `timers` holds the same entries ordered by time.
    due: BTreeMap<i64, Instant>,
    timers: BTreeSet<(Instant, i64)>,
}

impl CheckQueue {
    /// Schedules a check, unless an earlier one is scheduled.
    pub fn schedule(&mut self, id: i64, at: Instant) {
        let at = self.unschedule(id).map_or(at, |other| other.min(at));
        self.due.insert(id, at);
        self.timers.insert((at, id));
    }

    fn unschedule(&mut self, id: i64) -> Option<Instant> {
        self.due.remove(&id).inspect(|at| _ = self.timers.remove(&(*at, id)))
    }

    pub fn pop(&mut self, now: Instant) -> Option<i64> {
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.unschedule(id);
            self.changed.insert(id);
        }
        let changed = self.changed.range(self.cursor.saturating_add(1)..).next().or(self.changed.first()).copied();
        self.cursor = changed.unwrap_or(self.cursor);
        let id = changed.or(self.round.first().copied())?;
        self.changed.remove(&id);
        self.round.remove(&id);
        self.unschedule(id);
        Some(id)
    }

    pub fn next_due(&self, now: Instant) -> Option<Instant> {
        if self.changed.is_empty() && self.round.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(now)
        }
    }
}
