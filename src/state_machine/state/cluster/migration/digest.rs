//! Identifies a migration by a hash of its batches. The hash is chained, so that it can be stored after each batch.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;

/// The chained BLAKE3 hash of a sequence of encoded batches. The default is the digest of the empty sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationDigest(pub [u8; 32]);

impl MigrationDigest {
    #[must_use]
    pub fn chain(self, batch: &[u8]) -> MigrationDigest {
        MigrationDigest(blake3::Hasher::new().update(&self.0).update(batch).finalize().into())
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.0.to_vec()
    }
}

impl TryFrom<&[u8]> for MigrationDigest {
    type Error = Rejection;

    fn try_from(bytes: &[u8]) -> Result<Self, Rejection> {
        let bad_length = |_| Rejection::invalid(format!("a digest has 32 bytes, got {}", bytes.len()));
        bytes.try_into().map(MigrationDigest).map_err(bad_length)
    }
}

/// Prints a short prefix, which is enough to distinguish migrations.
impl fmt::Display for MigrationDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(6).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
