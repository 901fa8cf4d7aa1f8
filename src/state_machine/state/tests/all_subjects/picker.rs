//! Random choices among names and among the rows that exist, so that most commands are accepted.

use prost::Message;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::pb::store;
use crate::state::engine::table::Key;
use crate::state::engine::tables::{COLLECTIONS, PARTITIONS};
use crate::state::testing::World;
use crate::state::{RequestId, Table};

pub fn seeded(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}

pub struct Picker<'a> {
    random: &'a mut StdRng,
    pub world: &'a World,
    /// A hybrid timestamp that rises with each command.
    pub ts: u64,
}

impl<'a> Picker<'a> {
    pub fn new(random: &'a mut StdRng, world: &'a World, ts: u64) -> Self {
        Picker { random, world, ts }
    }

    pub fn below(&mut self, end: u32) -> u32 {
        self.random.random_range(0..end)
    }

    pub fn one_in(&mut self, times: u32) -> bool {
        self.below(times) == 0
    }

    pub fn weighted<T: Copy>(&mut self, items: &[(T, u32)]) -> T {
        items.choose_weighted(self.random, |(_, weight)| *weight).unwrap().0
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.choose(self.random).cloned()
    }

    pub fn name(&mut self, items: &[&str]) -> String {
        self.pick(items).unwrap().to_owned()
    }

    /// Picks up to `max` of the items.
    pub fn some<T: Clone>(&mut self, items: &[T], max: u32) -> Vec<T> {
        let count = 1 + self.below(max) as usize;
        items.sample(self.random, count).cloned().collect()
    }

    pub fn rows<K: Key, V: Message + Default>(&self, table: &Table<K, V>) -> Vec<(K, V)> {
        table.page(&self.world.tables, &(), None, usize::MAX).unwrap()
    }

    pub fn row<K: Key + Clone, V: Message + Default + Clone>(&mut self, table: &Table<K, V>) -> Option<(K, V)> {
        let rows = self.rows(table);
        self.pick(&rows)
    }

    /// Picks up to `max` keys of a table.
    pub fn keys<K: Key + Clone, V: Message + Default>(&mut self, table: &Table<K, V>, max: u32) -> Vec<K> {
        let keys: Vec<K> = self.rows(table).into_iter().map(|(key, _)| key).collect();
        self.some(&keys, max)
    }

    pub fn collection(&mut self) -> Option<store::Collection> {
        Some(self.row(&COLLECTIONS)?.1)
    }

    pub fn partition_of(&mut self, collection: i64) -> Option<i64> {
        let items = PARTITIONS.page(&self.world.tables, &collection, None, usize::MAX).unwrap();
        Some(self.pick(&items)?.1.id)
    }

    /// Usually returns the current attempt, and sometimes an earlier one.
    pub fn attempt(&mut self, current: i64) -> i64 {
        current - i64::from(self.one_in(12))
    }

    /// Returns the id of the next request. It may be a duplicate, or come from a restarted node.
    pub fn request_after(&mut self, last: RequestId) -> RequestId {
        match self.below(40) {
            0 => last,
            1 => RequestId { boot: last.boot + 1, sequence: 0, acked_below: 0, node: 1 + u64::from(self.below(4)) },
            _ => {
                let acked_below = last.sequence.saturating_sub(self.below(6).into());
                RequestId { sequence: last.sequence + 1, acked_below, ..last }
            }
        }
    }
}
