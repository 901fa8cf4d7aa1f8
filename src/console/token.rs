//! Login tokens, which the browser keeps instead of a password. Tokens are signed rather than stored, so every node
//! accepts them, even after a restart or behind a load balancer.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;

const LIFETIME: Duration = Duration::from_secs(12 * 3600);
const KDF_CONTEXT: &str = "roost 2026 console token v1";

/// Derived from the cluster secret and password hash, so changing either revokes the token. Compared in constant time.
#[derive(PartialEq)]
pub struct SigningKey(blake3::Hash);

impl SigningKey {
    /// `password_hash` is empty for a login with the cluster secret.
    pub fn derive(cluster_secret: &str, password_hash: &str) -> Self {
        SigningKey(blake3::derive_key(KDF_CONTEXT, format!("{cluster_secret}\n{password_hash}").as_bytes()).into())
    }
}

#[derive(Debug)]
pub struct LoginToken {
    /// Empty for a login with the cluster secret.
    pub operator: String,
    expiry_s: u64,
    signature: blake3::Hash,
}

impl LoginToken {
    pub fn issue(operator: &str, key: &SigningKey, now: SystemTime) -> String {
        let expiry_s = unix_seconds(now + LIFETIME);
        format!("{}.{expiry_s}.{}", BASE64.encode(operator), sign(operator, expiry_s, key))
    }

    /// Parses a token without verifying it, because the operator name is needed to find the signing key.
    pub fn parse(text: &str) -> Option<Self> {
        let (operator, rest) = text.split_once('.')?;
        let (expiry_s, signature) = rest.split_once('.')?;
        let operator = String::from_utf8(BASE64.decode(operator).ok()?).ok()?;
        Some(LoginToken { operator, expiry_s: expiry_s.parse().ok()?, signature: signature.parse().ok()? })
    }

    pub fn is_valid(&self, key: &SigningKey, now: SystemTime) -> bool {
        // Hashes are compared in constant time.
        self.signature == sign(&self.operator, self.expiry_s, key) && unix_seconds(now) < self.expiry_s
    }
}

fn sign(operator: &str, expiry_s: u64, key: &SigningKey) -> blake3::Hash {
    blake3::keyed_hash(key.0.as_bytes(), format!("{expiry_s} {operator}").as_bytes())
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_or_a_new_password_or_secret_invalidates_a_token() {
        let key = SigningKey::derive("secret", "hash");
        let now = SystemTime::now();
        let token = LoginToken::parse(&LoginToken::issue("ol.ga", &key, now)).unwrap();
        assert_eq!(token.operator, "ol.ga");
        assert!(token.is_valid(&key, now + LIFETIME - Duration::from_secs(1)));
        assert!(!token.is_valid(&key, now + LIFETIME));
        assert!(!token.is_valid(&SigningKey::derive("secret", "another hash"), now));
        assert!(!token.is_valid(&SigningKey::derive("another secret", "hash"), now));
    }

    #[test]
    fn no_changed_character_gives_another_valid_token() {
        let key = SigningKey::derive("secret", "hash");
        let now = SystemTime::now();
        let text = LoginToken::issue("vera", &key, now);
        for (pos, _) in text.char_indices() {
            for other in ["", "9", "Z", ".", "é"].into_iter().filter(|other| *other != &text[pos..=pos]) {
                let changed = format!("{}{other}{}", &text[..pos], &text[pos + 1..]);
                assert!(!LoginToken::parse(&changed).is_some_and(|token| token.is_valid(&key, now)), "{changed}");
            }
        }
    }
}
