//! Handles join requests from nodes with an empty disk (applicants). The leader assigns an id, records the node's name
//! and the members that it replaces (its enrolment), and adds it as a learner, which `promotion` later makes a voter.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::contacts::Contacts;
use super::membership::Members;
use super::node::RaftNode;
use super::propose::Proposer;
use super::read::Reader;
use crate::join::admission::{MemberRegistry, NO_QUORUM};
use crate::join::rpc::JoinHandler;
use crate::join::{Applicant, Founders, JoinState, MemberIdentity, disk};
use crate::machine::Machine;
use crate::system::{self, SystemCommand};
use crate::types::{Member, NodeId};

/// How long a node waits for a quorum to confirm the leader.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Admits nodes as learners and, in `promotion`, makes them voters.
pub(super) struct Admission<M: Machine> {
    pub node: Arc<RaftNode<M>>,
    reader: Reader<M>,
    pub proposer: Proposer<M>,
    pub members: Arc<Members<M>>,
    pub contacts: Contacts<M>,
    /// Serializes admissions and promotions. It must be acquired before the lock of [`Members`].
    pub lock: tokio::sync::Mutex<()>,
}

#[tonic::async_trait]
impl<M: Machine> JoinHandler for Admission<M> {
    fn join_state(&self) -> Result<JoinState, String> {
        let cluster = self.node.cluster_id().ok_or("it has a node.id, and waits to be added to a cluster")?;
        let founders = disk::founders(self.node.shared.engine.as_ref()).map_err(|error| error.to_string())?;
        let leader = self.node.leadership.borrow().leader;
        let leader = leader.and_then(|leader| self.node.member(leader)).map(|member| member.peer);
        // A joining node keeps a ticket on its disk until it is first ready to serve.
        let can_serve = self.node.has_join_ticket().is_ok_and(|has_ticket| !has_ticket);
        Ok(JoinState::Member {
            identity: MemberIdentity { cluster, node: self.node.node_id(), founders },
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

impl<M: Machine> Admission<M> {
    pub fn new(node: &Arc<RaftNode<M>>, reader: &Reader<M>, proposer: &Proposer<M>, members: &Arc<Members<M>>) -> Self {
        Admission {
            node: node.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            members: members.clone(),
            contacts: Contacts::new(node),
            lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Admits the empty node at this peer address, even if it was removed before.
    pub async fn invite(self: &Arc<Self>, peer: &str) -> Result<(), String> {
        match self.node.join_client.describe(peer).await? {
            JoinState::Empty(applicant) => self.clone().admit_detached(applicant, true).await.map(drop),
            JoinState::Member { identity, .. }
                if Some(identity.cluster) == self.node.cluster_id() && self.node.member(identity.node).is_some() =>
            {
                Ok(())
            }
            JoinState::Member { .. } => Err("its data directory is not empty".to_owned()),
        }
    }

    /// Keeps running if the caller disconnects, so that the next admission sees all entries that this one writes.
    async fn admit_detached(self: Arc<Self>, applicant: Applicant, is_invited: bool) -> Result<MemberIdentity, String> {
        let task = tokio::spawn(async move { self.admit_as_learner(&applicant, is_invited).await });
        task.await.map_err(|error| error.to_string())?
    }

    async fn admit_as_learner(&self, applicant: &Applicant, is_invited: bool) -> Result<MemberIdentity, String> {
        let _guard = tokio::time::timeout(QUORUM_TIMEOUT * 2, self.lock.lock()).await.map_err(|_| NO_QUORUM)?;
        let registry = self.committed_registry().await?;
        let node = registry.id_for(applicant.disk).ok_or("the highest node id is taken")?;
        let identity =
            MemberIdentity { cluster: self.node.cluster_id().ok_or(NO_QUORUM)?, node, founders: Founders::default() };
        let member = &applicant.profile.member;
        if registry.members.contains_key(&node) {
            return self.readmit(&registry, node, member).await.map(|()| identity);
        }
        self.check_applicant(applicant).await?;
        let enrolment = registry.plan_enrolment(&applicant.profile, is_invited)?;
        for old_id in &enrolment.replaces {
            self.contacts.check_replaceable(*old_id).await?;
        }
        self.proposer.commit_system(&announce_command(node, applicant)).await?;
        self.proposer.commit_system(&SystemCommand::Enrol { node, enrolment: enrolment.clone() }).await?;
        self.members.add_learner(node, member.clone()).await.map_err(|error| error.to_string())?;
        tracing::info!(node, name = enrolment.name, replaces = ?enrolment.replaces, "admitted a node as a learner");
        Ok(identity)
    }

    /// Handles a repeated request: the node missed the response, or receives no entries, e.g. after an address change.
    async fn readmit(&self, registry: &MemberRegistry, node: NodeId, member: &Member) -> Result<(), String> {
        let is_running = self.node.query_can_serve(node, member).await.is_some();
        // A stale copy of a voter's disk would lack the votes that it has cast.
        if !is_running && registry.voters.contains(&node) {
            return Err(format!(
                "this disk is that of the voter {node}, which does not answer at {member}; correct the address, or \
                 empty node.data_dir"
            ));
        }
        if is_running && registry.members.get(&node) != Some(member) {
            self.members.update_member(node, member.clone()).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn check_applicant(&self, applicant: &Applicant) -> Result<(), String> {
        let version = self.node.shared.system().apply_version;
        if !self.node.has_served_version() {
            return Err(format!("the cluster admits no node until its apply version has risen from {version}"));
        }
        if applicant.apply_version < version {
            return Err(format!("the cluster runs apply version {version}: upgrade this node"));
        }
        let peer = &applicant.profile.member.peer;
        let reason = match self.node.join_client.describe(peer).await {
            Ok(JoinState::Empty(remote)) if remote.disk == applicant.disk => return Ok(()),
            Ok(JoinState::Member { identity, .. }) if self.node.member(identity.node).is_none() => {
                return Err(format!("node {} at {peer} is no longer a member; empty its node.data_dir", identity.node));
            }
            Ok(_) => "another node answers there".to_owned(),
            Err(reason) => reason,
        };
        Err(format!("the leader does not reach this node at its advertised address {peer}: {reason}"))
    }

    /// Returns the member registry including all committed changes. Fails unless this node is the leader.
    pub(super) async fn committed_registry(&self) -> Result<MemberRegistry, String> {
        self.reader.read_barrier(Instant::now() + QUORUM_TIMEOUT).await.map_err(|_| NO_QUORUM)?;
        if !self.node.leadership.borrow().is_self {
            return Err(NO_QUORUM.to_owned());
        }
        self.registry().map_err(|error| error.to_string())
    }

    pub(super) fn registry(&self) -> io::Result<MemberRegistry> {
        let view = self.node.view()?;
        Ok(MemberRegistry {
            members: self.node.members().into_iter().collect(),
            voters: self.node.voters(),
            records: system::member_records(&view)?,
            enrolments: system::enrolments(&view)?,
        })
    }
}

/// Returns the command that binds an id to a disk.
pub(super) fn announce_command(node: NodeId, applicant: &Applicant) -> SystemCommand {
    SystemCommand::Announce { node, incarnation: applicant.disk, apply_version: applicant.apply_version }
}
