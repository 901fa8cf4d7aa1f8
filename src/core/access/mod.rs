//! Users, roles, grants and privilege groups: the calls that manage them, and the check of all other calls.
//!
//! - `privilege`, `built_in`, `milvus_3`, `offered`: the catalogue of privileges and built-in groups
//! - `names`, `known_names`, `password`: validation of names, and hashing of passwords
//! - `users`, `roles`, `grants`, `groups`, `backup`: the calls, as parts of [`Accounts`]; `judge`: the checks of grants
//! - `rules`, `credential`: the privileges that each call needs, and the caller's credential
//! - `policy`, `condition`: grants, compiled for fast checks
//! - `policy_cache`, `aliases`: the policy, kept up to date with the log
//! - `guard`, `turns`, `visibility`: the check of calls, the queues of passwords, and the filter for listings
//! - `strictness`: whether an upgraded cluster still lets in callers without the secret
//! - `explain`, `service`: the operator's calls
//! - `operator_guard`: the logins of the admin API
//! - `root`, `sweep`: leader tasks that create the user `root` and clean up grants after large drops
//!
//! The tables and their rules are in `src/state_machine/state/access`.

mod aliases;
mod backup;
pub mod built_in;
pub mod condition;
mod credential;
pub mod explain;
mod grants;
mod groups;
pub mod guard;
mod judge;
mod known_names;
mod milvus_3;
pub mod names;
mod offered;
mod operator_guard;
pub mod password;
pub mod policy;
pub mod policy_cache;
pub mod privilege;
mod roles;
mod root;
mod rules;
mod service;
mod strictness;
mod sweep;
#[cfg(test)]
mod tests;
mod turns;
mod users;
mod visibility;

use std::sync::Arc;

use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::cluster::metastore::{Metastore, reply};
use crate::config::Security;
use crate::error::Rejection;
use crate::pb::common::ErrorCode;
use crate::state::access::{AccessCommand, AccessView, ROOT};
use crate::state::{Command, Reply};

pub use credential::Credential;
pub use guard::{AccessRequest, Guard};
pub use judge::Operation as GrantOperation;
pub use offered::OfferedPrivileges;
pub use operator_guard::{Operator, OperatorGuard};
pub use password::Hasher;
pub use policy_cache::PolicyCache;
pub use root::{RootTask, public_grants};
pub use rules::{ObjectField, Rule, Rules};
pub use service::GrantService;
pub use strictness::Strictness;
pub use sweep::GrantSweeper;
pub use users::bcrypt_hash;
pub use visibility::{Visibility, keep_lines};

/// The calls that manage users, roles, grants and groups, for clients and for proxies.
pub struct Accounts {
    metastore: Metastore,
    hasher: Hasher,
    security: Arc<Security>,
}

impl Accounts {
    pub fn new(metastore: Metastore, hasher: Hasher, security: Arc<Security>) -> Arc<Self> {
        Arc::new(Accounts { metastore, hasher, security })
    }

    async fn propose(&self, call: &Call, command: AccessCommand) -> Result<(), CallError> {
        let done = reply!(Reply::AccessChanged => ());
        self.metastore.propose(call, Command::Access(command), done).await
    }

    /// Like [`Accounts::propose`], with the error as Milvus' RootCoord reports it: with its own code for old clients,
    /// and with a context unless `is_plain`.
    async fn propose_in(
        &self,
        call: &Call,
        command: AccessCommand,
        (code, context): (ErrorCode, &str),
        is_plain: impl Fn(&Rejection) -> bool,
    ) -> Result<(), CallError> {
        let in_context = |refusal: Rejection| if is_plain(&refusal) { refusal } else { refusal.within(context) };
        self.propose(call, command).await.map_err(|error| of_coordinator(error.map(in_context), code))
    }

    /// See [`Metastore::refuse`].
    async fn refuse(&self, call: &Call, why: Rejection) -> Result<(), CallError> {
        self.metastore.refuse(call, why, reply!(Reply::AccessChanged => ())).await
    }

    /// Reads many rows behind a read barrier, on a thread that may block.
    async fn read<T: Send + 'static>(
        &self,
        call: &Call,
        read: impl FnOnce(AccessView<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.metastore.list(call, move |view| read(view.access())).await
    }

    /// The user that is stored as the grantor: the caller. Without authorization the caller may be unknown and can do
    /// everything, so `root` is stored.
    fn grantor<'a>(&self, call: &'a Call) -> &'a str {
        call.user().filter(|_| self.security.authorization_enabled).unwrap_or(ROOT)
    }
}

/// Gives an error the code with which Milvus' RootCoord reports it to old clients. Temporary errors keep theirs.
fn of_coordinator(error: CallError, code: ErrorCode) -> CallError {
    error.map(|refusal| if refusal.retriable() { refusal } else { refusal.with_old_code(code) })
}
