//! A member's answers to empty nodes. The leader gives one an id and makes it a learner; `succession` does the rest.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::start::{Host, HostCore};
use crate::join::admission::{NO_QUORUM, Roster};
use crate::join::calls::Party;
use crate::join::{Applicant, Founders, JoinService, Seat, Standing, disk};
use crate::machine::Machine;
use crate::network::proto::join_server::JoinServer;
use crate::system::{self, ENROLMENT_SINCE, SystemCommand, SystemReply};
use crate::types::{Member, NodeId};

/// How long a node waits for its leader to be confirmed.
pub(super) const QUORUM_WAIT: Duration = Duration::from_secs(2);

impl<M: Machine> Host<M> {
    /// Returns the service that empty nodes call, for the peer listener.
    pub fn join_service(&self) -> JoinServer<JoinService> {
        JoinService::server(self.core(), self.secret().clone())
    }

    /// Admits the empty node at this peer address, even if it was removed before.
    pub async fn invite(&self, peer: &str) -> Result<(), String> {
        match self.joins.describe(peer).await? {
            Standing::Empty(applicant) => self.core().admit_to_the_end(applicant, true).await.map(drop),
            Standing::Member { seat, .. }
                if Some(seat.cluster) == self.cluster_id() && self.member(seat.node).is_some() =>
            {
                Ok(())
            }
            Standing::Member { .. } => Err("its data directory is not empty".to_owned()),
        }
    }
}

#[tonic::async_trait]
impl<M: Machine> Party for HostCore<M> {
    fn standing(&self) -> Result<Standing, String> {
        let cluster = self.cluster_id().ok_or("it has a node.id, and waits to be added to a cluster")?;
        let founders = disk::founders(self.shared.engine.as_ref()).map_err(|error| error.to_string())?;
        let leader = self.leadership.borrow().leader;
        let leader = leader.and_then(|leader| self.member(leader)).map(|member| member.peer);
        let can_serve = self.has_ticket().is_ok_and(|has_ticket| !has_ticket);
        Ok(Standing::Member { seat: Seat { cluster, node: self.node_id(), founders }, leader, can_serve })
    }

    fn promise(&self, _: &Founders) -> Result<(), String> {
        Err("it is not empty".to_owned())
    }

    async fn admit(self: Arc<Self>, applicant: Applicant) -> Result<Seat, String> {
        self.admit_to_the_end(applicant, false).await
    }
}

impl<M: Machine> HostCore<M> {
    /// The work goes on if the caller hangs up, so that the next admission sees all entries of this one.
    async fn admit_to_the_end(self: Arc<Self>, applicant: Applicant, is_invited: bool) -> Result<Seat, String> {
        let admitting = tokio::spawn(async move { self.take_in(&applicant, is_invited).await });
        admitting.await.map_err(|error| error.to_string())?
    }

    async fn take_in(&self, applicant: &Applicant, is_invited: bool) -> Result<Seat, String> {
        let _one = tokio::time::timeout(QUORUM_WAIT * 2, self.admitting.lock()).await.map_err(|_| NO_QUORUM)?;
        let roster = self.confirmed_roster().await?;
        let node = roster.id_for(applicant.disk).ok_or("the highest node id is taken")?;
        let seat = Seat { cluster: self.cluster_id().ok_or(NO_QUORUM)?, node, founders: Founders::default() };
        let member = &applicant.profile.member;
        if roster.members.contains_key(&node) {
            return self.readmit(&roster, node, member).await.map(|()| seat);
        }
        self.check_applicant(applicant).await?;
        let enrolment = roster.enrolment(&applicant.profile, is_invited)?;
        for former in &enrolment.replaces {
            self.check_silent(*former).await?;
        }
        self.record(&announcement(node, applicant)).await?;
        self.record(&SystemCommand::Enrol { node, enrolment: enrolment.clone() }).await?;
        self.add_learner(node, member.clone()).await.map_err(|error| error.to_string())?;
        tracing::info!(node, name = enrolment.name, replaces = ?enrolment.replaces, "admitted a node as a learner");
        Ok(seat)
    }

    /// A node asks again if it has missed the answer, or if no entries reach it, as after a change of its address.
    async fn readmit(&self, roster: &Roster, node: NodeId, member: &Member) -> Result<(), String> {
        let runs = self.ask_can_serve(node, member).await.is_some();
        // An early copy of a voter's disk lacks its votes.
        if !runs && roster.voters.contains(&node) {
            return Err(format!(
                "this disk is that of the voter {node}, which does not answer at {member}; correct the address, or \
                 empty node.data_dir"
            ));
        }
        if runs && roster.members.get(&node) != Some(member) {
            self.move_member(node, member.clone()).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Returns `None` unless this node of this cluster answers at that address.
    pub(super) async fn ask_can_serve(&self, node: NodeId, at: &Member) -> Option<bool> {
        let Ok(Standing::Member { seat, can_serve, .. }) = self.joins.describe(&at.peer).await else { return None };
        (seat.node == node && Some(seat.cluster) == self.cluster_id()).then_some(can_serve)
    }

    async fn check_applicant(&self, applicant: &Applicant) -> Result<(), String> {
        let version = self.shared.system().apply_version;
        if version < ENROLMENT_SINCE {
            return Err(format!(
                "the cluster runs apply version {version}, and admits nodes by address from {ENROLMENT_SINCE} on: \
                 finish its upgrade, or give this node a node.id"
            ));
        }
        if applicant.apply_version < version {
            return Err(format!("the cluster runs apply version {version}: upgrade this node"));
        }
        let peer = &applicant.profile.member.peer;
        let why = match self.joins.describe(peer).await {
            Ok(Standing::Empty(found)) if found.disk == applicant.disk => return Ok(()),
            Ok(Standing::Member { seat, .. }) if self.member(seat.node).is_none() => {
                return Err(format!("node {} at {peer} is no longer a member; empty its node.data_dir", seat.node));
            }
            Ok(_) => "another node answers there".to_owned(),
            Err(why) => why,
        };
        Err(format!("the leader does not reach this node at its advertised address {peer}: {why}"))
    }

    /// Returns the roster with all committed changes, if this node leads.
    pub(super) async fn confirmed_roster(&self) -> Result<Roster, String> {
        self.read_barrier(Instant::now() + QUORUM_WAIT).await.map_err(|_| NO_QUORUM)?;
        if !self.leadership.borrow().is_self {
            return Err(NO_QUORUM.to_owned());
        }
        self.roster().map_err(|error| error.to_string())
    }

    pub(super) fn roster(&self) -> io::Result<Roster> {
        let view = self.view()?;
        Ok(Roster {
            members: self.members().into_iter().collect(),
            voters: self.voters(),
            facts: system::all_node_facts(&view)?,
            enrolments: system::enrolments(&view)?,
        })
    }

    pub(super) async fn record(&self, command: &SystemCommand) -> Result<(), String> {
        match self.propose_system(command).await.map_err(|error| error.to_string())? {
            SystemReply::Done => Ok(()),
            SystemReply::Refused(why) => Err(why),
        }
    }
}

/// Returns the command that binds an id to a disk.
pub(super) fn announcement(node: NodeId, applicant: &Applicant) -> SystemCommand {
    SystemCommand::Announce { node, incarnation: applicant.disk, apply_version: applicant.apply_version }
}
