//! Authenticates operators (the admin API's accounts) on the node that receives the call.
//!
//! A login first waits for a read barrier, so it sees every acknowledged change to the account. Operators need access
//! most when quorum is lost, so the wait is short, and the login then falls back to this node's local state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call::OPERATOR_PREFIX;
use roost_cluster::call_error::{CallError, to_grpc};
use roost_cluster::raft_node::RaftNode;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use roost_state_machine::state::access::operator::Role;
use roost_state_machine::state::engine::tables::OPERATORS;
use tonic::Status;

use super::PasswordHasher;
use super::credential::{Credential, TokenCache};
use super::login_queue::LoginQueues;

/// A small fraction of the time that `roostctl` waits for a node's first response.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(300);
/// How often the account of an open stream is rechecked.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Matches the cost that `roostctl` hashes with, so an unknown name takes as long to reject as a wrong password.
const BCRYPT_COST: u32 = 10;

/// An operator who has logged in. Stored in the request's extensions.
#[derive(Clone)]
pub struct AuthenticatedOperator {
    name: String,
    account: store::Operator,
    /// Whether the account was read after a successful read barrier.
    is_current: bool,
    raft: Arc<dyn RaftNode>,
}

pub struct OperatorGuard {
    raft: Arc<dyn RaftNode>,
    /// A dedicated hasher, so that failed logins on the client listener cannot lock operators out.
    hasher: PasswordHasher,
    token_cache: TokenCache,
    queues: LoginQueues,
}

impl OperatorGuard {
    pub fn new(raft: Arc<dyn RaftNode>) -> Self {
        OperatorGuard {
            raft,
            hasher: PasswordHasher::new(BCRYPT_COST),
            token_cache: TokenCache::default(),
            queues: LoginQueues::default(),
        }
    }

    pub async fn log_in(
        &self,
        credential: &Credential,
        source: Option<SocketAddr>,
    ) -> Result<AuthenticatedOperator, Status> {
        let operator = self.find(&credential.user).await?;
        let hash = operator.as_ref().map(AuthenticatedOperator::password_hash);
        let matches = to_grpc(self.verify(credential, hash, source).await)?.into_inner();
        operator.filter(|_| matches).ok_or_else(|| Status::unauthenticated("the operator's name or password is wrong"))
    }

    /// Looks up an operator without checking a password. The caller must authenticate the operator by other means.
    pub async fn find(&self, name: &String) -> Result<Option<AuthenticatedOperator>, Status> {
        let is_current = self.raft.read_barrier(Instant::now() + BARRIER_TIMEOUT).await.is_ok();
        let row = read_account(self.raft.as_ref(), name)?;
        Ok(row.map(|account| AuthenticatedOperator {
            name: name.clone(),
            account,
            is_current,
            raft: self.raft.clone(),
        }))
    }

    async fn verify(
        &self,
        credential: &Credential,
        hash: Option<&str>,
        source: Option<SocketAddr>,
    ) -> Result<bool, CallError> {
        // The token cache needs a number that changes with the password. Derive it from the salted hash.
        let generation = hash.and_then(|hash| blake3::hash(hash.as_bytes()).as_bytes().first_chunk().copied());
        let generation = generation.map(u64::from_be_bytes);
        let is_cached = || generation.is_some() && self.token_cache.generation(&credential.token) == generation;
        if is_cached() {
            return Ok(true);
        }
        let check = async {
            // An earlier call in the queue may have had the same password.
            let matches = is_cached() || self.hasher.verify(credential.password.clone(), hash.map(Arc::from)).await?;
            if let Some(generation) = generation.filter(|_| matches) {
                self.token_cache.insert(&credential.token, generation);
            }
            Ok(matches)
        };
        let address = source.map(|source| source.ip().to_canonical().to_string()).unwrap_or_default();
        let overloaded = || Rejection::TooManyRequests { detail: "too many password checks at once".into() };
        self.queues.run(&address, check).await.ok_or_else(overloaded)?
    }
}

fn read_account(raft: &dyn RaftNode, name: &String) -> Result<Option<store::Operator>, Status> {
    let row = raft.view().and_then(|view| OPERATORS.get(view.as_ref(), name));
    row.map_err(|error| Status::internal(format!("cannot read the operators: {error}")))
}

impl AuthenticatedOperator {
    pub fn role(&self) -> Role {
        self.account.role()
    }

    pub fn password_hash(&self) -> &str {
        &self.account.password_hash
    }

    /// Returns the name that is recorded in Raft entries, events and the audit log.
    pub fn principal(&self) -> String {
        format!("{OPERATOR_PREFIX}{}", self.name)
    }

    pub fn require_role(&self, required: Role, method: &str) -> Result<(), Status> {
        let role = self.role();
        if role >= required {
            return Ok(());
        }
        let reason =
            format!("{method} needs the role {}, but {} has the role {}", required.name(), self.name, role.name());
        Err(Status::permission_denied(reason))
    }

    /// Revalidates the account if the login's read barrier failed. A lagging node must not forward a removed operator's
    /// request to the leader.
    pub async fn ensure_current(&self, deadline: Instant) -> Result<(), Status> {
        if self.is_current {
            return Ok(());
        }
        self.revalidate(deadline).await
    }

    /// Waits for a read barrier, then fails if the account has changed since the login.
    pub async fn revalidate(&self, deadline: Instant) -> Result<(), Status> {
        let unavailable = |detail: String| Rejection::Unavailable { detail }.to_tonic();
        self.raft.read_barrier(deadline).await.map_err(|error| unavailable(error.to_string()))?;
        if self.has_changed() { Err(AuthenticatedOperator::changed_error()) } else { Ok(()) }
    }

    /// Resolves when the account is removed, or its role or password changes.
    pub async fn changed(self) {
        while !self.has_changed() {
            tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
        }
    }

    pub fn changed_error() -> Status {
        Status::unauthenticated("the operator was changed or removed during the call")
    }

    /// Whether the account has changed or been removed, according to this node's local state.
    pub fn has_changed(&self) -> bool {
        read_account(self.raft.as_ref(), &self.name).ok().flatten().as_ref() != Some(&self.account)
    }
}
