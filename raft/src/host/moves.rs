//! Looks for members that do not answer at their addresses. This needs no leader, because the majority may depend on
//! them. The places to look are the configuration, and the address that a member names in its own calls.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::start::HostCore;
use crate::codec;
use crate::lineage::{self, Lineage};
use crate::machine::Machine;
use crate::network::proto::HelloReply;
use crate::types::NodeId;

impl<M: Machine> HostCore<M> {
    /// Returns the peer address in this node's configuration, or an empty text.
    pub(super) fn own_address(&self) -> String {
        let of_profile = || Some(self.config.profile.as_ref()?.member.peer.clone());
        self.config.address.clone().or_else(of_profile).unwrap_or_default()
    }

    /// Returns where a member answers, which the membership may not have on record.
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        self.transport.addresses.current(node)
    }

    /// `replies` has the last answers from the members' present addresses.
    pub(super) async fn find_moved_members(&self, replies: &BTreeMap<NodeId, HelloReply>) {
        let book = &self.transport.addresses;
        let others = self.members().into_iter().map(|(node, _)| node).filter(|node| *node != self.node_id());
        let has_answered = |node: &NodeId| replies.get(node).is_some_and(|reply| self.fellow(reply) == Some(*node));
        let (present, missing): (Vec<_>, Vec<_>) = others.partition(has_answered);
        if missing.is_empty() {
            return;
        }
        let mut places: BTreeSet<String> = missing.iter().filter_map(|node| book.take_claim(*node)).collect();
        places.extend(self.config.initial_members.values().map(|member| member.peer.clone()));
        places.extend(self.config.profile.iter().flat_map(|profile| profile.list.clone()));
        for known in present.iter().filter_map(|node| book.current(*node)).chain([self.own_address()]) {
            places.remove(&known);
        }
        let answers = join_all(places.iter().map(|place| self.joins.hello(place, self.config.lease()))).await;
        for (place, answer) in places.iter().zip(answers) {
            let node = answer.and_then(|reply| self.fellow(&reply)).filter(|node| missing.contains(node));
            if let Some(node) = node.filter(|node| book.current(*node).as_ref() != Some(place)) {
                tracing::info!(peer = node, address = place, "a member answers at another address");
                book.find(node, place);
            }
        }
    }

    /// Returns who has answered, if it belongs to this cluster.
    fn fellow(&self, reply: &HelloReply) -> Option<NodeId> {
        let theirs = codec::decode::<Lineage>(&reply.lineage).ok().map(|lineage| lineage.epoch);
        let own = self.lineage().ok()?.map(|lineage| lineage.epoch);
        let is_fellow = reply.cluster_id == self.cluster_id()?.to_string() && !lineage::are_distinct(theirs, own);
        is_fellow.then_some(reply.node_id)
    }
}
