//! The current address of each peer, by node id. openraft keeps its clients when a member's address changes, and only a
//! leader can record the change. So an address at which a member has responded overrides the one in the membership.

use std::collections::BTreeMap;

use parking_lot::RwLock;

use crate::types::NodeId;

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    nodes: RwLock<BTreeMap<NodeId, PeerAddresses>>,
}

#[derive(Debug, Default)]
struct PeerAddresses {
    /// The address in the membership.
    recorded: String,
    /// A different address at which the node has responded.
    discovered: Option<String>,
    /// The address that the node last advertised. It is unverified, and may be misconfigured.
    advertised: Option<String>,
}

impl PeerAddresses {
    fn current(&self) -> String {
        self.discovered.as_ref().unwrap_or(&self.recorded).clone()
    }
}

impl AddressBook {
    /// Records an address from the membership.
    pub(super) fn record(&self, node: NodeId, address: &str) {
        if self.nodes.read().get(&node).is_none_or(|entry| entry.recorded != address) {
            self.nodes.write().insert(node, PeerAddresses { recorded: address.to_owned(), ..PeerAddresses::default() });
        }
    }

    /// Removes former members, and returns the addresses of the remaining ones.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) -> Vec<String> {
        let mut nodes = self.nodes.write();
        nodes.retain(|node, _| is_member(*node));
        nodes.values().map(PeerAddresses::current).collect()
    }

    pub(crate) fn current(&self, node: NodeId) -> Option<String> {
        self.nodes.read().get(&node).map(PeerAddresses::current)
    }

    pub(super) fn set_advertised(&self, node: NodeId, address: &str) {
        self.nodes.write().entry(node).and_modify(|entry| entry.advertised = Some(address.to_owned()));
    }

    /// Returns the address that the node has advertised since the last call.
    pub(crate) fn take_advertised(&self, node: NodeId) -> Option<String> {
        self.nodes.write().get_mut(&node)?.advertised.take()
    }

    pub(crate) fn set_discovered(&self, node: NodeId, address: &str) {
        self.nodes.write().entry(node).and_modify(|entry| entry.discovered = Some(address.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_found_address_counts_until_the_membership_has_a_new_one() {
        let book = AddressBook::default();
        book.record(2, "old");
        book.set_advertised(2, "new");
        assert_eq!((book.current(2).unwrap(), book.take_advertised(2).unwrap()), ("old".into(), "new".into()));
        book.set_discovered(2, "new");
        book.record(2, "old");
        assert_eq!(book.retain(|_| true), ["new"]);
        book.record(2, "newest");
        assert_eq!(book.current(2).unwrap(), "newest");
        assert!(book.retain(|_| false).is_empty());
    }
}
