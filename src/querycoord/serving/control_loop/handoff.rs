//! Delays the handoff, in which sealed segments replace the growing ones that had their rows.
//!
//! Milvus needs ten seconds or more for it, so its clients expect that rows are still growing when their flush returns.
//! Without a delay the handoff would often come first, because a flush waits for the channel's next checkpoint.

use std::time::{Duration, Instant};

use super::super::node_data::Distribution;
use super::super::target::Target;

/// The state of one collection's next handoff.
#[derive(Clone, Copy, Default)]
pub(super) enum HandoffDelay {
    #[default]
    Idle,
    Until(Instant),
    Over,
}

impl HandoffDelay {
    /// Whether a handoff must wait. The first one begins the delay, and later ones do not prolong it.
    pub fn holds_back(&mut self, delay: Duration) -> bool {
        if matches!(self, Self::Idle) && !delay.is_zero() {
            *self = Self::Until(Instant::now() + delay);
        }
        self.end().is_some()
    }

    /// Returns when the waiting handoff is due.
    pub fn end(self) -> Option<Instant> {
        if let Self::Until(end) = self { Some(end) } else { None }
    }

    /// Lets the waiting handoff begin. Returns whether there is one.
    pub fn cut_short(&mut self) -> bool {
        self.end().inspect(|_| *self = Self::Over).is_some()
    }
}

/// Whether the new target only adds sealed segments, and ends some that are searched as growing. Other changes never
/// wait: callers wait for partitions and indexes, and the files of a removed segment may be deleted.
pub(super) fn is_handoff(old: &Target, new: &Target, distribution: &Distribution) -> bool {
    if old.partitions != new.partitions || old.indexes != new.indexes || !old.channels.keys().eq(new.channels.keys()) {
        return false;
    }
    let mut channels = old.channels.iter().zip(new.channels.values());
    let keeps_all = channels.clone().all(|((_, old), new)| old.sealed.keys().all(|id| new.sealed.contains_key(id)));
    keeps_all
        && channels.any(|((name, old), new)| {
            let delegators = distribution.delegators.iter().filter(|delegator| *delegator.channel == **name);
            let reported = delegators.flat_map(|delegator| &delegator.shard.growing);
            let mut growing = reported.chain(&old.info.unflushed_segment_ids);
            new.sealed.len() > old.sealed.len() && growing.any(|id| new.over.contains(id) && !old.over.contains(id))
        })
}
