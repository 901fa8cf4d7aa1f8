//! The current address of each peer, by its node id. openraft keeps its clients when a member moves, and only a leader
//! can record a move. So an address at which a member has answered comes before that of the membership.

use std::collections::BTreeMap;

use parking_lot::RwLock;

use crate::types::NodeId;

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    nodes: RwLock<BTreeMap<NodeId, PeerAddresses>>,
}

#[derive(Debug, Default)]
struct PeerAddresses {
    /// The one in the membership.
    recorded: String,
    /// Another one, at which the node has answered.
    found: Option<String>,
    /// The one that it has last named as its own. That may be a typing error.
    claimed: Option<String>,
}

impl PeerAddresses {
    fn current(&self) -> String {
        self.found.as_ref().unwrap_or(&self.recorded).clone()
    }
}

impl AddressBook {
    /// Records an address from the membership.
    pub(super) fn learn(&self, node: NodeId, address: &str) {
        if self.nodes.read().get(&node).is_none_or(|known| known.recorded != address) {
            self.nodes.write().insert(node, PeerAddresses { recorded: address.to_owned(), ..PeerAddresses::default() });
        }
    }

    /// Forgets former members. Returns the addresses of the others.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) -> Vec<String> {
        let mut nodes = self.nodes.write();
        nodes.retain(|node, _| is_member(*node));
        nodes.values().map(PeerAddresses::current).collect()
    }

    pub(crate) fn current(&self, node: NodeId) -> Option<String> {
        self.nodes.read().get(&node).map(PeerAddresses::current)
    }

    pub(super) fn claim(&self, node: NodeId, address: &str) {
        self.nodes.write().entry(node).and_modify(|known| known.claimed = Some(address.to_owned()));
    }

    /// Returns the address that the node has claimed since the last call.
    pub(crate) fn take_claim(&self, node: NodeId) -> Option<String> {
        self.nodes.write().get_mut(&node)?.claimed.take()
    }

    pub(crate) fn find(&self, node: NodeId, address: &str) {
        self.nodes.write().entry(node).and_modify(|known| known.found = Some(address.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_found_address_counts_until_the_membership_has_a_new_one() {
        let book = AddressBook::default();
        book.learn(2, "old");
        book.claim(2, "new");
        assert_eq!((book.current(2).unwrap(), book.take_claim(2).unwrap()), ("old".into(), "new".into()));
        book.find(2, "new");
        book.learn(2, "old");
        assert_eq!(book.retain(|_| true), ["new"]);
        book.learn(2, "newest");
        assert_eq!(book.current(2).unwrap(), "newest");
        assert!(book.retain(|_| false).is_empty());
    }
}
