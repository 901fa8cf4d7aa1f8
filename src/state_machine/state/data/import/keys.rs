//! Idempotency keys: a client that repeats an import under its key gets the first job again. As in Milvus, a key
//! belongs to one collection id. It is deleted with its job, so a retry never names a job that cannot be described.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::tables::IMPORT_KEYS;
use crate::error::Rejection;
use crate::pb::store;

/// How long a job with a key is kept at least, after it has ended. Milvus promises about as much.
const KEY_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// Milvus: streaming.idempotency.maxKeyLength.
const MAX_KEY_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    pub key: String,
    /// Tells a retry from another import that reuses the key, whose rows would otherwise be dropped silently.
    pub digest: Vec<u8>,
}

impl IdempotencyKey {
    /// The order of `paths` and `partitions` does not matter, because a client may list a folder for each attempt.
    pub fn new<'p>(key: &str, paths: impl Iterator<Item = &'p String>, partitions: &[i64]) -> Result<Self, Rejection> {
        if key.len() > MAX_KEY_BYTES {
            let length = key.len();
            return Err(Rejection::invalid(format!("idempotency key length {length} exceeds limit {MAX_KEY_BYTES}")));
        }
        if !key.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            return Err(Rejection::invalid("idempotency key must be printable ASCII"));
        }
        let mut hasher = blake3::Hasher::new();
        for path in BTreeSet::from_iter(paths) {
            hasher.update(blake3::hash(path.as_bytes()).as_bytes());
        }
        for partition in BTreeSet::from_iter(partitions) {
            hasher.update(&partition.to_be_bytes());
        }
        Ok(IdempotencyKey { key: key.to_owned(), digest: hasher.finalize().as_bytes().to_vec() })
    }

    /// Returns the job that this key has started, or an error if that job has other files or partitions.
    pub(super) fn find_job(&self, read: &dyn Read, collection_id: i64) -> io::Result<Result<Option<i64>, Rejection>> {
        Ok(match IMPORT_KEYS.get(read, &(collection_id, self.key.clone()))? {
            Some(row) if row.digest != self.digest => Err(Rejection::invalid(format!(
                "the idempotency key belongs to import job {}, which has other files or another partition; \
                 use a new key to import these files too",
                row.job_id
            ))),
            row => Ok(row.map(|row| row.job_id)),
        })
    }
}

impl store::ImportJob {
    /// Whether a retry may still ask for this job, so that its records must stay.
    pub fn is_kept_for_retries(&self, now_ms: u64) -> bool {
        !self.idempotency_key.is_empty() && now_ms < self.ended_ms.saturating_add(KEY_RETENTION_MS)
    }
}
