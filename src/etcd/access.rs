//! Authentication for the etcd API. The password is `cluster.secret` or the less privileged `milvus.password`. As with
//! etcd, clients exchange it for a token. The token is derived from the password, so every node can verify it
//! statelessly. It survives restarts and failover, and becomes invalid when the password is removed.

use std::fmt;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use roost_cluster::keyring::Keyring;
use roost_cluster::rpc::AuthProof;
use roost_config::{Config, Secret};
use roost_state_machine::pb::etcd::api::TxnRequest;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::error::{AUTH_FAILED, AUTH_NOT_ENABLED, EtcdError, INVALID_AUTH_TOKEN, SECRET_REQUIRED, USER_EMPTY};
use super::setting_keys::{SettingKeys, WriteRequest};

/// Metadata keys in which etcd's clients send their token, by gRPC and by HTTP.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// Authenticates the etcd requests of one listener.
#[derive(Clone)]
pub struct EtcdGuard {
    /// If `None`, every caller is accepted.
    keyring: Option<Arc<Keyring>>,
    protected_keys: Option<SettingKeys>,
}

impl EtcdGuard {
    /// Creates a guard that accepts every caller, for a loopback listener.
    pub fn open() -> Self {
        EtcdGuard { keyring: None, protected_keys: None }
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

    /// Prevents callers that use `milvus.password` from changing the settings under this root path.
    pub fn protect_settings(self, root: &str) -> Self {
        EtcdGuard { protected_keys: Some(SettingKeys::new(root)), ..self }
    }

    pub fn is_open(&self) -> bool {
        self.keyring.is_none()
    }

    /// Returns the token if the password is right.
    pub fn authenticate(&self, password: &str) -> Result<String, EtcdError> {
        // On this error, etcd clients continue without a token.
        let keyring = self.keyring.as_deref().ok_or(AUTH_NOT_ENABLED)?;
        // Tokens are compared instead of passwords, because they have equal length whatever was sent.
        let token = keyring.etcd_root.derive_token(password);
        verify_token(keyring, token.as_bytes()).and(Some(token)).ok_or(AUTH_FAILED)
    }

    pub fn check(&self, metadata: &MetadataMap) -> Result<(), EtcdError> {
        self.admit(metadata.as_ref()).map(drop)
    }

    /// Returns which password the caller has shown. An open API needs none.
    pub fn admit(&self, headers: &HeaderMap) -> Result<AuthProof, EtcdError> {
        let Some(keyring) = &self.keyring else { return Ok(AuthProof::None) };
        verify_token(keyring, token(headers).ok_or(USER_EMPTY)?.as_bytes()).ok_or(INVALID_AUTH_TOKEN)
    }

    /// Fails if the caller may not make this write. For calls that Roost does not serve itself.
    pub fn check_write(&self, headers: &HeaderMap, write: &TxnRequest) -> Result<(), EtcdError> {
        match &self.protected_keys {
            Some(keys) if write.touches(keys) && self.admit(headers)? == AuthProof::Milvus => Err(SECRET_REQUIRED),
            _ => Ok(()),
        }
    }

    /// Waits until the password with which a call was admitted is removed. Returns `None` if the API is open.
    pub fn until_revoked(&self, headers: &HeaderMap) -> Option<impl Future<Output = ()> + Send + use<>> {
        let keyring = self.keyring.clone()?;
        let token = token(headers)?.as_bytes().to_vec();
        let proof = verify_token(&keyring, &token);
        Some(keyring.clone().until(move || proof.is_none() || verify_token(&keyring, &token) != proof))
    }
}

pub fn token(headers: &HeaderMap) -> Option<&HeaderValue> {
    TOKEN_KEYS.iter().find_map(|key| headers.get(*key))
}

impl Interceptor for EtcdGuard {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.admit(request.metadata().as_ref())? == AuthProof::Milvus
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
