//! Handles join requests from nodes with an empty disk (applicants). The leader assigns an id, records the node's name
//! and the members that it replaces (its enrolment), and adds it as a learner, which `promotion` later makes a voter.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::start::{Host, HostCore};
use crate::join::admission::{MemberRegistry, NO_QUORUM};
use crate::join::rpc::JoinHandler;
use crate::join::{Applicant, Founders, JoinService, JoinState, MemberIdentity, disk};
use crate::machine::Machine;
use crate::network::proto::join_server::JoinServer;
use crate::system::{self, ENROLMENT_SINCE, SystemCommand, SystemReply};
use crate::types::{Member, NodeId};

/// How long a node waits for a quorum to confirm the leader.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

impl<M: Machine> Host<M> {
    /// Returns the service that empty nodes call, for the peer listener.
    pub fn join_service(&self) -> JoinServer<JoinService> {
        JoinService::server(self.core(), self.secret().clone())
    }

    /// Admits the empty node at this peer address, even if it was removed before.
    pub async fn invite(&self, peer: &str) -> Result<(), String> {
        match self.join_client.describe(peer).await? {
            JoinState::Empty(applicant) => self.core().admit_detached(applicant, true).await.map(drop),
            JoinState::Member { identity, .. }
                if Some(identity.cluster) == self.cluster_id() && self.member(identity.node).is_some() =>
            {
                Ok(())
            }
            JoinState::Member { .. } => Err("its data directory is not empty".to_owned()),
        }
    }
}

#[tonic::async_trait]
impl<M: Machine> JoinHandler for HostCore<M> {
    fn join_state(&self) -> Result<JoinState, String> {
        let cluster = self.cluster_id().ok_or("it has a node.id, and waits to be added to a cluster")?;
        let founders = disk::founders(self.shared.engine.as_ref()).map_err(|error| error.to_string())?;
        let leader = self.leadership.borrow().leader;
        let leader = leader.and_then(|leader| self.member(leader)).map(|member| member.peer);
        // A joining node keeps a ticket on its disk until it is first ready to serve.
        let can_serve = self.has_join_ticket().is_ok_and(|has_ticket| !has_ticket);
        Ok(JoinState::Member {
            identity: MemberIdentity { cluster, node: self.node_id(), founders },
            leader,
            can_serve,
        })
    }

    fn promise(&self, _: &Founders) -> Result<(), String> {
        Err("it is not empty".to_owned())
    }

    async fn admit(self: Arc<Self>, applicant: Applicant) -> Result<MemberIdentity, String> {
        self.admit_detached(applicant, false).await
    }
}

impl<M: Machine> HostCore<M> {
    /// Keeps running if the caller disconnects, so that the next admission sees all entries that this one writes.
    async fn admit_detached(self: Arc<Self>, applicant: Applicant, is_invited: bool) -> Result<MemberIdentity, String> {
        let task = tokio::spawn(async move { self.admit_as_learner(&applicant, is_invited).await });
        task.await.map_err(|error| error.to_string())?
    }

    async fn admit_as_learner(&self, applicant: &Applicant, is_invited: bool) -> Result<MemberIdentity, String> {
        let _guard =
            tokio::time::timeout(QUORUM_TIMEOUT * 2, self.admission_lock.lock()).await.map_err(|_| NO_QUORUM)?;
        let registry = self.committed_registry().await?;
        let node = registry.id_for(applicant.disk).ok_or("the highest node id is taken")?;
        let identity =
            MemberIdentity { cluster: self.cluster_id().ok_or(NO_QUORUM)?, node, founders: Founders::default() };
        let member = &applicant.profile.member;
        if registry.members.contains_key(&node) {
            return self.readmit(&registry, node, member).await.map(|()| identity);
        }
        self.check_applicant(applicant).await?;
        let enrolment = registry.plan_enrolment(&applicant.profile, is_invited)?;
        for old_id in &enrolment.replaces {
            self.check_replaceable(*old_id).await?;
        }
        self.commit_system(&announce_command(node, applicant)).await?;
        self.commit_system(&SystemCommand::Enrol { node, enrolment: enrolment.clone() }).await?;
        self.add_learner(node, member.clone()).await.map_err(|error| error.to_string())?;
        tracing::info!(node, name = enrolment.name, replaces = ?enrolment.replaces, "admitted a node as a learner");
        Ok(identity)
    }

    /// Handles a repeated request: the node missed the response, or receives no entries, e.g. after an address change.
    async fn readmit(&self, registry: &MemberRegistry, node: NodeId, member: &Member) -> Result<(), String> {
        let is_running = self.query_can_serve(node, member).await.is_some();
        // A stale copy of a voter's disk would lack the votes that it has cast.
        if !is_running && registry.voters.contains(&node) {
            return Err(format!(
                "this disk is that of the voter {node}, which does not answer at {member}; correct the address, or \
                 empty node.data_dir"
            ));
        }
        if is_running && registry.members.get(&node) != Some(member) {
            self.update_member(node, member.clone()).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Returns whether `node` is ready to serve, or `None` if that member does not respond at the given address.
    pub(super) async fn query_can_serve(&self, node: NodeId, member: &Member) -> Option<bool> {
        let Ok(JoinState::Member { identity, can_serve, .. }) = self.join_client.describe(&member.peer).await else {
            return None;
        };
        (identity.node == node && Some(identity.cluster) == self.cluster_id()).then_some(can_serve)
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
        let reason = match self.join_client.describe(peer).await {
            Ok(JoinState::Empty(remote)) if remote.disk == applicant.disk => return Ok(()),
            Ok(JoinState::Member { identity, .. }) if self.member(identity.node).is_none() => {
                return Err(format!("node {} at {peer} is no longer a member; empty its node.data_dir", identity.node));
            }
            Ok(_) => "another node answers there".to_owned(),
            Err(reason) => reason,
        };
        Err(format!("the leader does not reach this node at its advertised address {peer}: {reason}"))
    }

    /// Returns the member registry including all committed changes. Fails unless this node is the leader.
    pub(super) async fn committed_registry(&self) -> Result<MemberRegistry, String> {
        self.read_barrier(Instant::now() + QUORUM_TIMEOUT).await.map_err(|_| NO_QUORUM)?;
        if !self.leadership.borrow().is_self {
            return Err(NO_QUORUM.to_owned());
        }
        self.registry().map_err(|error| error.to_string())
    }

    pub(super) fn registry(&self) -> io::Result<MemberRegistry> {
        let view = self.view()?;
        Ok(MemberRegistry {
            members: self.members().into_iter().collect(),
            voters: self.voters(),
            records: system::member_records(&view)?,
            enrolments: system::enrolments(&view)?,
        })
    }

    pub(super) async fn commit_system(&self, command: &SystemCommand) -> Result<(), String> {
        match self.propose_system(command).await.map_err(|error| error.to_string())? {
            SystemReply::Done => Ok(()),
            SystemReply::Refused(reason) => Err(reason),
        }
    }
}

/// Returns the command that binds an id to a disk.
pub(super) fn announce_command(node: NodeId, applicant: &Applicant) -> SystemCommand {
    SystemCommand::Announce { node, incarnation: applicant.disk, apply_version: applicant.apply_version }
}
