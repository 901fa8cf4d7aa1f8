//! The previous owners of each channel, in the leader's memory. They are read once for each term, because a plan needs
//! those of all channels.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_core::pb::store;
use roost_core::state::View;

/// Maximum number of previous owners that are kept for each channel.
const FORMER_OWNERS_MAX: usize = 4;

/// The previous owners of all channels; their number is bounded.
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
            if self.by_channel.get(&row.name).is_none_or(|had| had.as_of != as_of) {
                let nodes = had(view.pchannel_terms(&row.name)?);
                self.by_channel.insert(row.name.clone(), OwnerHistory { as_of, nodes });
            }
        }
        Ok(())
    }

    /// Returns how many nodes were the last to have a channel, whether they live or not.
    pub fn latest_count(&self) -> usize {
        let latest = self.by_channel.values().filter_map(|had| had.nodes.first());
        latest.map(|node| node.server_id).collect::<BTreeSet<_>>().len()
    }

    /// Returns the live nodes that had the channel, the latest first. A restarted node has a new id but keeps the cache
    /// on its disks, so it is recognised by its address.
    pub fn of(&self, channel: &str, workers: &BTreeMap<i64, store::Worker>, at: &BTreeMap<&str, i64>) -> Vec<i64> {
        let Some(had) = self.by_channel.get(channel) else { return Vec::new() };
        let lives = |node: &store::StreamingNode| match workers.contains_key(&node.server_id) {
            true => Some(node.server_id),
            false => at.get(node.address.as_str()).copied(),
        };
        had.nodes.iter().filter_map(lives).collect()
    }
}

/// Returns the nodes that took a channel, the latest first, each address once. `terms` must be sorted, oldest first.
fn had(terms: Vec<store::PChannelTerm>) -> Vec<store::StreamingNode> {
    let mut nodes: Vec<store::StreamingNode> = Vec::new();
    for term in terms.into_iter().rev().filter(|term| term.assigned_ms > 0) {
        let Some(node) = term.node else { continue };
        if nodes.len() < FORMER_OWNERS_MAX && nodes.iter().all(|other| other.address != node.address) {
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
        let found: Vec<_> = had(terms).into_iter().map(|node| (node.server_id, node.address)).collect();
        assert_eq!(found, [(2, "b".to_owned()), (4, "a".to_owned())], "c never took it");
        let many = (0..100).map(|id| term(id, &format!("n{id}"), 1)).collect();
        assert_eq!(had(many).len(), FORMER_OWNERS_MAX);
    }

    #[test]
    fn a_restarted_node_is_recognised_by_its_address() {
        let nodes = had(vec![term(1, "a", 5), term(2, "b", 6), term(3, "c", 7)]);
        let former =
            PreviousOwners { by_channel: BTreeMap::from([("x".to_owned(), OwnerHistory { as_of: (4, 7), nodes })]) };
        let worker = |id: i64, address: &str| (id, store::Worker { id, address: address.into(), ..Default::default() });
        let workers = BTreeMap::from([worker(2, "b"), worker(9, "a")]);
        let at = workers.values().map(|worker| (worker.address.as_str(), worker.id)).collect();
        assert_eq!(former.of("x", &workers, &at), [2, 9]);
        assert_eq!(former.of("y", &workers, &at), [0; 0]);
    }
}
