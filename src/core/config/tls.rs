//! The certificate for callers that connect with TLS.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// PEM files; either both or neither must be set. They are read again when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The node's certificate, followed by the intermediate certificates.
    pub certificate: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
}

impl Tls {
    /// Returns both files if they are set.
    pub fn files(&self) -> Option<(PathBuf, PathBuf)> {
        self.certificate.clone().zip(self.key.clone())
    }
}
