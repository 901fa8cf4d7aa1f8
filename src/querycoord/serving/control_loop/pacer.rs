//! Paces target updates, so that one target is fully loaded before the next is adopted. Under steady writes there is
//! always a newer target, and a delegator that had to load all of the newest one would never switch.

use std::time::{Duration, Instant};

use super::super::target::{QueryTarget, TargetChange};

/// After this time a newer target supersedes the current one, even if its loads are still running (as in Milvus).
const TARGET_AGE_MAX: Duration = Duration::from_secs(300);

/// Tracks how far a collection's delegators lag behind its segment changes.
#[derive(Default)]
pub(super) struct TargetPacer {
    /// Whether actions are making progress towards the target, according to the last plan.
    is_advancing: bool,
    /// The time of the oldest change that is in the target but not yet served by every delegator.
    lagging_since: Option<Instant>,
    /// The time of the oldest change that is not in the target yet.
    postponed_since: Option<Instant>,
}

impl TargetPacer {
    /// Decides whether `new` must wait until `old` is loaded. Only segment changes may be postponed: callers wait for
    /// partition changes, and a loaded index that is missing from the target would be treated as dropped.
    pub fn should_postpone(&mut self, old: &QueryTarget, new: &QueryTarget) -> bool {
        let postpone = self.is_advancing
            && old.created_at.elapsed() < TARGET_AGE_MAX
            && old.partitions == new.partitions
            && old.indexes == new.indexes
            && old.diff(new) == TargetChange::Segments;
        if postpone {
            self.postponed_since.get_or_insert_with(Instant::now);
        }
        postpone
    }

    /// Records that the newest target was adopted. `is_new` says whether delegators must switch to it.
    pub fn adopt_newest(&mut self, is_new: bool) {
        self.supersede();
        if is_new {
            self.lagging_since.get_or_insert_with(Instant::now);
        }
    }

    /// Lets the next target replace this one. Returns whether one has been postponed.
    pub fn supersede(&mut self) -> bool {
        self.is_advancing = false;
        let postponed = self.postponed_since.take();
        self.lagging_since = self.lagging_since.or(postponed);
        postponed.is_some()
    }

    /// Records the result of a plan. Returns whether a postponed target should be adopted now.
    pub fn observe_plan(&mut self, is_advancing: bool, is_served: bool) -> bool {
        if is_served {
            self.lagging_since = None;
        }
        self.is_advancing = is_advancing;
        !is_advancing && self.supersede()
    }

    /// Returns the age of the oldest change that is not yet visible to all searches.
    pub fn lag(&self) -> Duration {
        self.lagging_since.or(self.postponed_since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}
