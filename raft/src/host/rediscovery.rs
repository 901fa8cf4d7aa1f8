//! Finds members whose address has changed. This works without a leader, because the quorum may depend on those
//! members. Candidate addresses come from the configuration and from what a member advertises in its own calls.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::node::RaftNode;
use crate::codec;
use crate::lineage::{self, Lineage};
use crate::machine::Machine;
use crate::network::proto::HelloReply;
use crate::types::NodeId;

impl<M: Machine> RaftNode<M> {
    /// Searches for the members that are missing from `replies`, the latest replies from their current addresses.
    pub(super) async fn find_moved_members(&self, replies: &BTreeMap<NodeId, HelloReply>) {
        let addresses = &self.transport.addresses;
        let others = self.members().into_iter().map(|(node, _)| node).filter(|node| *node != self.node_id());
        let has_replied = |node: &NodeId| replies.get(node).is_some_and(|reply| self.member_id(reply) == Some(*node));
        let (present, missing): (Vec<_>, Vec<_>) = others.partition(has_replied);
        if missing.is_empty() {
            return;
        }
        let mut candidates: BTreeSet<String> =
            missing.iter().filter_map(|node| addresses.take_advertised(*node)).collect();
        candidates.extend(self.config.initial_members.values().map(|member| member.peer.clone()));
        candidates.extend(self.config.profile.iter().flat_map(|profile| profile.list.clone()));
        for current in present.iter().filter_map(|node| addresses.current(*node)).chain([self.local_address()]) {
            candidates.remove(&current);
        }
        let results =
            join_all(candidates.iter().map(|address| self.join_client.hello(address, self.config.lease()))).await;
        for (address, result) in candidates.iter().zip(results) {
            let node = result.and_then(|reply| self.member_id(&reply)).filter(|node| missing.contains(node));
            if let Some(node) = node.filter(|node| addresses.current(*node).as_ref() != Some(address)) {
                tracing::info!(peer = node, address = address, "a member answers at another address");
                addresses.set_discovered(node, address);
            }
        }
    }

    /// Returns the id of the node that sent `reply`, if it belongs to this cluster. Restores of one backup may share a
    /// cluster id, so their random epochs are compared too.
    fn member_id(&self, reply: &HelloReply) -> Option<NodeId> {
        let remote = codec::decode::<Lineage>(&reply.lineage).ok().map(|lineage| lineage.epoch);
        let local = self.lineage().ok()?.map(|lineage| lineage.epoch);
        let is_member = reply.cluster_id == self.cluster_id()?.to_string() && !lineage::epochs_differ(remote, local);
        is_member.then_some(reply.node_id)
    }
}
