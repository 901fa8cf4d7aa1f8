//! Keeps the leadership from a node whose application or disk is blocked while Raft still runs. Such a node tells its
//! peers, so no leader hands over to it, and it campaigns only after the others have failed to elect one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::start::HostCore;
use crate::machine::Machine;
use crate::types::NodeId;

/// After this many leases without a leader, the blocked node may be the only one whose log can win an election.
const ABSTENTION_LEASES: u32 = 4;

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    let mut blocked = core.blocked.subscribe();
    while blocked.wait_for(|is_blocked| *is_blocked).await.is_ok() {
        let mut last_led = Instant::now();
        while core.is_blocked() {
            core.set_abstaining(last_led.elapsed() < ABSTENTION_LEASES * core.config.lease());
            let _ = tokio::time::timeout(core.config.lease(), blocked.changed()).await;
            if core.is_blocked() && core.has_leader().await {
                last_led = Instant::now();
            }
        }
        core.set_abstaining(false);
    }
}

impl<M: Machine> HostCore<M> {
    pub(crate) fn is_blocked(&self) -> bool {
        *self.blocked.borrow()
    }

    fn set_abstaining(&self, is_abstaining: bool) {
        self.is_abstaining.store(is_abstaining, Ordering::Relaxed);
        self.update_electability();
    }

    async fn has_leader(&self) -> bool {
        let replies = self.query_members(self.voters().into_iter()).await;
        self.leader_checks.has_quorum() || replies.values().any(|reply| reply.has_quorum)
    }

    /// Returns those of `nodes` that say that they are blocked.
    pub(super) async fn query_blocked(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        self.query_members(nodes).await.into_iter().filter(|(_, reply)| reply.blocked).map(|(node, _)| node).collect()
    }
}
