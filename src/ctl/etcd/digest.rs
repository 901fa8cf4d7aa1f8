//! Hashes the keys under a prefix, to compare a copy with its source.

use roost_migration::source::pages::PageReader;
use roost_state_machine::pb::etcd::kv::KeyValue;

use super::client::{EtcdCallError, EtcdClient};

/// The count and hash of the unleased keys in a range. The hash is BLAKE3 over the length (u64, little-endian) and the
/// bytes of each key and value, in key order.
#[derive(Default)]
pub struct RangeDigest {
    hasher: blake3::Hasher,
    pub keys: u64,
}

impl RangeDigest {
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
    pub async fn compute(client: &mut EtcdClient, prefix: &[u8], revision: i64) -> Result<Self, EtcdCallError> {
        let mut digest = RangeDigest::default();
        let mut pages = PageReader::new(prefix, None, revision);
        while let Some(rows) = pages.next(client).await? {
            digest.add(&rows);
        }
        Ok(digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_depends_on_keys_values_and_their_boundaries() {
        let row = |key: &str, value: &str, lease| KeyValue {
            key: key.into(),
            value: value.into(),
            lease,
            ..KeyValue::default()
        };
        let hash = |rows: &[KeyValue]| {
            let mut digest = RangeDigest::default();
            digest.add(rows);
            (digest.keys, digest.hash())
        };
        let baseline = hash(&[row("a", "bc", 0)]);
        assert_ne!(baseline, hash(&[row("ab", "c", 0)]));
        assert_ne!(baseline, hash(&[row("a", "bc", 0), row("b", "", 0)]));
        assert_eq!(baseline, hash(&[row("a", "bc", 0), row("leased", "x", 7)]));
    }
}
