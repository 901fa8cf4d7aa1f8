//! Delays the handoff, in which sealed segments replace the growing segments that held the same rows.
//!
//! A handoff takes Milvus ten seconds or more, so clients expect segments to be still growing when a flush returns.
//! Without a delay the handoff would often finish first, because a flush waits for the channel's next checkpoint.

use std::time::{Duration, Instant};

use super::super::node_data::Distribution;
use super::super::target::QueryTarget;

/// The state of one collection's next handoff.
#[derive(Clone, Copy, Default)]
pub(super) enum HandoffDelay {
    #[default]
    Idle,
    Until(Instant),
    Elapsed,
}

impl HandoffDelay {
    /// Whether a handoff must wait. The first call starts the delay; later calls do not extend it.
    pub fn should_wait(&mut self, delay: Duration) -> bool {
        if matches!(self, Self::Idle) && !delay.is_zero() {
            *self = Self::Until(Instant::now() + delay);
        }
        self.deadline().is_some()
    }

    pub fn deadline(self) -> Option<Instant> {
        if let Self::Until(deadline) = self { Some(deadline) } else { None }
    }

    /// Ends the delay early. Returns whether a handoff was waiting.
    pub fn expire(&mut self) -> bool {
        self.deadline().inspect(|_| *self = Self::Elapsed).is_some()
    }
}

/// Whether the new target only adds sealed segments and retires growing ones. Other changes are never delayed: callers
/// wait for partitions and indexes, and the files of a removed segment may be deleted.
pub(super) fn is_handoff(old: &QueryTarget, new: &QueryTarget, dist: &Distribution) -> bool {
    if old.partitions != new.partitions || old.indexes != new.indexes || !old.channels.keys().eq(new.channels.keys()) {
        return false;
    }
    let mut channels = old.channels.iter().zip(new.channels.values());
    let keeps_all = channels.clone().all(|((_, old), new)| old.sealed.keys().all(|id| new.sealed.contains_key(id)));
    keeps_all
        && channels.any(|((name, old), new)| {
            let delegators = dist.delegators.iter().filter(|delegator| *delegator.channel == **name);
            let reported = delegators.flat_map(|delegator| &delegator.shard.growing);
            let mut growing = reported.chain(&old.info.unflushed_segment_ids);
            new.sealed.len() > old.sealed.len()
                && growing.any(|id| new.retired.contains(id) && !old.retired.contains(id))
        })
}
