//! The leader's in-memory cache of each channel's previous owners. Every plan needs them for all channels, so they are
//! read from the tables only once per channel term.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_state_machine::pb::store;
use roost_state_machine::state::View;

/// Maximum number of previous owners that are kept for each channel.
const PREVIOUS_OWNERS_MAX: usize = 4;

#[derive(Debug, Default)]
pub struct PreviousOwners {
    by_channel: BTreeMap<String, OwnerHistory>,
}

#[derive(Debug)]
struct OwnerHistory {
    /// The term and time of the last assignment. The entry is outdated if they differ from the channel's row.
    as_of: (i64, u64),
    nodes: Vec<store::StreamingNode>,
}

impl PreviousOwners {
    /// Updates the channels whose assignment has changed.
    pub fn update(&mut self, view: &View<'_>, rows: &[store::PChannel]) -> io::Result<()> {
        for row in rows {
            let as_of = (row.term, row.last_assigned_ms);
            if self.by_channel.get(&row.name).is_none_or(|history| history.as_of != as_of) {
                let nodes = recent_owners(view.pchannel_terms(&row.name)?);
                self.by_channel.insert(row.name.clone(), OwnerHistory { as_of, nodes });
            }
        }
        Ok(())
    }

    /// Returns the number of distinct nodes, dead or alive, that are the most recent owner of some channel.
    pub fn last_owner_count(&self) -> usize {
        let latest = self.by_channel.values().filter_map(|history| history.nodes.first());
        latest.map(|node| node.server_id).collect::<BTreeSet<_>>().len()
    }

    /// Returns the live nodes that had the channel, the latest first. A restarted node has a new id but keeps the cache
    /// on its disks, so it is recognised by its address.
    pub fn get(
        &self,
        channel: &str,
        workers: &BTreeMap<i64, store::Worker>,
        by_addr: &BTreeMap<&str, i64>,
    ) -> Vec<i64> {
        let Some(history) = self.by_channel.get(channel) else { return Vec::new() };
        let live_id = |node: &store::StreamingNode| {
            if workers.contains_key(&node.server_id) {
                Some(node.server_id)
            } else {
                by_addr.get(node.address.as_str()).copied()
            }
        };
        history.nodes.iter().filter_map(live_id).collect()
    }
}

/// Returns a channel's owners, newest first and deduplicated by address. `terms` must be sorted oldest first.
fn recent_owners(terms: Vec<store::PChannelTerm>) -> Vec<store::StreamingNode> {
    let mut nodes: Vec<store::StreamingNode> = Vec::new();
    // `assigned_ms` is 0 if the node never opened the channel.
    for term in terms.into_iter().rev().filter(|term| term.assigned_ms > 0) {
        let Some(node) = term.node else { continue };
        if nodes.len() < PREVIOUS_OWNERS_MAX && nodes.iter().all(|other| other.address != node.address) {
            nodes.push(node);
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn term(server_id: i64, address: &str, assigned_ms: u64) -> store::PChannelTerm {
        let node = Some(store::StreamingNode { server_id, address: address.into() });
        store::PChannelTerm { node, assigned_ms, ..Default::default() }
    }

    #[test]
    fn previous_owners_are_listed_once_per_address() {
        let terms = vec![term(1, "a", 5), term(2, "b", 6), term(3, "c", 0), term(4, "a", 7), term(2, "b", 8)];
        let found: Vec<_> = recent_owners(terms).into_iter().map(|node| (node.server_id, node.address)).collect();
        assert_eq!(found, [(2, "b".to_owned()), (4, "a".to_owned())], "c never took it");
        let many = (0..100).map(|id| term(id, &format!("n{id}"), 1)).collect();
        assert_eq!(recent_owners(many).len(), PREVIOUS_OWNERS_MAX);
    }

    #[test]
    fn a_restarted_node_is_recognised_by_its_address() {
        let nodes = recent_owners(vec![term(1, "a", 5), term(2, "b", 6), term(3, "c", 7)]);
        let former =
            PreviousOwners { by_channel: BTreeMap::from([("x".to_owned(), OwnerHistory { as_of: (4, 7), nodes })]) };
        let worker = |id: i64, address: &str| (id, store::Worker { id, address: address.into(), ..Default::default() });
        let workers = BTreeMap::from([worker(2, "b"), worker(9, "a")]);
        let by_addr = workers.values().map(|worker| (worker.address.as_str(), worker.id)).collect();
        assert_eq!(former.get("x", &workers, &by_addr), [2, 9]);
        assert_eq!(former.get("y", &workers, &by_addr), [0; 0]);
    }
}
