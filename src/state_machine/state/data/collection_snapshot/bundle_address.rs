//! The address of a bundle, whose credentials are never printed.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Where a bundle is, as a caller has named it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleAddress {
    pub uri: String,
    /// Milvus' `external_spec`. It has credentials, and must not be shown.
    pub spec: String,
}

impl fmt::Debug for BundleAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.uri)
    }
}
