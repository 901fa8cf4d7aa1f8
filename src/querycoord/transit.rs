//! Finds outbound nodes, which still serve a replica although they are not in its resource group. After transferring
//! nodes or replicas, operators wait until there are none.

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::pb::{query, store};
use roost_state_machine::state::View;

use super::QueryCoord;

type Groups = BTreeMap<String, store::ResourceGroup>;

impl QueryCoord {
    /// Returns the resource group of each outbound node of a replica, or `None` for a node without a group. Must run on
    /// the leader, after its first check round.
    pub(super) fn outbound_groups(
        &self,
        collection: i64,
        replica: &store::Replica,
        groups: &Groups,
    ) -> Vec<Option<String>> {
        let workers = self.serving.cache.workers(collection, replica.id);
        let node_group =
            |node: i64| groups.values().find(|group| group.nodes.contains(&node)).map(|group| group.name.clone());
        workers
            .into_iter()
            .map(node_group)
            .filter(|node_group| node_group.as_ref() != Some(&replica.resource_group))
            .collect()
    }

    /// Counts, by collection, the outbound nodes of this group's replicas (outgoing), and the nodes of this group that
    /// still serve another group's replica (incoming).
    pub(super) fn count_transit(&self, view: &View<'_>, info: &mut query::ResourceGroupInfo) -> io::Result<()> {
        let groups = view.resource_groups()?;
        for id in self.serving.cache.collections() {
            let Some(load) = view.load(id)? else { continue };
            for replica in &load.replicas {
                for node_group in self.outbound_groups(id, replica, &groups) {
                    if replica.resource_group == info.name {
                        *info.num_outgoing_node.entry(id).or_default() += 1;
                    } else if node_group.as_ref() == Some(&info.name) {
                        *info.num_incoming_node.entry(id).or_default() += 1;
                    }
                }
            }
        }
        Ok(())
    }
}
