//! What a node with a name does for itself after its start: it catches up, and records its name.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::admit::QUORUM_WAIT;
use super::start::HostCore;
use crate::join::{Applicant, Profile, Standing, disk};
use crate::machine::Machine;
use crate::offload::blocking;
use crate::system::{self, ENROLMENT_SINCE, Enrolment, SystemCommand};

const PAUSE: Duration = Duration::from_millis(300);
/// Longer than an election takes.
const REAPPLY_AFTER: Duration = Duration::from_secs(3);

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    let Some(profile) = &core.config.profile else { return };
    while core.removal().borrow().is_none() {
        if core.is_recorded_here() && core.record_name(profile).await {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl<M: Machine> HostCore<M> {
    /// Whether this node came with an empty disk by a list of addresses, and still lacks the state or its vote.
    pub fn is_joining(&self) -> io::Result<bool> {
        Ok(self.has_ticket()? || (self.enrolment()?.awaits_vote && !self.voters().contains(&self.node_id())))
    }

    pub(super) fn has_ticket(&self) -> io::Result<bool> {
        disk::has_ticket(self.shared.engine.as_ref())
    }

    /// Waits until this node has applied all that is committed. `waits` gets the reasons.
    pub async fn catch_up(&self, waits: impl Fn(&str)) {
        const COPYING: &str = "this node needs the cluster's state from the leader";
        waits(COPYING);
        let mut asked_at = Instant::now();
        while !self.is_current().await {
            if asked_at.elapsed() >= REAPPLY_AFTER {
                waits(self.reapply().await.err().as_deref().unwrap_or(COPYING));
                asked_at = Instant::now();
            }
            tokio::time::sleep(self.retry_pause).await;
        }
    }

    /// Tells the leader where this node is now. The answer says if its wait is in vain.
    async fn reapply(&self) -> Result<(), String> {
        let Some(profile) = self.config.profile.clone() else { return Ok(()) };
        let answers = join_all(profile.list.iter().map(|address| self.joins.describe(address))).await;
        let leaders = answers.into_iter().filter_map(|answer| match answer {
            Ok(Standing::Member { leader, .. }) => leader,
            _ => None,
        });
        let leaders: BTreeSet<String> = leaders.collect();
        let is_founder = disk::founders(self.shared.engine.as_ref()).is_ok_and(|founders| !founders.0.is_empty());
        if is_founder && leaders.is_empty() {
            return Err("the founders of the cluster have not elected a leader yet".to_owned());
        }
        let apply_version = self.config.offered_version::<M>();
        let own = Applicant { profile, disk: self.identity.incarnation, apply_version, promised: None };
        self.joins.apply(&own, &leaders).await.map(drop)
    }

    /// Lets the leader make this node a voter, and waits for that. Call it once nothing can keep the node from serving.
    pub async fn await_vote(&self, waits: impl Fn(&str)) -> io::Result<()> {
        let engine = self.shared.engine.clone();
        blocking(move || disk::delete_ticket(engine.as_ref())).await?;
        while self.enrolment()?.awaits_vote {
            waits("this node has the state, and the leader gives it a vote unless a member of its name is alive");
            tokio::time::sleep(self.retry_pause).await;
        }
        Ok(())
    }

    fn enrolment(&self) -> io::Result<Enrolment> {
        Ok(system::enrolments(self.shared.engine.as_ref())?.remove(&self.node_id()).unwrap_or_default())
    }

    async fn is_current(&self) -> bool {
        self.read_barrier(Instant::now() + QUORUM_WAIT).await.is_ok()
    }

    /// Whether the membership has the peer address of this node's configuration.
    fn is_recorded_here(&self) -> bool {
        self.member(self.node_id()).is_some_and(|known| known.peer == self.own_address())
    }

    /// Returns whether the cluster has this node's name on record.
    async fn record_name(&self, profile: &Profile) -> bool {
        if self.shared.system().apply_version < ENROLMENT_SINCE || !self.is_current().await {
            return false;
        }
        let node = self.node_id();
        let Ok(known) = self.enrolment() else { return false };
        let enrolment = Enrolment { name: profile.name.clone(), peer: profile.member.peer.clone(), ..known.clone() };
        // The leader writes the row until the node votes.
        enrolment == known || (!known.awaits_vote && self.try_submit(&SystemCommand::Enrol { node, enrolment }).await)
    }
}
