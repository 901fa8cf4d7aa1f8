//! Checks the passwords of operators, on the node that receives the call.
//!
//! A login first waits for a read barrier, so every acknowledged change of the account applies to it. Operators are
//! needed most when there is no quorum, so the wait is short, and then this node's own tables decide.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::Status;

use super::Hasher;
use super::credential::{Credential, Verified};
use super::turns::Turns;
use crate::cluster::call::OPERATOR_PREFIX;
use crate::cluster::call_error::{CallError, grpc};
use crate::cluster::replica::Replica;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::operator::Role;
use crate::state::tables::OPERATORS;

/// A small part of the time that `roostctl` gives a node for its first answer.
const BARRIER_WAIT: Duration = Duration::from_millis(300);
/// How often the account behind an open stream is read again.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// That of `roostctl`'s hashes, so that a wrong name takes as long as a wrong password.
const BCRYPT_COST: u32 = 10;

/// A caller who has shown an operator's password. It is an extension of the request.
#[derive(Clone)]
pub struct Operator {
    name: String,
    account: store::Operator,
    /// Whether the account was read behind a barrier.
    is_current: bool,
    replica: Arc<dyn Replica>,
}

pub struct OperatorGuard {
    replica: Arc<dyn Replica>,
    /// Its own, so that wrong passwords at the client listener do not keep operators out.
    hasher: Hasher,
    verified: Verified,
    turns: Turns,
}

impl OperatorGuard {
    pub fn new(replica: Arc<dyn Replica>) -> Self {
        OperatorGuard {
            replica,
            hasher: Hasher::new(BCRYPT_COST),
            verified: Verified::default(),
            turns: Turns::default(),
        }
    }

    pub async fn log_in(&self, credential: &Credential, source: Option<SocketAddr>) -> Result<Operator, Status> {
        let operator = self.find(&credential.user).await?;
        let hash = operator.as_ref().map(Operator::password_hash);
        let matches = grpc(self.verify(credential, hash, source).await)?.into_inner();
        operator.filter(|_| matches).ok_or_else(|| Status::unauthenticated("the operator's name or password is wrong"))
    }

    /// Returns an operator without any check. The caller must have another proof than the password.
    pub async fn find(&self, name: &String) -> Result<Option<Operator>, Status> {
        let is_current = self.replica.read_barrier(Instant::now() + BARRIER_WAIT).await.is_ok();
        let found = account(self.replica.as_ref(), name)?;
        Ok(found.map(|account| Operator { name: name.clone(), account, is_current, replica: self.replica.clone() }))
    }

    async fn verify(
        &self,
        shown: &Credential,
        hash: Option<&str>,
        source: Option<SocketAddr>,
    ) -> Result<bool, CallError> {
        // Each hash has its own salt, so it serves as the generation of its password.
        let generation = hash.and_then(|hash| blake3::hash(hash.as_bytes()).as_bytes().first_chunk().copied());
        let generation = generation.map(u64::from_be_bytes);
        let is_remembered = || generation.is_some() && self.verified.generation(&shown.token) == generation;
        if is_remembered() {
            return Ok(true);
        }
        let check = async {
            // An earlier call in the queue may have had the same password.
            let matches = is_remembered() || self.hasher.verify(shown.password.clone(), hash.map(Arc::from)).await?;
            if let Some(generation) = generation.filter(|_| matches) {
                self.verified.remember(&shown.token, generation);
            }
            Ok(matches)
        };
        let address = source.map(|source| source.ip().to_canonical().to_string()).unwrap_or_default();
        let crowded = || Rejection::TooManyRequests { detail: "too many password checks at once".into() };
        self.turns.run(&address, check).await.ok_or_else(crowded)?
    }
}

fn account(replica: &dyn Replica, name: &String) -> Result<Option<store::Operator>, Status> {
    let found = replica.view().and_then(|view| OPERATORS.get(view.as_ref(), name));
    found.map_err(|error| Status::internal(format!("cannot read the operators: {error}")))
}

impl Operator {
    pub fn role(&self) -> Role {
        self.account.role()
    }

    pub fn password_hash(&self) -> &str {
        &self.account.password_hash
    }

    /// Returns the name for stamps, events and the audit log.
    pub fn principal(&self) -> String {
        format!("{OPERATOR_PREFIX}{}", self.name)
    }

    pub fn require(&self, needed: Role, method: &str) -> Result<(), Status> {
        let role = self.role();
        if role >= needed {
            return Ok(());
        }
        let reason =
            format!("{method} needs the role {}, but {} has the role {}", needed.name(), self.name, role.name());
        Err(Status::permission_denied(reason))
    }

    /// Makes up for a barrier that the login went without. A node that lags must not lead a removed operator to the
    /// leader.
    pub async fn confirm(&self, deadline: Instant) -> Result<(), Status> {
        if self.is_current {
            return Ok(());
        }
        self.confirm_again(deadline).await
    }

    /// Fails if the account has changed before this call.
    pub async fn confirm_again(&self, deadline: Instant) -> Result<(), Status> {
        let unavailable = |detail: String| Rejection::Unavailable { detail }.to_tonic();
        self.replica.read_barrier(deadline).await.map_err(|error| unavailable(error.to_string()))?;
        if self.has_changed() { Err(Operator::changed_error()) } else { Ok(()) }
    }

    /// Returns when the account is removed, or has another role or password.
    pub async fn changed(self) {
        while !self.has_changed() {
            tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
        }
    }

    pub fn changed_error() -> Status {
        Status::unauthenticated("the operator was changed or removed during the call")
    }

    /// Whether this node's tables show that.
    pub fn has_changed(&self) -> bool {
        account(self.replica.as_ref(), &self.name).ok().flatten().as_ref() != Some(&self.account)
    }
}
