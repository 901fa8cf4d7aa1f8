//! A shared secret that can be rotated while it is in use.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use subtle::ConstantTimeEq;
use tonic::metadata::MetadataMap;

/// Metadata key of the shared secret, on the peer and internal listeners.
pub const SECRET_KEY: &str = "roost-secret";
const CLUSTER_CONTEXT: &str = "roost 2026 shared secret v1";

/// A secret with one or more values (several during a rotation). The first is sent, and all are accepted. Only tokens
/// derived from the values are sent, never the configured text. Clones share the tokens, and read them without a lock.
#[derive(Clone)]
pub struct SharedSecret {
    context: &'static str,
    tokens: Arc<ArcSwap<Vec<String>>>,
}

impl SharedSecret {
    /// Returns a cluster's secret with one value.
    pub fn derive(text: &str) -> Self {
        let secret = SharedSecret::empty(CLUSTER_CONTEXT);
        secret.replace(&[text]);
        secret
    }

    /// Returns a secret that accepts nothing yet. Its tokens are useless in any other `context`.
    pub fn empty(context: &'static str) -> Self {
        SharedSecret { context, tokens: Arc::default() }
    }

    /// Replaces the values, for all clones.
    pub fn replace(&self, texts: &[&str]) {
        self.tokens.store(Arc::new(texts.iter().map(|text| self.derive_token(text)).collect()));
    }

    /// Returns the token of any text: 64 hexadecimal digits.
    pub fn derive_token(&self, text: &str) -> String {
        let key = blake3::derive_key(self.context, text.as_bytes());
        blake3::Hash::from_bytes(key).to_hex().to_string()
    }

    /// Returns the token to send.
    pub fn token(&self) -> String {
        self.tokens.load().first().cloned().unwrap_or_default()
    }

    /// Returns whether the token is valid. The comparison runs in constant time.
    pub fn accepts(&self, token: &[u8]) -> bool {
        self.tokens.load().iter().any(|valid| token.ct_eq(valid.as_bytes()).into())
    }

    /// Returns whether `metadata` contains this secret.
    pub fn is_in(&self, metadata: &MetadataMap) -> bool {
        metadata.get(SECRET_KEY).is_some_and(|token| self.accepts(token.as_bytes()))
    }
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_send_the_first_value_and_accept_all() {
        let secret = SharedSecret::derive("old");
        let clone = secret.clone();
        let [old, new] = ["old", "new"].map(|text| SharedSecret::derive(text).token());
        secret.replace(&["new", "old"]);
        assert_eq!(clone.token(), new);
        assert!(clone.accepts(old.as_bytes()) && clone.accepts(new.as_bytes()));
        secret.replace(&["new"]);
        assert!(!clone.accepts(old.as_bytes()));
        assert!(!SharedSecret::empty("other").accepts(b""));
    }
}
