//! The leader raises the apply version (the cluster-wide feature version) once every member's binary supports it. The
//! leader queries the members first, because one may have been downgraded since it announced its version.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use super::start::HostCore;
use crate::machine::Machine;
use crate::system::{self, FIRST_APPLY_VERSION, SystemCommand};
use crate::types::NodeId;

/// The highest apply version of old binaries that do not report their version.
const LEGACY_VERSION: u32 = 10;
/// How long a new cluster's leader waits for a founding member that has never announced itself.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after startup, a cluster that is still at the first apply version is assumed to be bootstrapping.
const BOOTSTRAP_WINDOW: Duration = Duration::from_secs(20);

impl<M: Machine> HostCore<M> {
    /// `wait_start` is when this leader began waiting for a founding member's announcement.
    pub(super) async fn raise_apply_version(&self, wait_start: &mut Option<Instant>) -> io::Result<()> {
        if !self.leadership.borrow().is_self {
            *wait_start = None;
            return Ok(());
        }
        let current = self.shared.system().apply_version;
        let is_new = current == FIRST_APPLY_VERSION;
        let mut lowest = self.config.offered_version::<M>();
        let members: Vec<NodeId> = self.members().into_iter().map(|(node, _)| node).collect();
        for node in &members {
            match system::member_record(self.shared.engine.as_ref(), *node)? {
                Some(record) => lowest = lowest.min(record.apply_version),
                None if is_new && wait_start.get_or_insert_with(Instant::now).elapsed() >= FOUNDER_TIMEOUT => {}
                None => return Ok(()),
            }
        }
        if lowest > current {
            // A new cluster ignores unreachable founders: at the first apply version it could not even replace them.
            let version = lowest.min(self.min_offered_version(&members, is_new).await);
            if version > current {
                self.try_submit(&SystemCommand::RaiseApplyVersion { version }).await;
            }
        }
        Ok(())
    }

    /// Waits for a new cluster's leader to raise the apply version, because callers do not retry `Unsupported`.
    pub(super) async fn wait_for_bootstrap(&self) {
        let can_raise = || self.config.offered_version::<M>() > FIRST_APPLY_VERSION && self.leadership.borrow().is_self;
        let is_new = || self.shared.system().apply_version == FIRST_APPLY_VERSION;
        while is_new() && can_raise() && self.started.elapsed() < BOOTSTRAP_WINDOW {
            tokio::time::sleep(self.retry_delay).await;
        }
    }

    /// Returns the highest version that all other members offer now.
    async fn min_offered_version(&self, members: &[NodeId], skip_unreachable: bool) -> u32 {
        let replies = self.query_members(members.iter().copied()).await;
        let version_of = |node: &NodeId| match replies.get(node).filter(|reply| reply.node_id == *node) {
            Some(reply) if reply.apply_version == 0 => LEGACY_VERSION,
            Some(reply) => reply.apply_version,
            None if skip_unreachable || *node == self.node_id() => u32::MAX,
            None => 0,
        };
        members.iter().map(version_of).min().unwrap_or(0)
    }
}
