//! Turns a node with an empty disk into a member: initializes a configured new cluster, and announces the disk.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};

use super::failure::DiskFault;
use super::start::HostCore;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::network::proto::{HelloRequest, Record};
use crate::system::{self, NodeFacts, SystemCommand, SystemReply};

const ANNOUNCE_PAUSE: Duration = Duration::from_millis(300);

/// Initializes the node if it is one of a new cluster's first members, then announces its disk and binary.
pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    if core.config.initial_members.contains_key(&core.identity.node_id) && core.log.is_pristine() {
        if let Some(why) = core.known_on_another_disk().await {
            return core.refuse_disk(DiskFault::Misplaced, &why);
        }
        // Every first member writes the same first entry, so it does not matter which of them initialize the cluster.
        match core.raft.initialize(core.config.initial_members.clone()).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return core.fail(&format!("cannot initialize: {error}")),
        }
    }
    core.announce().await;
}

impl<M: Machine> HostCore<M> {
    /// Returns an error text if another first member has this node id on record with another disk: this disk was wiped.
    async fn known_on_another_disk(&self) -> Option<String> {
        let own = format!("{:016x}", self.identity.incarnation);
        for (id, member) in &self.config.initial_members {
            if *id == self.identity.node_id {
                continue;
            }
            let client = self.transport.client(*id, member);
            let Ok(mut rpc) = client.rpc() else { continue };
            let Ok(reply) = rpc.hello(client.sign_bounded(HelloRequest::default())).await else { continue };
            let known = reply.into_inner().your_incarnation;
            if !known.is_empty() && known != own {
                return Some(format!(
                    "node {} is already a member, with disk {known}, but this disk is new ({own}): its data directory \
                     was wiped or swapped. Start a node under a new id and run `roostctl member replace`",
                    self.identity.node_id
                ));
            }
        }
        None
    }

    /// Announces this node's disk and binary until the cluster has them on record.
    async fn announce(&self) {
        let apply_version = self.config.offered_version::<M>();
        let inforce = self.shared.system().apply_version;
        if inforce > apply_version {
            tracing::warn!(
                inforce,
                apply_version,
                "the cluster's apply version is already above raft.apply_version_max and cannot be lowered"
            );
        }
        let facts = NodeFacts { incarnation: self.identity.incarnation, apply_version, retired: false };
        let node = self.identity.node_id;
        let mut is_accepted = false;
        loop {
            let known = system::node_facts(self.shared.engine.as_ref(), node).ok().flatten();
            if known == Some(facts) {
                return;
            }
            let command =
                SystemCommand::Announce { node, incarnation: facts.incarnation, apply_version: facts.apply_version };
            // A paused node does not see its own entry.
            if !(is_accepted && self.is_paused()) {
                match self.submit_system(&command).await {
                    Ok(SystemReply::Refused(why)) => return self.refuse_disk(DiskFault::Misplaced, &why),
                    answer => is_accepted = answer.is_ok(),
                }
            }
            tokio::time::sleep(ANNOUNCE_PAUSE).await;
        }
    }

    /// Proposes a command of the host through the current leader.
    pub(crate) async fn submit_system(&self, command: &SystemCommand) -> Result<SystemReply, ProposeError> {
        let leadership = *self.leadership.borrow();
        let no_leader = ProposeError::NotLeader { leader: leadership.leader };
        if leadership.is_self {
            return self.propose_system(command).await;
        }
        let leader = leadership.leader.ok_or(no_leader.clone())?;
        let member = self.member(leader).ok_or(no_leader.clone())?;
        let client = self.transport.client(leader, &member);
        let mut rpc = client.rpc().map_err(|_| no_leader.clone())?;
        let record = codec::encode(command).map_err(|_| ProposeError::Stopped)?.into();
        let reply = rpc.propose_system(client.sign_bounded(Record { record })).await.map_err(|_| no_leader)?;
        codec::decode(&reply.into_inner().record).map_err(|_| ProposeError::Unknown)
    }
}
