//! Invariants on the data that the model's nodes hold once the plans have settled.

use std::collections::{BTreeMap, BTreeSet};

use super::model::World;

impl World {
    /// Checks that every replica has each segment once, and that no other data is left.
    pub fn check_nothing_is_left(&self) {
        let wanted: BTreeSet<i64> = self.wals.values().flat_map(|log| log.sealed.keys()).copied().collect();
        let mut copies = BTreeMap::<i64, usize>::new();
        for node in self.nodes.values() {
            for id in node.distribution.sealed.keys() {
                *copies.entry(*id).or_default() += 1;
            }
            for shard in node.distribution.shards.values() {
                let retired = self.wals.values().flat_map(|log| &log.retired);
                assert!(retired.clone().all(|id| !shard.growing.contains(id)), "rows of the log that are in files");
                assert!(shard.routes.keys().all(|id| wanted.contains(id)), "routes that keep files: {shard:?}");
            }
        }
        assert_eq!(copies.keys().copied().collect::<BTreeSet<_>>(), wanted);
        assert!(copies.values().all(|count| *count == self.load.replicas.len()), "{copies:?}");
        let shards: usize = self.nodes.values().map(|node| node.distribution.shards.len()).sum();
        assert_eq!(shards, self.wals.len() * self.load.replicas.len());
    }
}
