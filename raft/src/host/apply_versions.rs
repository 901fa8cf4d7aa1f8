//! The leader raises the apply version once every member runs a binary that has the new one. It asks them, because a
//! member may have gone back to an older binary since its announcement.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use super::start::HostCore;
use crate::machine::Machine;
use crate::system::{self, FIRST_APPLY_VERSION, SystemCommand};
use crate::types::NodeId;

/// The last apply version of the binaries that do not say which one they offer.
const LAST_UNTOLD_VERSION: u32 = 10;
/// How long the leader of a new cluster waits for a first member that has never been seen.
const FOUNDER_WAIT: Duration = Duration::from_secs(5);
/// For this long after a node's start, the first apply version means that the cluster is being founded.
const FOUNDING_TIME: Duration = Duration::from_secs(20);

impl<M: Machine> HostCore<M> {
    /// `waits_since` is when this leader first missed the announcement of a new cluster's member.
    pub(super) async fn raise_apply_version(&self, waits_since: &mut Option<Instant>) -> io::Result<()> {
        if !self.leadership.borrow().is_self {
            *waits_since = None;
            return Ok(());
        }
        let current = self.shared.system().apply_version;
        let is_new = current == FIRST_APPLY_VERSION;
        let mut lowest = self.config.offered_version::<M>();
        let members: Vec<NodeId> = self.members().into_iter().map(|(node, _)| node).collect();
        for node in &members {
            match system::node_facts(self.shared.engine.as_ref(), *node)? {
                Some(facts) => lowest = lowest.min(facts.apply_version),
                None if is_new && waits_since.get_or_insert_with(Instant::now).elapsed() >= FOUNDER_WAIT => {}
                None => return Ok(()),
            }
        }
        if lowest > current {
            // A new cluster must not depend on a founder that is lost: it could not even replace it.
            let version = lowest.min(self.lowest_offer(&members, is_new).await);
            if version > current {
                self.try_submit(&SystemCommand::RaiseApplyVersion { version }).await;
            }
        }
        Ok(())
    }

    /// Waits while the leader of a new cluster has not raised its version yet. A refusal would be final for the caller.
    pub(super) async fn until_founded(&self) {
        let may_rise = || self.config.offered_version::<M>() > FIRST_APPLY_VERSION && self.leadership.borrow().is_self;
        let is_new = || self.shared.system().apply_version == FIRST_APPLY_VERSION;
        while is_new() && may_rise() && self.started.elapsed() < FOUNDING_TIME {
            tokio::time::sleep(self.retry_pause).await;
        }
    }

    /// Returns the highest version that all other members offer now.
    async fn lowest_offer(&self, members: &[NodeId], ignores_silence: bool) -> u32 {
        let replies = self.ask_members(members.iter().copied()).await;
        let offer = |node: &NodeId| match replies.get(node).filter(|reply| reply.node_id == *node) {
            Some(reply) if reply.apply_version == 0 => LAST_UNTOLD_VERSION,
            Some(reply) => reply.apply_version,
            None if ignores_silence || *node == self.node_id() => u32::MAX,
            None => 0,
        };
        members.iter().map(offer).min().unwrap_or(0)
    }
}
