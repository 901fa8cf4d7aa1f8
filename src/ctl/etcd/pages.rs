//! Keys under a prefix at one revision, read in pages of a bounded size, and their hash.

use super::store::{Denied, Store};
use roost_core::pb::etcd::api::{RangeRequest, RangeResponse};
use roost_core::pb::etcd::kv::KeyValue;

/// Keys in the first page that `roostctl import` and `export` read. Even with etcd's largest values they fit a reply.
const CTL_COPY_FIRST_PAGE_KEYS: i64 = 64;
/// Maximum number of keys in a page.
const CTL_COPY_PAGE_KEYS_MAX: i64 = 4096;
/// The intended size of a page, from which the number of its keys is calculated.
const CTL_COPY_PAGE_BYTES: u64 = 4 << 20;
/// A requested range is narrowed if it has this many times the keys of a page.
const CTL_COPY_RANGE_PAGES_MAX: i64 = 4;

/// Returns the range of all keys with the prefix: its first key and its end, as etcd expects them.
pub fn bounds(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    let kept = prefix.iter().rposition(|byte| *byte < 0xff);
    let end = kept.map(|last| prefix[..last].iter().copied().chain([prefix[last] + 1]).collect());
    (key, end.unwrap_or_else(|| vec![0]))
}

/// Returns the smallest key after `key`.
pub fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the size of a key and its value.
pub fn bytes_of(row: &KeyValue) -> u64 {
    (row.key.len() + row.value.len()) as u64
}

/// Reads keys page by page. The size of a page determines the number of keys in the next one.
///
/// For each page, etcd counts all keys up to the end of the requested range, which would take quadratic time. A request
/// therefore ends with the keys that begin like those of the last page.
pub struct Pages {
    next: Vec<u8>,
    prefix: Vec<u8>,
    /// The prefix of the keys that are requested now. It begins with `prefix`.
    window: Vec<u8>,
    revision: i64,
    keys_only: bool,
    limit: i64,
    done: bool,
}

impl Pages {
    /// Returns a reader of the keys with the prefix after `last`, at `revision`. With 0, each page is current.
    pub fn new(prefix: &[u8], last: Option<&[u8]>, revision: i64) -> Self {
        Pages {
            next: last.map_or(bounds(prefix).0, after),
            prefix: prefix.to_vec(),
            window: prefix.to_vec(),
            revision,
            keys_only: false,
            limit: CTL_COPY_FIRST_PAGE_KEYS,
            done: false,
        }
    }

    pub fn without_values(self) -> Self {
        Pages { keys_only: true, ..self }
    }

    /// Returns the next rows in the order of their keys, or none at the end.
    pub async fn next(&mut self, store: &mut Store) -> Result<Vec<KeyValue>, Denied> {
        while !self.done {
            let answer = match store.range(self.request()).await {
                Err(Denied::TooLarge) if self.limit > 1 => {
                    self.limit = (self.limit / 2).max(1);
                    continue;
                }
                answer => answer?,
            };
            self.advance(&answer);
            if !answer.kvs.is_empty() {
                return Ok(answer.kvs);
            }
        }
        Ok(Vec::new())
    }

    fn request(&self) -> RangeRequest {
        RangeRequest {
            key: self.next.clone(),
            range_end: bounds(&self.window).1,
            limit: self.limit,
            revision: self.revision,
            keys_only: self.keys_only,
            ..RangeRequest::default()
        }
    }

    fn advance(&mut self, answer: &RangeResponse) {
        let ends = answer.kvs.first().zip(answer.kvs.last());
        if let Some((_, last)) = ends {
            self.next = after(&last.key);
        }
        let Some((first, last)) = ends.filter(|_| answer.more) else {
            self.done = self.window.len() <= self.prefix.len();
            self.window.pop();
            return;
        };
        if answer.count > self.limit * CTL_COPY_RANGE_PAGES_MAX {
            self.window = first.key.iter().zip(&last.key).map_while(|(a, b)| (a == b).then_some(*a)).collect();
        }
        self.limit = next_limit(self.limit, answer.kvs.iter().map(bytes_of).sum());
    }
}

/// Returns how many keys make a page of the intended size, if they are as large as those of the last page.
fn next_limit(limit: i64, bytes: u64) -> i64 {
    let wanted = CTL_COPY_PAGE_BYTES;
    let fitting = u128::from(wanted) * limit.unsigned_abs() as u128 / u128::from(bytes.max(1));
    // At most twice as many, because the next keys may be larger.
    i64::try_from(fitting).unwrap_or(i64::MAX).clamp(1, limit.saturating_mul(2)).min(CTL_COPY_PAGE_KEYS_MAX)
}

/// Number and hash of the rows without a lease. The hash is BLAKE3 over the length (u64, little-endian) and the bytes
/// of each key and value, in the order of the keys.
#[derive(Default)]
pub struct Digest {
    hasher: blake3::Hasher,
    pub keys: u64,
}

impl Digest {
    pub fn add(&mut self, rows: &[KeyValue]) {
        for row in rows.iter().filter(|row| row.lease == 0) {
            self.keys += 1;
            for part in [&row.key, &row.value] {
                self.hasher.update(&(part.len() as u64).to_le_bytes());
                self.hasher.update(part);
            }
        }
    }

    pub fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }

    /// Returns the digest of all keys with the prefix at `revision`.
    pub async fn of(store: &mut Store, prefix: &[u8], revision: i64) -> Result<Self, Denied> {
        let (mut digest, mut pages) = (Digest::default(), Pages::new(prefix, None, revision));
        loop {
            let rows = pages.next(store).await?;
            if rows.is_empty() {
                return Ok(digest);
            }
            digest.add(&rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_becomes_a_range() {
        assert_eq!(bounds(b"by-dev"), (b"by-dev".to_vec(), b"by-dew".to_vec()));
        assert_eq!(bounds(b"a\xff\xff"), (b"a\xff\xff".to_vec(), b"b".to_vec()));
        assert_eq!(bounds(b"\xff"), (b"\xff".to_vec(), vec![0]));
        assert_eq!(bounds(b""), (vec![0], vec![0]));
    }

    #[test]
    fn pages_grow_and_shrink_with_the_keys() {
        let bytes = CTL_COPY_PAGE_BYTES;
        assert_eq!(next_limit(64, bytes * 4), 16);
        assert_eq!(next_limit(64, 100), 128);
        assert_eq!(next_limit(1, bytes * 100), 1);
        assert_eq!(next_limit(CTL_COPY_PAGE_KEYS_MAX, 1), CTL_COPY_PAGE_KEYS_MAX);
    }

    /// Reads sorted keys as etcd does. Returns them, the number of requests, and how many keys etcd has counted.
    fn read(keys: &[Vec<u8>], prefix: &[u8]) -> (Vec<Vec<u8>>, usize, usize) {
        let mut pages = Pages::new(prefix, None, 1);
        let (mut found, mut requests, mut counted) = (Vec::new(), 0, 0);
        while !pages.done {
            let RangeRequest { key, range_end, limit, .. } = pages.request();
            let rest = &keys[keys.partition_point(|other| *other < key)..];
            let range = &rest[..rest.partition_point(|other| range_end == [0] || *other < range_end)];
            let page = &range[..range.len().min(limit as usize)];
            let kvs = page.iter().map(|key| KeyValue { key: key.clone(), ..KeyValue::default() }).collect();
            pages.advance(&RangeResponse {
                header: None,
                kvs,
                more: page.len() < range.len(),
                count: range.len() as i64,
            });
            found.extend_from_slice(page);
            requests += 1;
            counted += range.len();
        }
        (found, requests, counted)
    }

    #[test]
    fn narrowed_ranges_lose_no_key() {
        let mut keys: Vec<Vec<u8>> = (0..30_000_u32).map(|number| number.to_be_bytes()[2..].to_vec()).collect();
        keys.extend((0..30_000_u32).map(|number| [&[0xff, 0xff], &number.to_be_bytes()[2..]].concat()));
        keys.extend([vec![0xff], vec![0xff, 0xff], vec![0xff; 5]]);
        keys.sort();
        for prefix in [&[][..], &[7], &[0xff], &[0x80]] {
            let expected: Vec<_> = keys.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
            assert!(read(&keys, prefix).0 == expected, "{prefix:?}");
        }
    }

    #[test]
    fn etcd_counts_each_key_only_a_few_times() {
        let key = |number: usize| format!("a/s/4712{:03}/4713{:07}", number / 10_000, number * 7).into_bytes();
        let keys: Vec<_> = (0..500_000).map(key).collect();
        let (found, requests, counted) = read(&keys, b"a/");
        assert!(found == keys);
        // To the end of the prefix, it would be 60 times.
        assert!(counted < 15 * keys.len() && requests < keys.len() / 500, "{counted} {requests}");
    }

    #[test]
    fn the_hash_depends_on_keys_values_and_their_boundaries() {
        let row = |key: &str, value: &str, lease| KeyValue {
            key: key.into(),
            value: value.into(),
            lease,
            ..KeyValue::default()
        };
        let hash = |rows: &[KeyValue]| {
            let mut digest = Digest::default();
            digest.add(rows);
            (digest.keys, digest.hash())
        };
        let one = hash(&[row("a", "bc", 0)]);
        assert_ne!(one, hash(&[row("ab", "c", 0)]));
        assert_ne!(one, hash(&[row("a", "bc", 0), row("b", "", 0)]));
        assert_eq!(one, hash(&[row("a", "bc", 0), row("leased", "x", 7)]));
    }
}
