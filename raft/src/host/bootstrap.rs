//! Initializes a statically configured new cluster, and announces this node: the cluster records its incarnation (the
//! random id of its disk) and the highest apply version (cluster-wide feature version) that it supports.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};

use super::disk_pressure::DiskMonitor;
use super::node::RaftNode;
use super::propose::Proposer;
use crate::error::DiskFault;
use crate::machine::Machine;
use crate::network::proto::HelloRequest;
use crate::system::{self, MemberRecord, SystemCommand, SystemReply};

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);

/// The task that introduces this node to its cluster.
pub(super) struct Bootstrap<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    proposer: Proposer<M>,
}

pub(super) async fn run<M: Machine>(bootstrap: Bootstrap<M>) {
    let node = &bootstrap.node;
    if node.config.initial_members.contains_key(&node.identity.node_id) && node.log.is_pristine() {
        if let Some(reason) = bootstrap.detect_wiped_disk().await {
            return node.fail_disk(DiskFault::Foreign, &reason);
        }
        // Every initial member writes the same first entry, so it does not matter which ones initialize the cluster.
        match node.raft.initialize(node.config.initial_members.clone()).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return node.fail(&format!("cannot initialize: {error}")),
        }
    }
    bootstrap.announce().await;
}

impl<M: Machine> Bootstrap<M> {
    pub fn new(node: &Arc<RaftNode<M>>, disk: &DiskMonitor<M>, proposer: &Proposer<M>) -> Self {
        Bootstrap { node: node.clone(), disk: disk.clone(), proposer: proposer.clone() }
    }

    /// Returns an error message if another initial member has recorded a different disk for this node id.
    async fn detect_wiped_disk(&self) -> Option<String> {
        let local = format!("{:016x}", self.node.identity.incarnation);
        for (id, member) in &self.node.config.initial_members {
            if *id == self.node.identity.node_id {
                continue;
            }
            let client = self.node.transport.client(*id, member);
            let Ok(mut rpc) = client.rpc() else { continue };
            let Ok(reply) = rpc.hello(client.sign_with_timeout(HelloRequest::default())).await else { continue };
            let stored = reply.into_inner().your_incarnation;
            if !stored.is_empty() && stored != local {
                return Some(format!(
                    "node {} is already a member, with disk {stored}, but this disk is new ({local}): its data \
                     directory was wiped or swapped. Start a node under a new id and run `roostctl member replace`",
                    self.node.identity.node_id
                ));
            }
        }
        None
    }

    /// Announces this node's disk and apply version until the cluster has recorded them.
    async fn announce(&self) {
        let apply_version = self.node.config.offered_version::<M>();
        let inforce = self.node.shared.system().apply_version;
        if inforce > apply_version {
            tracing::warn!(
                inforce,
                apply_version,
                "the cluster's apply version is already above raft.apply_version_max and cannot be lowered"
            );
        }
        let record = MemberRecord { incarnation: self.node.identity.incarnation, apply_version, retired: false };
        let node = self.node.identity.node_id;
        let mut is_accepted = false;
        let mut leadership = self.node.leadership.clone();
        // A new cluster serves only after the announcements, so the first one follows the election at once.
        while leadership.wait_for(|leadership| leadership.leader.is_some()).await.is_ok() {
            let stored = system::member_record(self.node.shared.engine.as_ref(), node).ok().flatten();
            if stored == Some(record) {
                return;
            }
            let command =
                SystemCommand::Announce { node, incarnation: record.incarnation, apply_version: record.apply_version };
            // A node that is paused for lack of disk space never applies its own entry, so do not keep resending it.
            if !(is_accepted && self.disk.is_paused()) {
                match self.proposer.submit_system(&command).await {
                    Ok(SystemReply::Refused(reason)) => return self.node.fail_disk(DiskFault::Foreign, &reason),
                    result => is_accepted = result.is_ok(),
                }
            }
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        }
    }
}
