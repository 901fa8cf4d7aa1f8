//! Initializes a statically configured new cluster, and announces this node: the cluster records its incarnation (the
//! random id of its disk) and the highest apply version (cluster-wide feature version) that it supports.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};

use super::failure::DiskFault;
use super::start::HostCore;
use crate::codec;
use crate::error::ProposeError;
use crate::machine::Machine;
use crate::network::proto::{HelloRequest, Record};
use crate::system::{self, MemberRecord, SystemCommand, SystemReply};

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    if core.config.initial_members.contains_key(&core.identity.node_id) && core.log.is_pristine() {
        if let Some(reason) = core.detect_wiped_disk().await {
            return core.fail_disk(DiskFault::Foreign, &reason);
        }
        // Every initial member writes the same first entry, so it does not matter which ones initialize the cluster.
        match core.raft.initialize(core.config.initial_members.clone()).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return core.fail(&format!("cannot initialize: {error}")),
        }
    }
    core.announce().await;
}

impl<M: Machine> HostCore<M> {
    /// Returns an error message if another initial member has recorded a different disk for this node id.
    async fn detect_wiped_disk(&self) -> Option<String> {
        let local = format!("{:016x}", self.identity.incarnation);
        for (id, member) in &self.config.initial_members {
            if *id == self.identity.node_id {
                continue;
            }
            let client = self.transport.client(*id, member);
            let Ok(mut rpc) = client.rpc() else { continue };
            let Ok(reply) = rpc.hello(client.sign_with_timeout(HelloRequest::default())).await else { continue };
            let stored = reply.into_inner().your_incarnation;
            if !stored.is_empty() && stored != local {
                return Some(format!(
                    "node {} is already a member, with disk {stored}, but this disk is new ({local}): its data \
                     directory was wiped or swapped. Start a node under a new id and run `roostctl member replace`",
                    self.identity.node_id
                ));
            }
        }
        None
    }

    /// Announces this node's disk and apply version until the cluster has recorded them.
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
        let record = MemberRecord { incarnation: self.identity.incarnation, apply_version, retired: false };
        let node = self.identity.node_id;
        let mut is_accepted = false;
        loop {
            let stored = system::member_record(self.shared.engine.as_ref(), node).ok().flatten();
            if stored == Some(record) {
                return;
            }
            let command =
                SystemCommand::Announce { node, incarnation: record.incarnation, apply_version: record.apply_version };
            // A node that is paused for lack of disk space never applies its own entry, so do not keep resending it.
            if !(is_accepted && self.is_paused()) {
                match self.submit_system(&command).await {
                    Ok(SystemReply::Refused(reason)) => return self.fail_disk(DiskFault::Foreign, &reason),
                    result => is_accepted = result.is_ok(),
                }
            }
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        }
    }

    /// Proposes a system command through the current leader.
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
        let reply = rpc.propose_system(client.sign_with_timeout(Record { record })).await.map_err(|_| no_leader)?;
        codec::decode(&reply.into_inner().record).map_err(|_| ProposeError::Unknown)
    }
}
