//! Credentials of callers from the `authorization` metadata, and a cache of verified tokens.
//!
//! bcrypt takes tens of milliseconds, so a verified token is cached by a keyed hash, together with the generation of
//! its password. A changed password has a new generation, and so has a user that was dropped and created again; old
//! cache entries then no longer match.

use std::collections::HashMap;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use tonic::Status;

use super::password::decode_base64;

/// Size of the cache of verified tokens. All clients of a user share one entry.
const VERIFIED_TOKENS_MAX: usize = 16_384;
const BASIC: &[u8] = b"Basic ";

/// The credential that a caller sends.
#[derive(Debug, PartialEq, Eq)]
pub struct Credential {
    pub user: String,
    pub password: Vec<u8>,
    /// The token as it was sent; the key of the cache.
    pub token: Vec<u8>,
}

impl Credential {
    /// Parses the header. Errors have the texts of Milvus' proxy.
    pub fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let Some(value) = headers.get(AUTHORIZATION) else {
            return Err(Status::unauthenticated("missing authorization in header"));
        };
        Credential::of_token(value.to_str().ok().and_then(decode_base64).ok_or_else(malformed)?)
    }

    /// Parses the header of the REST API, as a proxy does: `Basic` with base64, or plain text, also after `Bearer`.
    pub fn of_rest(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(AUTHORIZATION)?.as_bytes();
        Credential::of_token(basic(value).unwrap_or_else(|| value.strip_prefix(b"Bearer ").unwrap_or(value).to_vec()))
            .ok()
    }

    /// Parses `Basic` with base64.
    pub fn of_basic(value: &[u8]) -> Option<Self> {
        Credential::of_token(basic(value)?).ok()
    }

    /// Whether the header of the REST API holds an API key, which only a plug-in of a proxy can verify.
    pub fn is_api_key(headers: &HeaderMap) -> bool {
        headers.get(AUTHORIZATION).is_some_and(|value| !value.is_empty() && !value.as_bytes().contains(&b':'))
    }

    fn of_token(token: Vec<u8>) -> Result<Self, Status> {
        let Some(colon) = token.iter().position(|byte| *byte == b':') else {
            // Milvus accepts API keys only with a plug-in.
            return Err(Status::unauthenticated("auth check failure, please check api key is correct"));
        };
        let (user, password) = token.split_at(colon);
        let user = std::str::from_utf8(user).map_err(|_| malformed())?.to_owned();
        let password = password.get(1..).unwrap_or_default().to_vec();
        Ok(Credential { user, password, token })
    }
}

fn basic(value: &[u8]) -> Option<Vec<u8>> {
    let (_, encoded) = value.split_at_checked(BASIC.len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(BASIC))?;
    decode_base64(std::str::from_utf8(encoded).ok()?)
}

fn malformed() -> Status {
    Status::unauthenticated("invalid token format")
}

/// A cache of verified tokens.
pub struct Verified {
    /// A random key for each start, so that the cached hashes are useless elsewhere.
    key: [u8; 32],
    known: Mutex<Known>,
}

/// Two halves: when the new half is full, it replaces the old one.
#[derive(Default)]
struct Known {
    new: HashMap<[u8; 32], u64>,
    old: HashMap<[u8; 32], u64>,
}

impl Default for Verified {
    fn default() -> Self {
        Verified { key: rand::random(), known: Mutex::default() }
    }
}

impl Verified {
    /// Returns the generation of the token's password if the token was verified before.
    pub fn generation(&self, token: &[u8]) -> Option<u64> {
        let hash = self.hash(token);
        let mut known = self.known.lock();
        if let Some(generation) = known.new.get(&hash) {
            return Some(*generation);
        }
        let generation = known.old.remove(&hash)?;
        known.insert(hash, generation);
        Some(generation)
    }

    pub fn remember(&self, token: &[u8], generation: u64) {
        let hash = self.hash(token);
        self.known.lock().insert(hash, generation);
    }

    fn hash(&self, token: &[u8]) -> [u8; 32] {
        *blake3::keyed_hash(&self.key, token).as_bytes()
    }
}

impl Known {
    fn insert(&mut self, hash: [u8; 32], generation: u64) {
        if self.new.len() >= VERIFIED_TOKENS_MAX / 2 {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(hash, generation);
    }
}

/// A wrong name and a wrong password get the same answer.
pub fn wrong() -> Status {
    Status::unauthenticated("auth check failure, please check username and password are correct")
}

/// An authenticated user.
#[derive(Clone, Debug)]
pub struct Caller {
    pub name: Arc<str>,
    /// The generation of the password that the caller sent.
    pub generation: u64,
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::prelude::BASE64_STANDARD;
    use http::HeaderValue;

    use super::*;

    fn of(token: Option<&[u8]>) -> Result<Credential, String> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, HeaderValue::from_bytes(token).unwrap());
        }
        Credential::of(&headers).map_err(|status| {
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
            status.message().to_owned()
        })
    }

    #[test]
    fn tokens_as_clients_send_them() {
        let encoded = |text: &[u8]| BASE64_STANDARD.encode(text).into_bytes();
        let root = of(Some(&encoded(b"root:Mil:vus"))).unwrap();
        assert_eq!((root.user.as_str(), root.password.as_slice()), ("root", &b"Mil:vus"[..]));
        assert_eq!(of(None).unwrap_err(), "missing authorization in header");
        for wrong in [&b"!!!"[..], b"root:Milvus", &encoded(b"\xff:x"), b"\xff"] {
            assert_eq!(of(Some(wrong)).unwrap_err(), "invalid token format");
        }
        for key in [&encoded(b"some-api-key")[..], b""] {
            assert_eq!(of(Some(key)).unwrap_err(), "auth check failure, please check api key is correct");
        }
    }

    #[test]
    fn tokens_of_the_rest_api() {
        let headers = |value: &'static str| HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
        for value in ["Bearer root:Milvus", "root:Milvus", "basic cm9vdDpNaWx2dXM="] {
            assert_eq!(Credential::of_rest(&headers(value)).unwrap().token, b"root:Milvus", "{value}");
        }
        let key = headers("Bearer some-key");
        assert!(Credential::of_rest(&key).is_none() && Credential::is_api_key(&key));
        assert!(!Credential::is_api_key(&HeaderMap::new()));
    }

    #[test]
    fn the_cache_of_verified_tokens_is_bounded() {
        let verified = Verified::default();
        verified.remember(b"a", 7);
        assert_eq!((verified.generation(b"a"), verified.generation(b"b")), (Some(7), None));
        for number in 0..VERIFIED_TOKENS_MAX {
            // Tokens in use stay cached.
            assert_eq!(verified.generation(b"a"), Some(7));
            verified.remember(format!("{number}").as_bytes(), 1);
        }
        assert_eq!(verified.generation(b"0"), None);
        let known = verified.known.lock();
        assert!(known.new.len() + known.old.len() <= VERIFIED_TOKENS_MAX + 1);
    }
}
