//! The leader raises the apply version, the cluster-wide feature version. Normally every member must support the new
//! one. Below [`Machine::OLDEST_SERVED_VERSION`] the cluster serves nothing, so a majority suffices to reach that one.
//!
//! The entry that raises the version follows all earlier ones in the log, so these are applied by their own version.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::membership::Members;
use super::node::RaftNode;
use super::propose::Proposer;
use super::read::Reader;
use super::warnings::WarningLimiter;
use crate::lineage::{self, Lineage};
use crate::machine::Machine;
use crate::random;
use crate::system::{self, FIRST_APPLY_VERSION, SystemCommand};
use crate::types::NodeId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new cluster's leader waits for a founding member that has never announced itself.
const FOUNDER_TIMEOUT: Duration = Duration::from_secs(5);

/// The highest apply version of each member, or `None` if it is unknown.
type MemberVersions = BTreeMap<NodeId, Option<u32>>;

/// The task that raises the apply version while this node leads.
pub(super) struct VersionMonitor<M: Machine> {
    node: Arc<RaftNode<M>>,
    reader: Reader<M>,
    proposer: Proposer<M>,
    members: Arc<Members<M>>,
}

/// Also records the lineage, which needs a served version.
pub(super) async fn run<M: Machine>(monitor: VersionMonitor<M>) {
    let mut warnings = WarningLimiter::default();
    let mut leading_since = None;
    while monitor.node.failure().borrow().is_none() {
        if monitor.node.leadership.borrow().is_self {
            let led_for = leading_since.get_or_insert_with(Instant::now).elapsed();
            for result in [monitor.raise_apply_version(led_for).await, monitor.record_lineage().await] {
                if let Err(error) = result
                    && let Some(times) = warnings.record("apply version")
                {
                    tracing::warn!(%error, times, "housekeeping");
                }
            }
        } else {
            leading_since = None;
        }
        let is_founded = monitor.node.has_served_version() && matches!(monitor.node.lineage(), Ok(Some(_)));
        tokio::time::sleep(if is_founded { CHECK_INTERVAL } else { monitor.node.retry_delay }).await;
    }
}

impl<M: Machine> VersionMonitor<M> {
    pub fn new(node: &Arc<RaftNode<M>>, reader: &Reader<M>, proposer: &Proposer<M>, members: &Arc<Members<M>>) -> Self {
        VersionMonitor {
            node: node.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            members: members.clone(),
        }
    }

    async fn raise_apply_version(&self, led_for: Duration) -> io::Result<()> {
        // The log's tail may raise the version too, and a cluster must not be taken for a new one.
        if !self.node.has_served_version() && self.reader.read_barrier(Instant::now() + CHECK_INTERVAL).await.is_err() {
            return Ok(());
        }
        let current = self.node.shared.system().apply_version;
        let is_new = current == FIRST_APPLY_VERSION;
        let announced = self.announced_versions()?;
        if is_new && led_for < FOUNDER_TIMEOUT && announced.values().any(Option::is_none) {
            return Ok(());
        }
        // A new cluster ignores absent founders, because it could not even replace them.
        let lowest = |versions: &MemberVersions| {
            versions.values().filter(|version| !is_new || version.is_some()).min().copied().flatten()
        };
        if self.node.has_served_version() && lowest(&announced) <= Some(current) {
            return Ok(());
        }
        // A member may have been downgraded since its announcement.
        let offered = self.offered_versions().await;
        let version = match lowest(&announced).min(lowest(&offered)) {
            Some(common) if common > current && common >= M::OLDEST_SERVED_VERSION => common,
            _ if self.node.has_served_version() => return Ok(()),
            _ if self.is_majority_upgraded(&offered) => M::OLDEST_SERVED_VERSION,
            _ => return self.yield_to_older_voters(&offered).await,
        };
        self.proposer.try_submit(&SystemCommand::RaiseApplyVersion { version }).await;
        Ok(())
    }

    fn announced_versions(&self) -> io::Result<MemberVersions> {
        let records = system::member_records(self.node.shared.engine.as_ref())?;
        let version_of = |node| records.get(&node).map(|record| record.apply_version);
        Ok(self.node.members().into_iter().map(|(node, _)| (node, version_of(node))).collect())
    }

    /// Asks the members which version they offer now.
    async fn offered_versions(&self) -> MemberVersions {
        let members: Vec<NodeId> = self.node.members().into_iter().map(|(node, _)| node).collect();
        let replies = self.node.query_members(members.iter().copied()).await;
        let version_of =
            |node| replies.get(&node).filter(|reply| reply.node_id == node).map(|reply| reply.apply_version);
        let mut versions: MemberVersions = members.into_iter().map(|node| (node, version_of(node))).collect();
        versions.insert(self.node.node_id(), Some(self.node.config.offered_version::<M>()));
        versions
    }

    /// An older binary stops at the entry that raises the version, so the voters that remain must be a majority.
    fn is_majority_upgraded(&self, offered: &MemberVersions) -> bool {
        let is_upgraded = |node: &&NodeId| offered.get(*node).copied().flatten() >= Some(M::OLDEST_SERVED_VERSION);
        let stored = self.node.raft.metrics().borrow_watched().membership_config.clone();
        let mut voter_sets = stored.membership().get_joint_config().iter();
        voter_sets.all(|voters| voters.iter().filter(is_upgraded).count() > voters.len() / 2)
    }

    /// A majority with an older binary still serves its own version, but not while this node leads.
    async fn yield_to_older_voters(&self, offered: &MemberVersions) -> io::Result<()> {
        let needed = M::OLDEST_SERVED_VERSION;
        let is_older = |node: &NodeId| offered.get(node).copied().flatten().is_some_and(|version| version < needed);
        let voters = self.node.voters();
        let older: Vec<NodeId> = voters.iter().copied().filter(is_older).collect();
        if older.len() > voters.len() / 2 && !is_older(&self.node.node_id()) {
            for node in older {
                if self.members.start_transfer(Some(node)).await.is_ok() {
                    break;
                }
            }
        }
        Err(io::Error::other(format!(
            "this node serves nothing until most voters support apply version {needed}: upgrade the other nodes"
        )))
    }

    /// Records the cluster's lineage, if none is recorded yet. Must run on the leader.
    async fn record_lineage(&self) -> io::Result<()> {
        if self.node.has_served_version() && self.node.lineage()?.is_none() {
            let inherited = lineage::pending_ancestors(self.node.shared.engine.as_ref())?;
            let epoch = random::next_u64();
            let is_restored = inherited.is_some();
            let ancestors = inherited.unwrap_or_default();
            self.proposer.try_submit(&SystemCommand::RecordLineage(Lineage { epoch, is_restored, ancestors })).await;
        }
        Ok(())
    }
}
