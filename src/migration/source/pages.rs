//! Reads the keys under a prefix at one revision, in pages of bounded size.

use roost_raft::kv::prefix_end;
use roost_state_machine::pb::etcd::api::{RangeRequest, RangeResponse};
use roost_state_machine::pb::etcd::kv::KeyValue;

/// The number of keys in the first page. They fit in one response even with etcd's largest values.
const FIRST_PAGE_KEYS: i64 = 64;
const PAGE_KEYS_MAX: i64 = 4096;
/// The target page size, from which the key limit of the next page is calculated.
const PAGE_BYTES: u64 = 4 << 20;
/// The requested range is narrowed if it holds more than this many pages of keys.
const RANGE_PAGES_MAX: i64 = 4;

/// Returns the range of all keys with the prefix: its first key and its end, as etcd expects them.
pub fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    (key, prefix_end(prefix).unwrap_or_else(|| vec![0]))
}

/// Returns the smallest key after `key`.
pub fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

pub fn kv_size(row: &KeyValue) -> u64 {
    (row.key.len() + row.value.len()) as u64
}

/// A client of an etcd.
pub trait RangeReader {
    type Error;

    fn read_range(&mut self, request: RangeRequest) -> impl Future<Output = Result<RangeResponse, Self::Error>> + Send;

    /// Whether fewer keys would fit into a response.
    fn is_too_large(error: &Self::Error) -> bool;
}

/// Reads keys page by page. The size of a page determines the number of keys in the next one.
///
/// For each page, etcd counts all keys up to the end of the requested range, so a plain scan would take quadratic time.
/// A request is therefore limited to the common prefix of the previous page's keys.
pub struct PageReader {
    next_key: Vec<u8>,
    prefix: Vec<u8>,
    /// The prefix that requests are currently limited to. It starts with `prefix`.
    window: Vec<u8>,
    revision: i64,
    keys_only: bool,
    limit: i64,
    done: bool,
}

impl PageReader {
    /// Returns a reader for the keys under `prefix` that follow `last`. Revision 0 reads each page at the latest one.
    pub fn new(prefix: &[u8], last: Option<&[u8]>, revision: i64) -> Self {
        PageReader {
            next_key: last.map_or(prefix_range(prefix).0, key_after),
            prefix: prefix.to_vec(),
            window: prefix.to_vec(),
            revision,
            keys_only: false,
            limit: FIRST_PAGE_KEYS,
            done: false,
        }
    }

    pub fn without_values(self) -> Self {
        PageReader { keys_only: true, ..self }
    }

    /// Returns the next page in key order, or `None` at the end.
    pub async fn next<R: RangeReader>(&mut self, client: &mut R) -> Result<Option<Vec<KeyValue>>, R::Error> {
        while !self.done {
            let response = match client.read_range(self.request()).await {
                Err(error) if R::is_too_large(&error) && self.limit > 1 => {
                    self.limit = (self.limit / 2).max(1);
                    continue;
                }
                response => response?,
            };
            self.advance(&response);
            if !response.kvs.is_empty() {
                return Ok(Some(response.kvs));
            }
        }
        Ok(None)
    }

    fn request(&self) -> RangeRequest {
        RangeRequest {
            key: self.next_key.clone(),
            range_end: prefix_range(&self.window).1,
            limit: self.limit,
            revision: self.revision,
            keys_only: self.keys_only,
            ..RangeRequest::default()
        }
    }

    fn advance(&mut self, response: &RangeResponse) {
        let ends = response.kvs.first().zip(response.kvs.last());
        if let Some((_, last)) = ends {
            self.next_key = key_after(&last.key);
        }
        let Some((first, last)) = ends.filter(|_| response.more) else {
            self.done = self.window.len() <= self.prefix.len();
            self.window.pop();
            return;
        };
        if response.count > self.limit * RANGE_PAGES_MAX {
            self.window = first.key.iter().zip(&last.key).map_while(|(a, b)| (a == b).then_some(*a)).collect();
        }
        self.limit = next_limit(self.limit, response.kvs.iter().map(kv_size).sum());
    }
}

/// Returns how many keys make a page of the intended size, if they are as large as those of the last page.
fn next_limit(limit: i64, bytes: u64) -> i64 {
    let scaled_limit = u128::from(PAGE_BYTES) * limit.unsigned_abs() as u128 / u128::from(bytes.max(1));
    // At most twice as many, because the next keys may be larger.
    i64::try_from(scaled_limit).unwrap_or(i64::MAX).clamp(1, limit.saturating_mul(2)).min(PAGE_KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_becomes_a_range() {
        assert_eq!(prefix_range(b"by-dev"), (b"by-dev".to_vec(), b"by-dew".to_vec()));
        assert_eq!(prefix_range(b"a\xff\xff"), (b"a\xff\xff".to_vec(), b"b".to_vec()));
        assert_eq!(prefix_range(b"\xff"), (b"\xff".to_vec(), vec![0]));
        assert_eq!(prefix_range(b""), (vec![0], vec![0]));
    }

    #[test]
    fn pages_grow_and_shrink_with_the_keys() {
        let bytes = PAGE_BYTES;
        assert_eq!(next_limit(64, bytes * 4), 16);
        assert_eq!(next_limit(64, 100), 128);
        assert_eq!(next_limit(1, bytes * 100), 1);
        assert_eq!(next_limit(PAGE_KEYS_MAX, 1), PAGE_KEYS_MAX);
    }

    /// Reads sorted keys as etcd does. Returns them, the number of requests, and how many keys etcd has counted.
    fn read(keys: &[Vec<u8>], prefix: &[u8]) -> (Vec<Vec<u8>>, usize, usize) {
        let mut pages = PageReader::new(prefix, None, 1);
        let mut fetched = Vec::new();
        let mut requests = 0;
        let mut counted = 0;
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
            fetched.extend_from_slice(page);
            requests += 1;
            counted += range.len();
        }
        (fetched, requests, counted)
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
        let (fetched, requests, counted) = read(&keys, b"a/");
        assert!(fetched == keys);
        // If every request ran to the end of the prefix, etcd would count each key 60 times.
        assert!(counted < 15 * keys.len() && requests < keys.len() / 500, "{counted} {requests}");
    }
}
