//! Authenticates console users by an operator (administrator) account or the cluster secret, just as for `roostctl`.

use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::SystemTime;

use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use roost_cluster::call::OPERATOR_PREFIX;
use roost_cluster::peers::{OPERATOR_KEY, secret_proof};
use roost_cluster::rpc::AuthProof;
use roost_milvus::access::{AuthenticatedOperator, Credential};
use roost_raft::network::SharedSecret;
use roost_state_machine::state::access::operator::Role;
use roostctl::embedded::AuthChannel;
use serde::Deserialize;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TcpConnectInfo;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::reply::HttpError;
use super::token::{LoginToken, SigningKey};
use super::{ConsoleDeps, origin};

/// The name in the audit log for a user who is not logged in as an operator.
const ANONYMOUS_USER: &str = "console";
/// Replaces a missing cluster secret in signing keys. A password hash alone is not secret: every backup contains it.
static FALLBACK_SECRET: LazyLock<String> = LazyLock::new(|| rand::random::<u128>().to_string());

#[derive(Deserialize)]
#[serde(untagged, expecting = "a login has an operator and a password, or a secret")]
pub enum LoginBody {
    Operator { operator: String, password: String },
    Secret { secret: String },
}

/// An authenticated caller.
pub struct ConsoleUser {
    connection: TcpConnectInfo,
    proof: AuthProof,
    operator: Option<(String, AuthenticatedOperator)>,
}

impl ConsoleDeps {
    /// Verifies the credentials and returns a token. A failed login is recorded in the audit log.
    pub(super) async fn log_in(
        &self,
        login: LoginBody,
        request: &Parts,
        peer: &TcpConnectInfo,
    ) -> Result<String, HttpError> {
        let (name, key) = match login {
            LoginBody::Operator { operator, password } => {
                let token = format!("{operator}:{password}").into_bytes();
                let credential = Credential { user: operator, password: password.into_bytes(), token };
                let result = self.operators.log_in(&credential, peer.remote_addr()).await;
                (credential.user, result.map(|operator| self.token_key(operator.password_hash())))
            }
            LoginBody::Secret { secret } => (String::new(), self.key_for_secret(secret.trim())),
        };
        let key = key.inspect_err(|error| {
            let user = if name.is_empty() { String::new() } else { format!("{OPERATOR_PREFIX}{name}") };
            (self.on_denied)(&user, peer.remote_addr(), request.uri.path(), error);
        })?;
        Ok(LoginToken::issue(&name, &key, SystemTime::now()))
    }

    /// Identifies the caller before the request body is read.
    pub(super) async fn authenticate(
        &self,
        request: &Parts,
        connection: TcpConnectInfo,
    ) -> Result<ConsoleUser, HttpError> {
        let source = connection.remote_addr();
        if let Some(token) = bearer_token(request) {
            return self.verify_token(token, connection).await?.ok_or_else(|| {
                let error = Status::unauthenticated("the login has expired");
                (self.on_denied)("", source, request.uri.path(), &error);
                error.into()
            });
        }
        let is_local = source.is_some_and(|source| source.ip().to_canonical().is_loopback());
        if self.is_open_on_loopback && is_local && origin::is_loopback(&request.headers) {
            return Ok(ConsoleUser { connection, proof: AuthProof::None, operator: None });
        }
        // Every browser makes one unauthenticated request before it shows the login form, so this is not audited.
        Err(HttpError::new(StatusCode::UNAUTHORIZED, "the console needs a login"))
    }

    async fn verify_token(&self, token: &str, connection: TcpConnectInfo) -> Result<Option<ConsoleUser>, Status> {
        let Some(token) = LoginToken::parse(token) else { return Ok(None) };
        let now = SystemTime::now();
        if token.operator.is_empty() {
            let is_valid = token.is_valid(&self.token_key(""), now);
            return Ok(is_valid.then_some(ConsoleUser { connection, proof: AuthProof::Secret, operator: None }));
        }
        let account = self.operators.find(&token.operator).await?;
        let operator = account.filter(|operator| token.is_valid(&self.token_key(operator.password_hash()), now));
        Ok(operator.map(|account| ConsoleUser {
            connection,
            proof: AuthProof::Password,
            operator: Some((token.operator, account)),
        }))
    }

    /// Accepts only the primary (first) secret. A token issued for a secret that is being rotated out would outlive it.
    fn key_for_secret(&self, secret: &str) -> Result<SigningKey, Status> {
        let key = SigningKey::derive(&secret_proof(secret), "");
        let is_primary = key == self.token_key("");
        is_primary.then_some(key).ok_or_else(|| Status::unauthenticated("the cluster's secret is wrong"))
    }

    fn token_key(&self, password_hash: &str) -> SigningKey {
        SigningKey::derive(
            &self.secret.as_ref().map_or_else(|| FALLBACK_SECRET.clone(), SharedSecret::token),
            password_hash,
        )
    }
}

/// Ignores other schemes: Basic credentials are meant for a reverse proxy, not for the console.
fn bearer_token(request: &Parts) -> Option<&str> {
    request.headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

impl ConsoleUser {
    pub fn name(&self) -> Option<&str> {
        self.operator.as_ref().map(|(name, _)| name.as_str())
    }

    pub fn role(&self) -> Role {
        self.operator.as_ref().map_or(Role::Admin, |(_, operator)| operator.role())
    }

    /// Wraps the node's services so that each request carries this user's identity. The ingress enforces the role.
    pub fn services(self, internal: BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>) -> AuthChannel {
        let ConsoleUser { connection, proof, operator } = self;
        let attach_identity = move |mut request: Request<Body>| {
            *request.version_mut() = Version::HTTP_2;
            request.headers_mut().insert(OPERATOR_KEY, HeaderValue::from_static(ANONYMOUS_USER));
            request.extensions_mut().insert(connection.clone());
            request.extensions_mut().insert(proof);
            if let Some((_, operator)) = &operator {
                request.extensions_mut().insert(operator.clone());
            }
            request
        };
        AuthChannel::new(internal.map_request(attach_identity).map_err(|never| match never {}))
    }
}
