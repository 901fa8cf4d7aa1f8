//! Invariants on the data that the model's nodes hold once the plans have settled.

use std::collections::{BTreeMap, BTreeSet};

use super::model::World;

impl World {
    /// Checks that every replica has each segment once, and that no other data is left.
    pub fn check_nothing_is_left(&self) {
        let expected: BTreeSet<i64> = self.wals.values().flat_map(|wal| wal.sealed.keys()).copied().collect();
        let mut copies = BTreeMap::<i64, usize>::new();
        for node in self.nodes.values() {
            for id in node.dist.sealed.keys() {
                *copies.entry(*id).or_default() += 1;
            }
            for shard in node.dist.shards.values() {
                let retired = self.wals.values().flat_map(|wal| &wal.retired);
                assert!(retired.clone().all(|id| !shard.growing.contains(id)), "rows of the log that are in files");
                assert!(shard.routes.keys().all(|id| expected.contains(id)), "routes that keep files: {shard:?}");
            }
        }
        assert_eq!(copies.keys().copied().collect::<BTreeSet<_>>(), expected);
        assert!(copies.values().all(|count| *count == self.load.replicas.len()), "{copies:?}");
        let shards: usize = self.nodes.values().map(|node| node.dist.shards.len()).sum();
        assert_eq!(shards, self.wals.len() * self.load.replicas.len());
    }
}
