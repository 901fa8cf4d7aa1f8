//! The name of an import: a hash of its batches that can go on from any batch, so that the state can hold it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;

/// The chained BLAKE3 hash of some encoded batches. The default is that of no batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Returns the digest with one more batch.
    #[must_use]
    pub fn with(self, batch: &[u8]) -> Digest {
        Digest(blake3::Hasher::new().update(&self.0).update(batch).finalize().into())
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.0.to_vec()
    }
}

impl TryFrom<&[u8]> for Digest {
    type Error = Rejection;

    fn try_from(bytes: &[u8]) -> Result<Self, Rejection> {
        let wrong = |_| Rejection::invalid(format!("a digest has 32 bytes, got {}", bytes.len()));
        bytes.try_into().map(Digest).map_err(wrong)
    }
}

/// Prints the beginning, which tells imports apart.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(6).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
