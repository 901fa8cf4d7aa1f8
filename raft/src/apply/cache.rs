//! A cache of the rows that apply has recently read or written. Most are read again: the state hash needs the old value
//! of every changed row, and later commands use the same clock, counters and records. Each hit saves microseconds on
//! the apply thread, which is the bottleneck.

use std::collections::HashMap;
use std::io;

use parking_lot::Mutex;

use crate::kv::{KeyRange, Read, Space, Visitor};

/// Larger rows are not cached: copying one costs more than looking it up.
const ROW_BYTES_MAX: usize = 64 << 10;
/// The size of each of the two generations. Dropping a larger one would delay apply for milliseconds.
const GENERATION_BYTES_MAX: usize = 1 << 20;
/// The memory that an entry uses on top of its key and value, in bytes.
const ENTRY_OVERHEAD: usize = 64;

/// A row, or `None` if it does not exist.
type Row = Option<Vec<u8>>;

/// Caches rows of the hashed spaces. Every change to them must go through [`RowCache::replace`] to keep it coherent.
#[derive(Debug, Default)]
pub(super) struct RowCache(Mutex<Generations>);

/// A row is in at most one generation. A full young generation replaces the old one.
#[derive(Debug, Default)]
struct Generations {
    young: Generation,
    old: Generation,
}

#[derive(Debug, Default)]
struct Generation {
    rows: [HashMap<Vec<u8>, Row>; Space::ALL.len()],
    bytes: usize,
}

impl RowCache {
    /// Returns a reader of `engine` that uses and fills the cache.
    pub fn reader<'a>(&'a self, engine: &'a dyn Read) -> CachedReader<'a> {
        CachedReader { cache: self, engine }
    }

    /// Records the new value of a row that is about to be written, and returns its current value.
    pub fn replace(&self, engine: &dyn Read, space: Space, key: &[u8], new: Option<&[u8]>) -> io::Result<Row> {
        let mut cache = self.0.lock();
        let (key, old) = match cache.young.take(space, key).or_else(|| cache.old.take(space, key)) {
            Some(entry) => entry,
            None => (key.to_vec(), engine.get(space, key)?),
        };
        // Skip the client key space: clients write many keys, but rarely rewrite one soon.
        if space != Space::KEYS && is_cacheable(&key, new) {
            cache.insert(space, key, new.map(<[u8]>::to_vec));
        }
        Ok(old)
    }
}

impl Generations {
    fn insert(&mut self, space: Space, key: Vec<u8>, row: Row) {
        let bytes = size(&key, &row);
        if self.young.bytes + bytes > GENERATION_BYTES_MAX {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.rows.iter_mut().for_each(HashMap::clear);
            self.young.bytes = 0;
        }
        self.young.bytes += bytes;
        self.young.rows[space.index()].insert(key, row);
    }
}

impl Generation {
    fn take(&mut self, space: Space, key: &[u8]) -> Option<(Vec<u8>, Row)> {
        let (key, row) = self.rows[space.index()].remove_entry(key)?;
        self.bytes -= size(&key, &row);
        Some((key, row))
    }
}

fn is_cacheable(key: &[u8], row: Option<&[u8]>) -> bool {
    key.len() + row.map_or(0, <[u8]>::len) <= ROW_BYTES_MAX
}

fn size(key: &[u8], row: &Row) -> usize {
    ENTRY_OVERHEAD + key.len() + row.as_ref().map_or(0, Vec::len)
}

/// A reader that looks up rows in the cache first.
pub(super) struct CachedReader<'a> {
    cache: &'a RowCache,
    engine: &'a dyn Read,
}

impl Read for CachedReader<'_> {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Row> {
        if !space.is_hashed() {
            return self.engine.get(space, key);
        }
        let mut cache = self.cache.0.lock();
        if let Some(row) = cache.young.rows[space.index()].get(key) {
            return Ok(row.clone());
        }
        let (key, row) = match cache.old.take(space, key) {
            Some(entry) => entry,
            None => (key.to_vec(), self.engine.get(space, key)?),
        };
        if is_cacheable(&key, row.as_deref()) {
            cache.insert(space, key, row.clone());
        }
        Ok(row)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.engine.scan(space, range, reverse, visit)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kv::MemTables;

    #[test]
    fn a_row_that_is_in_use_outlives_many_others() {
        let cache = RowCache::default();
        let empty = MemTables::default();
        cache.replace(&empty, Space::STATE, b"clock", Some(b"7")).unwrap();
        cache.replace(&empty, Space::STATE, b"unused", Some(b"8")).unwrap();
        // The engine is empty, so only the cache can return a row.
        let get = |key: &[u8]| cache.reader(&empty).get(Space::STATE, key).unwrap();
        for number in 0..1000_u32 {
            cache.replace(&empty, Space::STATE, &number.to_be_bytes(), Some(&[0; ROW_BYTES_MAX / 8])).unwrap();
            assert_eq!(get(b"clock").as_deref(), Some(&b"7"[..]));
        }
        assert_eq!(get(b"unused"), None);
    }

    /// Row lengths: small, large enough to fill a generation quickly, or above the limit.
    fn length() -> impl Strategy<Value = Option<usize>> {
        proptest::option::weighted(
            0.9,
            proptest::sample::select(vec![0, 9, ROW_BYTES_MAX - 1, ROW_BYTES_MAX - 1, ROW_BYTES_MAX]),
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn the_cache_agrees_with_the_engine_and_keeps_its_size(
            steps in proptest::collection::vec((0..3_usize, 0..40_u8, proptest::option::of(length())), 600),
        ) {
            let cache = RowCache::default();
            let mut engine = MemTables::default();
            for (number, (space, key, write)) in steps.into_iter().enumerate() {
                let space = [Space::SYSTEM, Space::STATE, Space::KEYS][space];
                let key = vec![key];
                let stored = engine.get(space, &key).unwrap();
                let Some(length) = write else {
                    prop_assert!(cache.reader(&engine).get(space, &key).unwrap() == stored);
                    continue;
                };
                let row = length.map(|length| vec![number as u8; length]);
                prop_assert!(cache.replace(&engine, space, &key, row.as_deref()).unwrap() == stored);
                engine.commit([((space, key), row)].into_iter().collect());
            }
            let cache = cache.0.lock();
            for generation in [&cache.young, &cache.old] {
                let bytes: usize = generation.rows.iter().flatten().map(|(key, row)| size(key, row)).sum();
                prop_assert!(bytes == generation.bytes && bytes <= GENERATION_BYTES_MAX);
            }
        }
    }
}
