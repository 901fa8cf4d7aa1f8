//! Authenticates the caller of every client call and checks its privileges, on the node that received the call.
//!
//! A call that needs a privilege first waits for a read barrier. Grants and revocations that any node acknowledged
//! before the call began therefore apply to it. Calls that do not read the state (versions, health) are allowed without
//! a barrier.

mod login;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use tonic::Status;

use super::PasswordHasher;
use super::binlog_import::{self, ImportSource};
use super::collection_rights::{NamedCollections, QualifiedName};
use super::condition::{Condition, ConditionContext};
pub use super::credential::Caller;
use super::credential::{self, TokenCache};
use super::login_queue::LoginQueues;
use super::policy::{Permission, UserPolicy};
use super::policy_cache::{AccessPolicy, PolicyCache};
pub use super::request::AccessRequest;
use roost_cluster::call::Call;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::fields::{self, MalformedMessage};
use roost_config::SecurityConfig;
use roost_state_machine::limits;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::{ANY, ObjectType, PUBLIC, ROOT};
use roost_state_machine::state::catalog::name::truncate;

use super::request::{cap_name, object_names, requested_role, target_database};
use super::rules::{CollectionRequirement, ObjectField, PrivilegeRequirement, Requirement};

pub struct AccessGuard {
    raft: Arc<dyn RaftNode>,
    policies: Arc<PolicyCache>,
    hasher: PasswordHasher,
    token_cache: TokenCache,
    queues: LoginQueues,
    security: Arc<SecurityConfig>,
}

/// A caller with its grants.
#[derive(Clone, Copy)]
struct UserRights<'a> {
    caller: &'a Caller,
    call: &'a Call,
    policy: &'a AccessPolicy,
    user: &'a UserPolicy,
}

impl UserRights<'_> {
    /// Whether the user has the permission. `database` and `collection` are what conditions see.
    fn allow(&self, required: &Permission<'_>, database: &str, collection: &str) -> bool {
        self.user.is_permitted(self.policy.public(), required, &mut |condition: &Condition| {
            holds_now(condition, &self.caller.name, self.call, database, collection)
        })
    }

    fn may_describe(&self, QualifiedName { database, collection }: &QualifiedName) -> bool {
        self.user.may_describe(self.policy.public(), database, collection, &mut |condition: &Condition| {
            holds_now(condition, &self.caller.name, self.call, database, collection)
        })
    }
}

/// Evaluates a condition for a call that has come straight from its client.
pub(super) fn holds_now(condition: &Condition, user: &str, call: &Call, database: &str, collection: &str) -> bool {
    let address = &client_ip(&call.source);
    condition.holds(&ConditionContext { user, database, collection, address, at: SystemTime::now() })
}

/// The inputs of one privilege check.
struct PrivilegeRequest<'a> {
    rights: UserRights<'a>,
    access: AccessRequest<'a>,
    requirement: PrivilegeRequirement,
    /// The database in which the privilege is needed.
    database: &'a str,
    objects: Vec<&'a str>,
}

impl AccessGuard {
    pub fn new(
        raft: Arc<dyn RaftNode>,
        policies: Arc<PolicyCache>,
        hasher: PasswordHasher,
        security: Arc<SecurityConfig>,
    ) -> Arc<Self> {
        Arc::new(AccessGuard {
            raft,
            policies,
            hasher,
            token_cache: TokenCache::default(),
            queues: LoginQueues::default(),
            security,
        })
    }

    /// Fails unless the caller has the privilege that the request requires.
    pub async fn authorize(&self, caller: &Caller, call: &Call, access: AccessRequest<'_>) -> Result<(), Status> {
        if !access.rule.reads_state {
            return Ok(());
        }
        let Some((policy, user)) = self.restricted_user(caller, call).await? else { return Ok(()) };
        let rights = UserRights { caller, call, policy: &policy, user: &user };
        match access.rule.required {
            Requirement::Public => Ok(()),
            Requirement::Denied => Err(no_rule()),
            Requirement::Privilege(requirement) => self.require_privilege(rights, access, requirement),
            Requirement::Collection(requirement) => self.require_collections(rights, access, requirement),
        }
    }

    /// Fails if the import needs ImportBinlog and the caller lacks it. Returns the option that proves this check to the
    /// coordinator.
    pub async fn authorize_import(
        &self,
        caller: &Caller,
        call: &Call,
        source: &ImportSource<'_>,
    ) -> Result<Option<KeyValuePair>, Status> {
        if !source.is_binlog() {
            return Ok(None);
        }
        if let Some((policy, user)) = self.restricted_user(caller, call).await? {
            let rights = UserRights { caller, call, policy: &policy, user: &user };
            let required = binlog_import::permission();
            if !rights.allow(&required, ANY, ANY) {
                return Err(denial(required.privilege.stored_name(), caller, ANY));
            }
        }
        self.raft.view().and_then(|view| source.token(&view)).map_err(unreadable_tables)
    }

    /// Fails if the caller has a limit of collections, which one that a proxy creates would evade.
    pub fn require_no_collection_limit(&self, caller: &Caller) -> Result<(), Status> {
        let view = self.raft.view().map_err(unreadable_tables)?;
        let user = view.access().user(&caller.name).map_err(unreadable_tables)?;
        if user.is_some_and(|user| user.max_collections.is_some()) {
            return Err(Status::permission_denied("a user with a limit of collections must create them by gRPC"));
        }
        Ok(())
    }

    /// Returns the caller's current rights, or `None` if it may do everything.
    async fn restricted_user(
        &self,
        caller: &Caller,
        call: &Call,
    ) -> Result<Option<(Arc<AccessPolicy>, Arc<UserPolicy>)>, Status> {
        self.read_barrier(call).await?;
        let policy = self.policy()?;
        let current = policy.user(&caller.name).filter(|user| user.accepts(caller.generation));
        let user = current.ok_or_else(credential::auth_failure)?.clone();
        Ok((&*caller.name != ROOT || self.security.root_should_bind_role).then_some((policy, user)))
    }

    fn require_collections(
        &self,
        rights: UserRights<'_>,
        access: AccessRequest<'_>,
        requirement: CollectionRequirement,
    ) -> Result<(), Status> {
        let named = NamedCollections::read(requirement, access).map_err(malformed)?;
        let view = self.raft.view().map_err(unreadable_tables)?;
        let has_any_grant = |name: &QualifiedName| rights.may_describe(name);
        let has_permission = |required: &Permission<'_>| rights.allow(required, required.database, required.object);
        if named.are_allowed(&view, &self.policies, has_any_grant, has_permission).map_err(unreadable_tables)? {
            return Ok(());
        }
        let needed = match requirement.need.privileges.first().filter(|_| !requirement.need.any_grant) {
            Some(privilege) => format!("Privilege{privilege}"),
            None => "a grant on the collection is needed".to_owned(),
        };
        Err(denial(&needed, rights.caller, access.database))
    }

    fn require_privilege(
        &self,
        rights: UserRights<'_>,
        access: AccessRequest<'_>,
        requirement: PrivilegeRequirement,
    ) -> Result<(), Status> {
        let by_id = self.resolve_collection_id(access)?;
        let object_db = by_id.as_ref().map_or(access.database, |resolved| &resolved.database);
        let connection_db = access.connection_database;
        let use_connection_db =
            access.rule.use_connection_db && (!access.rule.default_db_only || connection_db == DEFAULT_DATABASE);
        let mut database = if use_connection_db { connection_db } else { object_db };
        // The administrator of one database must not put a collection into another.
        if target_database(rights.policy, requirement, access.message)
            .map_err(malformed)?
            .is_some_and(|target| target != object_db)
        {
            database = ANY;
        }
        let objects = match &by_id {
            Some(resolved) => vec![resolved.collection.as_str()],
            None => object_names(access.message, requirement.object).map_err(malformed)?,
        };
        if objects.len() > limits::NAMES_PER_REQUEST_MAX {
            let count = objects.len();
            let max = limits::NAMES_PER_REQUEST_MAX;
            return Err(Status::invalid_argument(format!("{count} names in one request, at most {max} are looked up")));
        }
        let request_db = access.database;
        let access = AccessRequest { database: object_db, ..access };
        let request = PrivilegeRequest { rights, access, requirement, database, objects };
        // If the request used a collection id, the error must not reveal that collection's database.
        let reported_db = if by_id.is_some() { request_db } else { database };
        let allowed = match self.has_privilege(&request) {
            Ok(false) => requirement
                .alternative(access.message)
                .map_or(Ok(false), |requirement| self.has_privilege(&PrivilegeRequest { requirement, ..request })),
            result => result,
        };
        if allowed.map_err(malformed)? {
            return Ok(());
        }
        Err(denial(requirement.privilege.stored_name(), rights.caller, reported_db))
    }

    fn has_privilege(&self, request: &PrivilegeRequest<'_>) -> Result<bool, MalformedMessage> {
        let PrivilegeRequest { rights, access, requirement, database, objects } = request;
        // Users may always view and change their own account, and view the grants of their own roles.
        if requirement.object_type == ObjectType::User && *objects == [&*rights.caller.name] {
            return Ok(true);
        }
        if let Some(field) = requirement.grant_field {
            let role = requested_role(access.message, field)?;
            if role == PUBLIC || rights.user.has_role(role) {
                return Ok(true);
            }
        }
        let allows = |object: &str, collection: &str| {
            let object = cap_name(object);
            let collection = cap_name(collection);
            let required =
                Permission { object_type: requirement.object_type, privilege: requirement.privilege, database, object };
            // Conditions see the database of the request, not the one that the privilege is checked in.
            rights.allow(&required, access.database, collection)
        };
        let affected = access.rule.collection_fields.iter().map(|number| fields::string(access.message, *number));
        let affected: Vec<&str> = affected.filter(|name| !matches!(name, Ok(""))).collect::<Result<_, _>>()?;
        // Grants refer to collections, not aliases. Trim the name, because some handlers do.
        let resolve = |name: &str| match requirement.object_type {
            ObjectType::User => None,
            ObjectType::Collection | ObjectType::Global => self.policies.resolve_alias(access.database, name.trim()),
        };
        if requirement.object == ObjectField::Any && !affected.is_empty() {
            // The grant covers all collections, but its condition may exclude the affected ones.
            return Ok(affected.iter().all(|name| allows(ANY, resolve(name).as_deref().unwrap_or(name))));
        }
        let is_allowed = |name: &&str| {
            let collection = resolve(name);
            let object = collection.as_deref().unwrap_or(name);
            allows(object, object)
        };
        // Moving an alias also requires the privilege on the collection that it currently points to.
        let aliases = affected.iter().filter(|name| resolve(name).is_some());
        Ok(!objects.is_empty() && objects.iter().chain(aliases).all(is_allowed))
    }

    /// Finds the collection of a request that has an id but no name.
    fn resolve_collection_id(&self, access: AccessRequest<'_>) -> Result<Option<QualifiedName>, Status> {
        let Some(id) = access.collection_id().map_err(malformed)? else { return Ok(None) };
        self.raft.view().and_then(|view| QualifiedName::by_id(&view, id)).map_err(unreadable_tables)
    }

    fn policy(&self) -> Result<Arc<AccessPolicy>, Status> {
        self.policies.current().map_err(|error| {
            tracing::error!(%error, "cannot read the policy");
            Status::unavailable("cannot read the policy")
        })
    }

    async fn read_barrier(&self, call: &Call) -> Result<(), Status> {
        let result = self.raft.read_barrier(call.deadline).await;
        result.map(|_| ()).map_err(|error| Status::unavailable(error.to_string()))
    }
}

/// The error for a client's call that has no access rule.
pub fn no_rule() -> Status {
    Status::permission_denied("no rule allows this call")
}

fn denial(needed: &str, caller: &Caller, database: &str) -> Status {
    let user = &caller.name;
    // Truncate the name, because the message is sent in a header.
    let database = truncate(database);
    Status::permission_denied(format!("{needed}: permission deny to {user} in the `{database}` database"))
}

fn malformed(error: MalformedMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

fn unreadable_tables(error: std::io::Error) -> Status {
    tracing::error!(%error, "cannot read the tables");
    Status::unavailable("cannot read the tables")
}

/// The IP address of `ip:port`. IPv4 addresses that arrive through an IPv6 socket are returned as IPv4.
fn client_ip(source: &str) -> Cow<'_, str> {
    match source.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().to_string().into(),
        Err(_) => source.into(),
    }
}
