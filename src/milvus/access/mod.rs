//! Access control: the RPCs that manage users, roles, grants and privilege groups, and the authorization of all RPCs.
//!
//! - `privilege`, `built_in`, `milvus_3`, `supported`: the definitions of privileges and built-in groups
//! - `names`, `name_validator`, `password`: name validation and password hashing
//! - `users`, `roles`, `grants`, `groups`, `backup`: the RPCs of [`RbacManager`]; `grant_operation`: grant validation
//! - `rules`, `descriptors`, `unannotated`: what each RPC requires; `credential`: the caller's credential
//! - `rest_routes`: the RPC whose rule each route of the REST API has
//! - `policy`, `permission_table`, `condition`: grants, compiled for fast checks
//! - `proxy_policy`, `policy_limit`: the grants as proxies get them, and the limit on their size
//! - `binlog_import`: who may import the files of segments
//! - `policy_cache`, `aliases`: caches that follow the state machine
//! - `guard`, `request`, `collection_rights`: request authorization
//! - `login_queue`, `visibility`: queuing of password checks, and list filtering
//! - `overlap`: the change of a password during which the previous one works too
//! - `explain`, `service`: the admin API for grants and overlaps
//! - `operator_guard`: authentication for the admin API
//! - `root`, `sweep`: leader tasks that create the user `root` and clean up grants after large drops
//!
//! The tables and their rules are in `src/state_machine/state/access`.

mod aliases;
mod backup;
pub mod binlog_import;
pub mod built_in;
mod collection_rights;
pub mod condition;
mod credential;
mod descriptors;
pub mod explain;
mod grant_operation;
mod grants;
mod groups;
pub mod guard;
mod login_queue;
mod milvus_3;
mod name_validator;
pub mod names;
mod operator_guard;
mod overlap;
pub mod password;
mod permission_table;
pub mod policy;
pub mod policy_cache;
mod policy_limit;
pub mod privilege;
pub mod proxy_policy;
mod request;
pub mod rest_routes;
mod roles;
mod root;
mod rules;
mod service;
mod supported;
mod sweep;
#[cfg(test)]
mod tests;
mod unannotated;
mod users;
mod visibility;

use std::sync::Arc;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_config::SecurityConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::state::access::{AccessCommand, AccessView, ROOT};
use roost_state_machine::state::engine::reply::AccessChanged;

pub use credential::Credential;
pub use grant_operation::GrantOperation;
pub use guard::{AccessGuard, AccessRequest};
pub use operator_guard::{AuthenticatedOperator, OperatorGuard};
pub use overlap::OverlapEnder;
pub use password::PasswordHasher;
pub use policy_cache::PolicyCache;
pub use policy_limit::PolicyLimit;
pub use root::{RootUserTask, public_grants};
pub use rules::{AccessRule, AccessRules, ObjectField};
pub use service::GrantService;
pub use supported::SupportedPrivileges;
pub use sweep::GrantSweeper;
pub use users::validate_bcrypt_hash;
pub use visibility::{Visibility, retain_collections};

/// The legacy code and message prefix that Milvus' RootCoord adds to a call's errors.
#[derive(Clone, Copy)]
struct ErrorContext {
    code: ErrorCode,
    prefix: &'static str,
}

/// Handles the RPCs from clients and proxies that manage users, roles, grants and privilege groups.
pub struct RbacManager {
    metastore: Metastore,
    hasher: PasswordHasher,
    security: Arc<SecurityConfig>,
    policy: Arc<PolicyCache>,
}

impl RbacManager {
    pub fn new(
        metastore: Metastore,
        hasher: PasswordHasher,
        security: Arc<SecurityConfig>,
        policy: Arc<PolicyCache>,
    ) -> Arc<Self> {
        Arc::new(RbacManager { metastore, hasher, security, policy })
    }

    async fn propose(&self, call: &Call, command: impl Into<AccessCommand> + Send) -> Result<(), CallError> {
        self.metastore.propose(call, command.into()).await?;
        Ok(())
    }

    /// Like [`RbacManager::propose`], but reports errors as Milvus' RootCoord does: with a legacy error code, and
    /// with `prefix` unless `omit_context` returns true.
    async fn propose_with_context(
        &self,
        call: &Call,
        command: impl Into<AccessCommand> + Send,
        ErrorContext { code, prefix }: ErrorContext,
        omit_context: impl Fn(&Rejection) -> bool,
    ) -> Result<(), CallError> {
        let add_context = |error: Rejection| if omit_context(&error) { error } else { error.context(prefix) };
        self.propose(call, command).await.map_err(|error| with_legacy_code(error.map(add_context), code))
    }

    /// Rejects the call without proposing, unless it is a retry of a call that was already applied.
    async fn reject(&self, call: &Call, reason: Rejection) -> Result<(), CallError> {
        self.metastore.reject(call, reason).await.map(|AccessChanged| ())
    }

    /// Waits for a read barrier, then runs a large read on a blocking thread.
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

/// Attaches the legacy error code that Milvus' RootCoord reports to old clients. Retriable errors keep their code.
fn with_legacy_code(error: CallError, code: ErrorCode) -> CallError {
    error.map(|error| if error.retriable() { error } else { error.with_legacy_code(code) })
}
