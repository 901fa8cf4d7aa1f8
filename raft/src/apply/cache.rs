//! A cache of the rows that apply has recently read or written. Most are read again: the state hash needs the old value
//! of every changed row, and later commands use the same clock, counters and keys. Each hit saves microseconds on the
//! apply thread, which is the bottleneck.

use std::io;

use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use quick_cache::{Equivalent, Weighter};

use super::StateHash;
use crate::kv::{KeyRange, Read, Space, Visitor};

const CACHE_BYTES: u64 = 16 << 20;
/// Of a larger row only the hash is cached: copying it costs more than looking it up.
const ROW_BYTES_MAX: usize = 64 << 10;
/// The memory that an entry uses on top of its key and value, in bytes.
const ENTRY_OVERHEAD: usize = 160;

/// A row, or `None` if it does not exist.
type Row = Option<Vec<u8>>;

#[derive(PartialEq, Eq, Hash)]
struct CacheKey(Space, Vec<u8>);

/// Hashes like a [`CacheKey`].
#[derive(Hash)]
struct BorrowedKey<'a>(Space, &'a [u8]);

impl Equivalent<CacheKey> for BorrowedKey<'_> {
    fn equivalent(&self, key: &CacheKey) -> bool {
        self.0 == key.0 && self.1 == key.1
    }
}

struct CachedRow {
    /// `None` if the row is too large.
    row: Option<Row>,
    /// The row's part of the state hash. It is known once apply has written the row.
    hash: Option<StateHash>,
}

impl CachedRow {
    fn new(key: &[u8], row: Option<&[u8]>, hash: Option<StateHash>) -> Self {
        CachedRow { row: is_cacheable(key, row).then(|| row.map(<[u8]>::to_vec)), hash }
    }
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<CacheKey, CachedRow> for ByBytes {
    fn weight(&self, key: &CacheKey, cached: &CachedRow) -> u64 {
        let value_bytes = cached.row.iter().flatten().map(Vec::len).sum::<usize>();
        (ENTRY_OVERHEAD + key.1.len() + value_bytes) as u64
    }
}

/// Caches rows of the hashed spaces. Every change to them must go through [`RowCache::replace`] to keep it coherent.
pub(super) struct RowCache(Mutex<Cache<CacheKey, CachedRow, ByBytes>>);

impl Default for RowCache {
    fn default() -> Self {
        RowCache::with_capacity(CACHE_BYTES)
    }
}

impl RowCache {
    fn with_capacity(bytes: u64) -> Self {
        RowCache(Mutex::new(Cache::with_weighter(bytes, ByBytes)))
    }

    /// Returns a reader of `engine` that uses and fills the cache.
    pub fn reader<'a>(&'a self, engine: &'a dyn Read) -> CachedReader<'a> {
        CachedReader { cache: self, engine }
    }

    /// Records the new value of a row that is about to be written. Returns the row's old and new parts of the state
    /// hash, which are equal if the row does not change.
    pub fn replace(
        &self,
        engine: &dyn Read,
        space: Space,
        key: &[u8],
        new: Option<&[u8]>,
    ) -> io::Result<[StateHash; 2]> {
        let hash_of = |row: Option<&[u8]>| StateHash::of_row(space, key, row);
        let stored_hash = || engine.get(space, key).map(|row| hash_of(row.as_deref()));
        let new_hash = hash_of(new);
        let replacement = CachedRow::new(key, new, Some(new_hash));
        let mut cache = self.0.lock();
        let known = cache.get_mut(&BorrowedKey(space, key));
        let Some(mut cached) = known else {
            drop(known);
            let old_hash = stored_hash()?;
            cache.insert(CacheKey(space, key.to_vec()), replacement);
            return Ok([old_hash, new_hash]);
        };
        let old_hash = match std::mem::replace(&mut *cached, replacement) {
            CachedRow { hash: Some(hash), .. } => hash,
            CachedRow { row: Some(row), .. } => hash_of(row.as_deref()),
            CachedRow { .. } => stored_hash()?,
        };
        drop(cached);
        // Only an insertion evicts, and this row may have grown.
        let capacity = cache.capacity();
        if cache.weight() > capacity {
            cache.set_capacity(capacity);
        }
        Ok([old_hash, new_hash])
    }
}

fn is_cacheable(key: &[u8], row: Option<&[u8]>) -> bool {
    key.len() + row.map_or(0, <[u8]>::len) <= ROW_BYTES_MAX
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
        match cache.get(&BorrowedKey(space, key)) {
            Some(CachedRow { row: Some(row), .. }) => return Ok(row.clone()),
            Some(CachedRow { row: None, .. }) => return self.engine.get(space, key),
            None => {}
        }
        let row = self.engine.get(space, key)?;
        if is_cacheable(key, row.as_deref()) {
            cache.insert(CacheKey(space, key.to_vec()), CachedRow::new(key, row.as_deref(), None));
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

    const CAPACITY: u64 = 1 << 20;

    #[test]
    fn a_row_that_is_in_use_outlives_many_others() {
        let cache = RowCache::with_capacity(CAPACITY);
        let empty = MemTables::default();
        cache.replace(&empty, Space::STATE, b"clock", Some(b"7")).unwrap();
        // The engine is empty, so only the cache can return a row.
        let get = |key: &[u8]| cache.reader(&empty).get(Space::STATE, key).unwrap();
        for number in 0..1000_u32 {
            cache.replace(&empty, Space::STATE, &number.to_be_bytes(), Some(&[0; ROW_BYTES_MAX / 8])).unwrap();
            assert_eq!(get(b"clock").as_deref(), Some(&b"7"[..]));
        }
        assert_eq!(get(&500_u32.to_be_bytes()), None);
    }

    /// Row lengths: small, large enough to fill the cache quickly, or above the limit.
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
            let cache = RowCache::with_capacity(CAPACITY);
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
                let hashes = [&stored, &row].map(|row| StateHash::of_row(space, &key, row.as_deref()));
                prop_assert!(cache.replace(&engine, space, &key, row.as_deref()).unwrap() == hashes);
                engine.commit([((space, key), row)].into_iter().collect());
                prop_assert!(cache.0.lock().weight() <= CAPACITY);
            }
        }
    }
}
