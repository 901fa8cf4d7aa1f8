//! The current address of each peer. openraft keeps its clients when a member moves, so this module maps their old
//! addresses to new ones. Until a leader is known, it also tries the configured addresses: otherwise a cluster whose
//! members have all moved could not elect a leader. Each peer proves its node id, so a wrong address does no harm.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::RwLock;

use super::channel::{Dial, Wire};
use crate::types::NodeId;

/// The maximum number of addresses kept for a node.
const FORMER_MAX: usize = 8;
/// The delay before the next address is tried as well.
const HEAD_START: Duration = Duration::from_millis(50);

/// The current, former and configured addresses of the peers.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    known: RwLock<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// The address in the membership, followed by former addresses.
    nodes: BTreeMap<NodeId, Vec<String>>,
    configured: BTreeMap<NodeId, String>,
}

impl AddressBook {
    /// `configured` may be newer than the membership, or older.
    pub(super) fn new(configured: BTreeMap<NodeId, String>) -> Arc<Self> {
        Arc::new(AddressBook { known: RwLock::new(Known { nodes: BTreeMap::new(), configured }) })
    }

    /// Records an address from the membership.
    pub(super) fn learn(&self, node: NodeId, address: &str) {
        let is_first = |addresses: &Vec<String>| addresses.first().is_some_and(|first| first == address);
        if self.known.read().nodes.get(&node).is_some_and(is_first) {
            return;
        }
        let mut known = self.known.write();
        let addresses = known.nodes.entry(node).or_default();
        addresses.retain(|other| other != address);
        addresses.insert(0, address.to_owned());
        addresses.truncate(FORMER_MAX);
    }

    /// Forgets former members, whose addresses may have passed to their successors.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.known.write().nodes.retain(|node, _| is_member(*node));
    }

    pub(super) fn configure(&self, node: NodeId, address: &str) {
        self.known.write().configured.insert(node, address.to_owned());
    }

    /// Forgets the configured addresses. Returns false if that has happened before.
    pub(super) fn settle(&self) -> bool {
        let configured = !self.known.read().configured.is_empty();
        if configured {
            self.known.write().configured.clear();
        }
        configured
    }

    /// Returns the possible addresses of the node that has or had `address`. The most likely address is first.
    fn of(&self, address: &str) -> Vec<String> {
        let known = self.known.read();
        let place = |addresses: &Vec<String>| addresses.iter().position(|other| other == address);
        let Some((_, node, current)) =
            known.nodes.iter().filter_map(|(node, all)| Some((place(all)?, node, all.first()?))).min()
        else {
            return vec![address.to_owned()];
        };
        let configured = known.configured.get(node).filter(|configured| *configured != current);
        std::iter::once(current).chain(configured).cloned().collect()
    }

    /// Wraps `dial`, so that it connects to the current address.
    pub(super) fn dialing(self: Arc<Self>, dial: Dial) -> Dial {
        Arc::new(move |address| {
            let addresses = self.of(&address);
            if let [only] = addresses.as_slice() {
                return dial(only.clone());
            }
            let dial = dial.clone();
            Box::pin(async move { first(&dial, addresses).await })
        })
    }
}

async fn first(dial: &Dial, addresses: Vec<String>) -> io::Result<Wire> {
    let mut failed = io::Error::from(io::ErrorKind::AddrNotAvailable);
    let mut dialing = FuturesUnordered::new();
    let mut left = addresses.into_iter();
    loop {
        dialing.extend(left.next().map(|next| dial(next)));
        let wait = if left.len() > 0 { HEAD_START } else { Duration::MAX };
        match tokio::time::timeout(wait, dialing.next()).await {
            Ok(Some(Ok(wire))) => return Ok(wire),
            Ok(Some(Err(error))) => failed = error,
            Ok(None) => return Err(failed),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;

    /// Connects only to `answering`, and records every attempt.
    fn dial(answering: &'static [&'static str], dialled: &Arc<RwLock<Vec<String>>>) -> Dial {
        let dialled = dialled.clone();
        Arc::new(move |address: String| -> BoxFuture<'static, io::Result<Wire>> {
            dialled.write().push(address.clone());
            Box::pin(async move {
                match address.as_str() {
                    "silent" => std::future::pending().await,
                    known if answering.contains(&known) => Ok(Box::new(tokio::io::duplex(1).0) as Wire),
                    _ => Err(io::Error::from(io::ErrorKind::ConnectionRefused)),
                }
            })
        })
    }

    #[tokio::test]
    async fn a_node_that_moved_is_found() {
        let dialled = Arc::default();
        let book = AddressBook::new(BTreeMap::from([(2, "new".to_owned()), (3, "new".to_owned())]));
        let dial = book.clone().dialing(dial(&["new", "stranger", "newest"], &dialled));
        assert!(dial("old".into()).await.is_err());
        assert!(dial("stranger".into()).await.is_ok());
        book.learn(2, "old");
        book.learn(3, "silent");
        dialled.write().clear();
        for address in ["old", "silent"] {
            assert!(dial(address.into()).await.is_ok(), "{address}");
        }
        assert_eq!(*dialled.read(), ["old", "new", "silent", "new"], "the membership's address comes first");

        assert!(book.settle() && !book.settle());
        assert!(dial("old".into()).await.is_err(), "a configuration may be old");
        book.learn(2, "newest");
        dialled.write().clear();
        assert!(dial("old".into()).await.is_ok(), "a client that knows the old address is led to the new one");
        assert_eq!(*dialled.read(), ["newest"]);
        // Another node has taken the old address.
        book.learn(4, "old");
        dialled.write().clear();
        assert!(dial("old".into()).await.is_err());
        assert_eq!(*dialled.read(), ["old"]);
        // Its successor at that address moves on.
        book.learn(5, "old");
        book.retain(|node| node == 5);
        book.learn(5, "new");
        assert_eq!(book.of("old"), ["new"]);
    }
}
