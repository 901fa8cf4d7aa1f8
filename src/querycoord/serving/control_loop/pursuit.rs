//! Finishes one target before the next is taken. Under steady writes a newer target is always at hand, and a delegator
//! that needed the newest one whole would never switch.

use std::time::{Duration, Instant};

use super::super::target::{Change, Target};

/// A target gives way to a newer one after this time, even if its loads still run (Milvus: the same).
const TARGET_KEPT_MAX: Duration = Duration::from_secs(300);

/// How far the delegators of one collection are behind its segments.
#[derive(Default)]
pub(super) struct TargetPursuit {
    /// Whether orders bring the nodes closer to the target, according to the last plan.
    is_advancing: bool,
    /// When the oldest change was seen that the target has and that some delegator does not search yet.
    unsearched_since: Option<Instant>,
    /// When the oldest change was seen that the target lacks.
    postponed_since: Option<Instant>,
}

impl TargetPursuit {
    /// Decides whether the new target of the same load must wait for the old one. Only segments may wait: callers wait
    /// for partitions, and a node's index that the target lacks counts as dropped.
    pub fn postpones(&mut self, old: &Target, new: &Target) -> bool {
        let postpones = self.is_advancing
            && old.made.elapsed() < TARGET_KEPT_MAX
            && old.partitions == new.partitions
            && old.indexes == new.indexes
            && old.change_to(new) == Change::Segments;
        if postpones {
            self.postponed_since.get_or_insert_with(Instant::now);
        }
        postpones
    }

    /// Notes that the newest target is taken. `is_new` says whether delegators must switch to it.
    pub fn take_newest(&mut self, is_new: bool) {
        self.give_way();
        if is_new {
            self.unsearched_since.get_or_insert_with(Instant::now);
        }
    }

    /// Lets the next target replace this one. Returns whether one has been postponed.
    pub fn give_way(&mut self) -> bool {
        self.is_advancing = false;
        let postponed = self.postponed_since.take();
        self.unsearched_since = self.unsearched_since.or(postponed);
        postponed.is_some()
    }

    /// Notes the result of a plan. Returns whether a postponed target is due now.
    pub fn follow(&mut self, is_advancing: bool, is_searched: bool) -> bool {
        if is_searched {
            self.unsearched_since = None;
        }
        self.is_advancing = is_advancing;
        !is_advancing && self.give_way()
    }

    /// Returns the age of the oldest change that some searches miss.
    pub fn lag(&self) -> Duration {
        self.unsearched_since.or(self.postponed_since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}
