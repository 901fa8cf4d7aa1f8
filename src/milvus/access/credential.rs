//! Parses the caller's credential from the `authorization` header, and caches verified tokens.
//!
//! bcrypt takes tens of milliseconds, so a verified token is cached by a keyed hash, together with its password's
//! generation (a version number that is never reused). Changing the password, or dropping and recreating the user,
//! starts a new generation, so old cache entries no longer match.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use roost_state_machine::state::access::stand_in;
use tonic::Status;

use super::password::decode_base64;

/// Size of the cache of verified tokens. All clients of a user share one entry.
const VERIFIED_TOKENS_MAX: usize = 16_384;
const BASIC_PREFIX: &[u8] = b"Basic ";

/// The credential that a caller sends.
#[derive(Debug, PartialEq, Eq)]
pub struct Credential {
    pub user: String,
    pub password: Vec<u8>,
    /// The token as it was sent; the key of the cache.
    pub token: Vec<u8>,
}

impl Credential {
    /// Parses the gRPC `authorization` header. The error messages match those of the Milvus proxy.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, Status> {
        let Some(value) = headers.get(AUTHORIZATION) else {
            return Err(Status::unauthenticated("missing authorization in header"));
        };
        Credential::from_token(value.to_str().ok().and_then(decode_base64).ok_or_else(malformed_token)?)
    }

    /// Parses a REST header as the proxy does: `Basic` with base64, or a plain token with an optional `Bearer` prefix.
    pub fn from_rest_headers(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(AUTHORIZATION)?.as_bytes();
        Credential::from_token(
            decode_basic_auth(value).unwrap_or_else(|| value.strip_prefix(b"Bearer ").unwrap_or(value).to_vec()),
        )
        .ok()
    }

    pub fn from_basic_auth(value: &[u8]) -> Option<Self> {
        Credential::from_token(decode_basic_auth(value)?).ok()
    }

    /// Whether the REST header holds an API key, which only a proxy plug-in can verify. `Basic` never does: a proxy
    /// decodes spellings of a password that Roost does not.
    pub fn is_api_key(headers: &HeaderMap) -> bool {
        let value = headers.get(AUTHORIZATION).map(|value| value.as_bytes()).unwrap_or_default();
        !value.is_empty() && !value.contains(&b':') && strip_basic_prefix(value).is_none()
    }

    /// Makes a gRPC call name the stand-in of its user, with the same password.
    pub fn name_stand_in(headers: &mut HeaderMap) {
        if let Ok(credential) = Credential::from_headers(headers) {
            credential.write_stand_in("", headers);
        }
    }

    /// Like [`Credential::name_stand_in`], for a REST request.
    pub fn name_stand_in_for_rest(headers: &mut HeaderMap) {
        if let Some(credential) = Credential::from_rest_headers(headers) {
            credential.write_stand_in("Basic ", headers);
        }
    }

    fn write_stand_in(&self, scheme: &str, headers: &mut HeaderMap) {
        let token = BASE64_STANDARD.encode([stand_in(&self.user).as_bytes(), b":", &self.password].concat());
        if let Ok(value) = HeaderValue::try_from(format!("{scheme}{token}")) {
            headers.insert(AUTHORIZATION, value);
        }
    }

    fn from_token(token: Vec<u8>) -> Result<Self, Status> {
        let Some(colon) = token.iter().position(|byte| *byte == b':') else {
            // Milvus accepts API keys only with a plug-in.
            return Err(Status::unauthenticated("auth check failure, please check api key is correct"));
        };
        let (user, password) = token.split_at(colon);
        let user = std::str::from_utf8(user).map_err(|_| malformed_token())?.to_owned();
        let password = password.get(1..).unwrap_or_default().to_vec();
        Ok(Credential { user, password, token })
    }
}

fn strip_basic_prefix(value: &[u8]) -> Option<&[u8]> {
    let (scheme, encoded) = value.split_at_checked(BASIC_PREFIX.len())?;
    scheme.eq_ignore_ascii_case(BASIC_PREFIX).then_some(encoded)
}

fn decode_basic_auth(value: &[u8]) -> Option<Vec<u8>> {
    decode_base64(std::str::from_utf8(strip_basic_prefix(value)?).ok()?)
}

fn malformed_token() -> Status {
    Status::unauthenticated("invalid token format")
}

pub struct TokenCache {
    /// Randomly generated at startup, so the cached hashes are useless outside this process.
    key: [u8; 32],
    entries: Mutex<CacheEntries>,
}

/// An approximate LRU map from token hash to password generation. When `new` is full, it replaces `old`.
#[derive(Default)]
struct CacheEntries {
    new: HashMap<[u8; 32], u64>,
    old: HashMap<[u8; 32], u64>,
}

impl Default for TokenCache {
    fn default() -> Self {
        TokenCache { key: rand::random(), entries: Mutex::default() }
    }
}

impl TokenCache {
    /// Returns the generation of the token's password if the token was verified before.
    pub fn generation(&self, token: &[u8]) -> Option<u64> {
        let hash = self.hash(token);
        let mut entries = self.entries.lock();
        if let Some(generation) = entries.new.get(&hash) {
            return Some(*generation);
        }
        let generation = entries.old.remove(&hash)?;
        entries.insert(hash, generation);
        Some(generation)
    }

    pub fn insert(&self, token: &[u8], generation: u64) {
        let hash = self.hash(token);
        self.entries.lock().insert(hash, generation);
    }

    fn hash(&self, token: &[u8]) -> [u8; 32] {
        *blake3::keyed_hash(&self.key, token).as_bytes()
    }
}

impl CacheEntries {
    fn insert(&mut self, hash: [u8; 32], generation: u64) {
        if self.new.len() >= VERIFIED_TOKENS_MAX / 2 {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(hash, generation);
    }
}

/// The same error for an unknown user and for a wrong password.
pub fn auth_failure() -> Status {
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
    use super::*;

    fn parse(token: Option<&[u8]>) -> Result<Credential, String> {
        let mut headers = HeaderMap::new();
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, HeaderValue::from_bytes(token).unwrap());
        }
        Credential::from_headers(&headers).map_err(|status| {
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
            status.message().to_owned()
        })
    }

    #[test]
    fn tokens_as_clients_send_them() {
        let encoded = |text: &[u8]| BASE64_STANDARD.encode(text).into_bytes();
        let root = parse(Some(&encoded(b"root:Mil:vus"))).unwrap();
        assert_eq!((root.user.as_str(), root.password.as_slice()), ("root", &b"Mil:vus"[..]));
        assert_eq!(parse(None).unwrap_err(), "missing authorization in header");
        for token in [&b"!!!"[..], b"root:Milvus", &encoded(b"\xff:x"), b"\xff"] {
            assert_eq!(parse(Some(token)).unwrap_err(), "invalid token format");
        }
        for key in [&encoded(b"some-api-key")[..], b""] {
            assert_eq!(parse(Some(key)).unwrap_err(), "auth check failure, please check api key is correct");
        }
    }

    #[test]
    fn tokens_of_the_rest_api() {
        let headers = |value: &'static str| HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
        for value in ["Bearer root:Milvus", "root:Milvus", "basic cm9vdDpNaWx2dXM="] {
            assert_eq!(Credential::from_rest_headers(&headers(value)).unwrap().token, b"root:Milvus", "{value}");
        }
        let key = headers("Bearer some-key");
        assert!(Credential::from_rest_headers(&key).is_none() && Credential::is_api_key(&key));
        assert!(!Credential::is_api_key(&HeaderMap::new()));
        // Go ignores the trailing bits, and reads `alice:pw`.
        assert!(!Credential::is_api_key(&headers("bASIC YWxpY2U6cHd=")));
    }

    #[test]
    fn a_stand_in_keeps_the_password_and_counts_as_its_user() {
        let mut headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("Bearer ann:a:b"))]);
        Credential::name_stand_in_for_rest(&mut headers);
        assert_eq!(Credential::from_rest_headers(&headers).unwrap().token, b"ann~previous:a:b");
        headers.insert(AUTHORIZATION, BASE64_STANDARD.encode("ann:a:b").try_into().unwrap());
        Credential::name_stand_in(&mut headers);
        assert_eq!(Credential::from_headers(&headers).unwrap().token, b"ann~previous:a:b");
        assert_eq!(roost_cluster::call::principal(&headers), "ann");
    }

    #[test]
    fn the_cache_of_verified_tokens_is_bounded() {
        let token_cache = TokenCache::default();
        token_cache.insert(b"a", 7);
        assert_eq!((token_cache.generation(b"a"), token_cache.generation(b"b")), (Some(7), None));
        for number in 0..VERIFIED_TOKENS_MAX {
            // Tokens in use stay cached.
            assert_eq!(token_cache.generation(b"a"), Some(7));
            token_cache.insert(format!("{number}").as_bytes(), 1);
        }
        assert_eq!(token_cache.generation(b"0"), None);
        let entries = token_cache.entries.lock();
        assert!(entries.new.len() + entries.old.len() <= VERIFIED_TOKENS_MAX + 1);
    }
}
