//! Lets the collections in use recover before the others begin.
//!
//! The order of loads alone does not achieve that after a restart of all nodes. A collection also needs its WAL, and a
//! streaming node opens that far more slowly while loads keep it and the object store busy.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Limits what a collection that cannot recover costs the others.
const DURATION_MAX: Duration = Duration::from_secs(10);
/// A streaming node that keeps crashing must not hold loads back for most of the time.
const INTERVAL_MIN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct RecoveryHeadStart {
    began: Option<Instant>,
    /// The collections that are being searched, and that no replica serves.
    awaited: BTreeSet<i64>,
}

impl RecoveryHeadStart {
    pub fn begin(&mut self, now: Instant) {
        self.began = self.began.filter(|began| now < *began + INTERVAL_MIN).or(Some(now));
    }

    pub fn set_awaited(&mut self, collection: i64, is_awaited: bool) {
        _ = if is_awaited { self.awaited.insert(collection) } else { self.awaited.remove(&collection) };
    }

    pub fn is_active(&self, now: Instant) -> bool {
        !self.awaited.is_empty() && self.began.is_some_and(|began| now < began + DURATION_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_that_never_recovers_delays_others_for_ten_seconds_a_minute() {
        let mut head_start = RecoveryHeadStart::default();
        let start = Instant::now();
        head_start.set_awaited(7, true);
        assert!(!head_start.is_active(start));
        let active = (0..120).filter(|second| {
            let now = start + Duration::from_secs(*second);
            head_start.begin(now);
            head_start.is_active(now)
        });
        assert_eq!(Vec::from_iter(active), Vec::from_iter((0..10).chain(60..70)));
    }
}
