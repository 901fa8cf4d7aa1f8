//! Authentication for the etcd API. The password is the cluster's secret, or that of Milvus, which opens less. Clients
//! exchange it for a token, as with etcd. The token is derived from the password, so every node can check it without
//! storing anything. It outlives restarts and fail-over, and ends when its password is removed.

use std::fmt;
use std::sync::Arc;

use http::HeaderMap;
use roost_core::access::Strictness;
use roost_core::cluster::keyring::Keyring;
use roost_core::config::{Config, Secret};
use roost_core::rpc::Proof;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::error::{AUTH_FAILED, AUTH_NOT_ENABLED, INVALID_AUTH_TOKEN, Refusal, USER_EMPTY};
use super::setting_keys::SettingKeys;

/// Metadata keys in which etcd's clients send their token, by gRPC and by HTTP.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// Guards the services of one listener.
#[derive(Clone)]
pub struct Guard {
    /// Without one, every caller is accepted.
    keyring: Option<Arc<Keyring>>,
    /// Set on loopback, where an upgraded cluster may still accept every caller.
    strictness: Option<Arc<Strictness>>,
    settings: Option<SettingKeys>,
}

/// Why a caller is accepted.
#[derive(Clone, Copy)]
pub enum Admission<'a> {
    Token(Proof),
    /// The API has no secret.
    Open,
    /// A strict cluster would refuse the caller.
    Tolerated(&'a Strictness),
}

impl Guard {
    /// Creates the guard of a listener on loopback.
    pub fn open() -> Self {
        Guard { keyring: None, strictness: None, settings: None }
    }

    pub fn of(keyring: Arc<Keyring>) -> Self {
        Guard { keyring: Some(keyring), ..Guard::open() }
    }

    /// Accepts one password, which never changes.
    pub fn with_secret(secret: &str) -> Self {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::new(secret));
        Guard::of(Keyring::of(&config))
    }

    /// Requires the token only if the cluster is strict.
    pub fn on_loopback(self, strictness: Arc<Strictness>) -> Self {
        Guard { strictness: Some(strictness), ..self }
    }

    /// Keeps Milvus' password from changing the settings below this root path.
    pub fn protecting(self, root: &str) -> Self {
        Guard { settings: Some(SettingKeys::below(root)), ..self }
    }

    fn lenient(&self) -> Option<&Strictness> {
        self.strictness.as_deref().filter(|strictness| !strictness.is_strict())
    }

    pub fn is_open(&self) -> bool {
        self.keyring.is_none() || self.lenient().is_some()
    }

    /// Returns the token if the password is right.
    pub fn authenticate(&self, password: &str) -> Result<String, Refusal> {
        let keyring = self.keyring.as_deref().ok_or(AUTH_NOT_ENABLED)?;
        // Tokens are compared instead of passwords, because they have equal length whatever was sent.
        let shown = keyring.etcd_root.token_of(password);
        match proof_of(keyring, shown.as_bytes()).is_some() {
            true => Ok(shown),
            // Clients go on without a token after this answer.
            false if self.is_open() => Err(AUTH_NOT_ENABLED),
            false => Err(AUTH_FAILED),
        }
    }

    pub fn check(&self, metadata: &MetadataMap) -> Result<(), Refusal> {
        self.admit(metadata.as_ref()).map(drop)
    }

    pub fn admit(&self, headers: &HeaderMap) -> Result<Admission<'_>, Refusal> {
        let Some(keyring) = &self.keyring else { return Ok(Admission::Open) };
        let shown = TOKEN_KEYS.iter().find_map(|key| headers.get(*key));
        let refusal = match shown.map(|token| proof_of(keyring, token.as_bytes())) {
            Some(Some(proof)) => return Ok(Admission::Token(proof)),
            Some(None) => INVALID_AUTH_TOKEN,
            None => USER_EMPTY,
        };
        self.lenient().map(Admission::Tolerated).ok_or(refusal)
    }
}

impl Interceptor for Guard {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Admission::Token(Proof::Milvus) = self.admit(request.metadata().as_ref())?
            && let Some(settings) = &self.settings
        {
            request.extensions_mut().insert(settings.clone());
        }
        Ok(request)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_open() { "Guard(open)" } else { "Guard(secret)" })
    }
}

/// Returns whose token this is.
fn proof_of(keyring: &Keyring, token: &[u8]) -> Option<Proof> {
    if keyring.etcd_root.accepts(token) {
        return Some(Proof::Secret);
    }
    keyring.etcd_milvus.accepts(token).then_some(Proof::Milvus)
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataValue;

    use super::*;

    #[test]
    fn the_secret_yields_a_token_that_grants_access() {
        let guard = Guard::with_secret("one for all");
        let token = guard.authenticate("one for all").unwrap();
        assert_eq!(Guard::with_secret("one for all").authenticate("one for all").unwrap(), token, "on every node");
        for wrong in ["", "One for all", token.as_str()] {
            assert_eq!(guard.authenticate(wrong), Err(AUTH_FAILED), "{wrong}");
        }
        let shown = |key: &'static str, token: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(key, MetadataValue::try_from(token).unwrap());
            metadata
        };
        let with = |token: &str| shown("token", token);
        assert_eq!(guard.check(&with(&token)), Ok(()));
        assert_eq!(guard.check(&shown("authorization", &token)), Ok(()));
        assert_eq!(guard.check(&shown("roost-secret", &token)), Err(USER_EMPTY));
        assert_eq!(guard.check(&MetadataMap::new()), Err(USER_EMPTY));
        for wrong in ["", "one for all", &token[1..]] {
            assert_eq!(guard.check(&with(wrong)), Err(INVALID_AUTH_TOKEN), "{wrong}");
        }
        assert_eq!(Guard::with_secret("another").check(&with(&token)), Err(INVALID_AUTH_TOKEN));
        assert!(!format!("{guard:?}").contains(&token));
    }

    #[test]
    fn an_open_guard_accepts_every_caller_and_issues_no_tokens() {
        assert_eq!(Guard::open().check(&MetadataMap::new()), Ok(()));
        assert_eq!(Guard::open().authenticate("x"), Err(AUTH_NOT_ENABLED));
    }
}
