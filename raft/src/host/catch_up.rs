//! Startup steps of a node that joins by address: catch up with the leader, wait for promotion, and record its name.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::admit::QUORUM_TIMEOUT;
use super::node::RaftNode;
use super::propose::Proposer;
use super::read::Reader;
use crate::join::{Applicant, JoinState, NodeProfile, disk};
use crate::machine::Machine;
use crate::offload::blocking;
use crate::system::{self, Enrolment, SystemCommand};

const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How often the join request is resent. It is longer than an election.
const REJOIN_INTERVAL: Duration = Duration::from_secs(3);

/// This node's side of its admission.
pub(super) struct Joiner<M: Machine> {
    node: Arc<RaftNode<M>>,
    reader: Reader<M>,
    proposer: Proposer<M>,
}

pub(super) async fn run<M: Machine>(joiner: Arc<Joiner<M>>) {
    let Some(profile) = &joiner.node.config.profile else { return };
    while joiner.node.removal().borrow().is_none() {
        if joiner.is_address_recorded() && joiner.record_name(profile).await {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl<M: Machine> Joiner<M> {
    pub fn new(node: &Arc<RaftNode<M>>, reader: &Reader<M>, proposer: &Proposer<M>) -> Self {
        Joiner { node: node.clone(), reader: reader.clone(), proposer: proposer.clone() }
    }

    /// Whether this node joined by address with an empty disk, and has yet to catch up or be promoted to voter.
    pub fn is_joining(&self) -> io::Result<bool> {
        Ok(self.node.has_join_ticket()?
            || (self.enrolment()?.awaits_vote && !self.node.voters().contains(&self.node.node_id())))
    }

    /// Waits until this node has applied all committed entries. `on_wait` is called with the reason for the delay.
    pub async fn catch_up(&self, on_wait: impl Fn(&str)) {
        const NEEDS_STATE: &str = "this node needs the cluster's state from the leader";
        on_wait(NEEDS_STATE);
        let mut last_request = Instant::now();
        while !self.is_caught_up().await {
            if last_request.elapsed() >= REJOIN_INTERVAL {
                on_wait(self.resend_join().await.err().as_deref().unwrap_or(NEEDS_STATE));
                last_request = Instant::now();
            }
            tokio::time::sleep(self.node.retry_delay).await;
        }
    }

    /// Resends the join request, so that the leader has this node's current address. An error says what blocks it.
    async fn resend_join(&self) -> Result<(), String> {
        let Some(profile) = self.node.config.profile.clone() else { return Ok(()) };
        let replies = join_all(profile.list.iter().map(|address| self.node.join_client.describe(address))).await;
        let leaders = replies.into_iter().filter_map(|reply| match reply {
            Ok(JoinState::Member { leader, .. }) => leader,
            _ => None,
        });
        let leaders: BTreeSet<String> = leaders.collect();
        let is_founder = disk::founders(self.node.shared.engine.as_ref()).is_ok_and(|founders| !founders.0.is_empty());
        if is_founder && leaders.is_empty() {
            return Err("the founders of the cluster have not elected a leader yet".to_owned());
        }
        let apply_version = self.node.config.offered_version::<M>();
        let applicant = Applicant { profile, disk: self.node.identity.incarnation, apply_version, promised: None };
        self.node.join_client.request_admission(&applicant, &leaders).await.map(drop)
    }

    /// Lets the leader promote this node to voter, and waits until it has. Call this once the node is ready to serve.
    pub async fn wait_for_promotion(&self, on_wait: impl Fn(&str)) -> io::Result<()> {
        // Without its ticket, a restarted node serves whatever state it finds.
        if self.node.has_join_ticket()? {
            self.node.shared.flush().await?;
        }
        let engine = self.node.shared.engine.clone();
        blocking(move || disk::delete_ticket(engine.as_ref())).await?;
        while self.enrolment()?.awaits_vote {
            on_wait(
                "this node has caught up; the leader promotes it to voter unless a member with the same name is alive",
            );
            tokio::time::sleep(self.node.retry_delay).await;
        }
        Ok(())
    }

    /// Returns this node's replicated join record: its name, and whether it awaits promotion (`awaits_vote`).
    fn enrolment(&self) -> io::Result<Enrolment> {
        Ok(system::enrolments(self.node.shared.engine.as_ref())?.remove(&self.node.node_id()).unwrap_or_default())
    }

    async fn is_caught_up(&self) -> bool {
        self.reader.read_barrier(Instant::now() + QUORUM_TIMEOUT).await.is_ok()
    }

    /// Whether the membership lists this node at its configured peer address.
    fn is_address_recorded(&self) -> bool {
        self.node.member(self.node.node_id()).is_some_and(|stored| stored.peer == self.node.local_address())
    }

    /// Records this node's name in the replicated state. Returns `false` if the caller must retry.
    async fn record_name(&self, profile: &NodeProfile) -> bool {
        if !self.node.has_served_version() || !self.is_caught_up().await {
            return false;
        }
        let node = self.node.node_id();
        let Ok(stored) = self.enrolment() else { return false };
        let enrolment = Enrolment { name: profile.name.clone(), peer: profile.member.peer.clone(), ..stored.clone() };
        // Until the node is promoted, only the leader writes its enrolment.
        enrolment == stored
            || (!stored.awaits_vote && self.proposer.try_submit(&SystemCommand::Enrol { node, enrolment }).await)
    }
}
