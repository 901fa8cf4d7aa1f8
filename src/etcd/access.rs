//! Authentication for the etcd API. The password is `cluster.secret` or the less privileged `milvus.password`. As with
//! etcd, clients exchange it for a token. The token is derived from the password, so every node can verify it
//! statelessly. It survives restarts and failover, and becomes invalid when the password is removed.

use std::fmt;
use std::sync::Arc;

use http::HeaderMap;
use roost_core::access::StrictMode;
use roost_core::cluster::keyring::Keyring;
use roost_core::config::{Config, Secret};
use roost_core::rpc::AuthProof;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::error::{AUTH_FAILED, AUTH_NOT_ENABLED, EtcdError, INVALID_AUTH_TOKEN, USER_EMPTY};
use super::setting_keys::SettingKeys;

/// Metadata keys in which etcd's clients send their token, by gRPC and by HTTP.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// Authenticates the etcd requests of one listener.
#[derive(Clone)]
pub struct EtcdGuard {
    /// If `None`, every caller is accepted.
    keyring: Option<Arc<Keyring>>,
    /// Set on loopback, where an upgraded cluster accepts callers without a token until `security.strict` is set.
    strict_mode: Option<Arc<StrictMode>>,
    protected_keys: Option<SettingKeys>,
}

/// Why a caller is accepted.
#[derive(Clone, Copy)]
pub enum EtcdAdmission<'a> {
    Token(AuthProof),
    /// The API has no secret.
    Open,
    /// The caller has no valid token and is accepted only because strict mode is off.
    Tolerated(&'a StrictMode),
}

impl EtcdGuard {
    /// Creates a guard that accepts every caller, for a loopback listener.
    pub fn open() -> Self {
        EtcdGuard { keyring: None, strict_mode: None, protected_keys: None }
    }

    pub fn new(keyring: Arc<Keyring>) -> Self {
        EtcdGuard { keyring: Some(keyring), ..EtcdGuard::open() }
    }

    /// Accepts one password, which never changes.
    pub fn with_secret(secret: &str) -> Self {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::new(secret));
        EtcdGuard::new(Keyring::from_config(&config))
    }

    /// Requires the token only if the cluster is strict.
    pub fn on_loopback(self, strict_mode: Arc<StrictMode>) -> Self {
        EtcdGuard { strict_mode: Some(strict_mode), ..self }
    }

    /// Prevents callers that use `milvus.password` from changing the settings under this root path.
    pub fn protect_settings(self, root: &str) -> Self {
        EtcdGuard { protected_keys: Some(SettingKeys::new(root)), ..self }
    }

    fn lenient_mode(&self) -> Option<&StrictMode> {
        self.strict_mode.as_deref().filter(|strict_mode| !strict_mode.is_strict())
    }

    pub fn is_open(&self) -> bool {
        self.keyring.is_none() || self.lenient_mode().is_some()
    }

    /// Returns the token if the password is right.
    pub fn authenticate(&self, password: &str) -> Result<String, EtcdError> {
        let keyring = self.keyring.as_deref().ok_or(AUTH_NOT_ENABLED)?;
        // Tokens are compared instead of passwords, because they have equal length whatever was sent.
        let token = keyring.etcd_root.derive_token(password);
        match verify_token(keyring, token.as_bytes()).is_some() {
            true => Ok(token),
            // On this error, etcd clients continue without a token.
            false if self.is_open() => Err(AUTH_NOT_ENABLED),
            false => Err(AUTH_FAILED),
        }
    }

    pub fn check(&self, metadata: &MetadataMap) -> Result<(), EtcdError> {
        self.admit(metadata.as_ref()).map(drop)
    }

    pub fn admit(&self, headers: &HeaderMap) -> Result<EtcdAdmission<'_>, EtcdError> {
        let Some(keyring) = &self.keyring else { return Ok(EtcdAdmission::Open) };
        let header = TOKEN_KEYS.iter().find_map(|key| headers.get(*key));
        let error = match header.map(|token| verify_token(keyring, token.as_bytes())) {
            Some(Some(proof)) => return Ok(EtcdAdmission::Token(proof)),
            Some(None) => INVALID_AUTH_TOKEN,
            None => USER_EMPTY,
        };
        self.lenient_mode().map(EtcdAdmission::Tolerated).ok_or(error)
    }
}

impl Interceptor for EtcdGuard {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let EtcdAdmission::Token(AuthProof::Milvus) = self.admit(request.metadata().as_ref())?
            && let Some(protected_keys) = &self.protected_keys
        {
            request.extensions_mut().insert(protected_keys.clone());
        }
        Ok(request)
    }
}

impl fmt::Debug for EtcdGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_open() { "EtcdGuard(open)" } else { "EtcdGuard(secret)" })
    }
}

/// Returns which password the token was derived from, if any.
fn verify_token(keyring: &Keyring, token: &[u8]) -> Option<AuthProof> {
    if keyring.etcd_root.accepts(token) {
        return Some(AuthProof::Secret);
    }
    keyring.etcd_milvus.accepts(token).then_some(AuthProof::Milvus)
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataValue;

    use super::*;

    #[test]
    fn the_secret_yields_a_token_that_grants_access() {
        let guard = EtcdGuard::with_secret("one for all");
        let token = guard.authenticate("one for all").unwrap();
        assert_eq!(EtcdGuard::with_secret("one for all").authenticate("one for all").unwrap(), token, "on every node");
        for wrong in ["", "One for all", token.as_str()] {
            assert_eq!(guard.authenticate(wrong), Err(AUTH_FAILED), "{wrong}");
        }
        let metadata_with = |key: &'static str, token: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(key, MetadataValue::try_from(token).unwrap());
            metadata
        };
        let with_token = |token: &str| metadata_with("token", token);
        assert_eq!(guard.check(&with_token(&token)), Ok(()));
        assert_eq!(guard.check(&metadata_with("authorization", &token)), Ok(()));
        assert_eq!(guard.check(&metadata_with("roost-secret", &token)), Err(USER_EMPTY));
        assert_eq!(guard.check(&MetadataMap::new()), Err(USER_EMPTY));
        for wrong in ["", "one for all", &token[1..]] {
            assert_eq!(guard.check(&with_token(wrong)), Err(INVALID_AUTH_TOKEN), "{wrong}");
        }
        assert_eq!(EtcdGuard::with_secret("another").check(&with_token(&token)), Err(INVALID_AUTH_TOKEN));
        assert!(!format!("{guard:?}").contains(&token));
    }

    #[test]
    fn an_open_guard_accepts_every_caller_and_issues_no_tokens() {
        assert_eq!(EtcdGuard::open().check(&MetadataMap::new()), Ok(()));
        assert_eq!(EtcdGuard::open().authenticate("x"), Err(AUTH_NOT_ENABLED));
    }
}
