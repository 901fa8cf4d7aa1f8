//! Authenticates the caller of every client call and checks its privileges, on the node that received the call.
//!
//! A call that needs a privilege first waits for a read barrier. Grants and revocations that any node acknowledged
//! before the call began therefore apply to it. Calls that do not read the state (versions, health) are allowed without
//! a barrier.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use http::HeaderMap;
use tonic::Status;

use super::condition::ConditionContext;
pub use super::credential::Caller;
use super::credential::{self, Credential, TokenCache};
use super::login_queue::LoginQueues;
use super::policy::{Permission, UserPolicy};
use super::policy_cache::{AccessPolicy, PolicyCache};
use super::rules::{AccessRule, ObjectField, PrivilegeRequirement};
use super::{PasswordHasher, milvus_3};
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::cluster::raft_node::RaftNode;
use crate::config::SecurityConfig;
use crate::error::Rejection;
use crate::limits;
use crate::rpc::fields::{self, MalformedMessage};
use crate::rpc::handler::connection_database;
use crate::state::DEFAULT_DATABASE;
use crate::state::access::{ANY, ObjectType, PUBLIC, ROOT};
use crate::state::name::database_or_default;
use crate::state::name::truncate;

/// Protobuf field numbers of `GrantEntity.role` and of `name` in a role or user entity.
const GRANT_ROLE_FIELD: u32 = 1;
const NAME_FIELD: u32 = 1;
/// The field number of `newDBName` in RenameCollectionRequest.
const NEW_DATABASE_FIELD: u32 = 5;
/// The field number of `target_db_name` in RestoreSnapshotRequest.
const TARGET_DATABASE_FIELD: u32 = 6;

pub struct AccessGuard {
    raft: Arc<dyn RaftNode>,
    policies: Arc<PolicyCache>,
    hasher: PasswordHasher,
    token_cache: TokenCache,
    queues: LoginQueues,
    security: Arc<SecurityConfig>,
}

/// The inputs of one privilege check.
struct PrivilegeRequest<'a> {
    caller: &'a Caller,
    call: &'a Call,
    access: AccessRequest<'a>,
    requirement: PrivilegeRequirement,
    /// The database in which the privilege is needed.
    database: &'a str,
    objects: Vec<&'a str>,
}

/// Returns the destination database of a rename or restore, if the privilege can be granted per database.
fn target_database<'a>(
    policy: &AccessPolicy,
    requirement: PrivilegeRequirement,
    message: &'a [u8],
) -> Result<Option<&'a str>, MalformedMessage> {
    Ok(match requirement.privilege.name() {
        milvus_3::RENAME_COLLECTION if policy.supported.is_milvus_3 => {
            Some(fields::string(message, NEW_DATABASE_FIELD)?).filter(|name| !name.is_empty())
        }
        "RestoreSnapshot" => Some(database_or_default(fields::string(message, TARGET_DATABASE_FIELD)?)),
        _ => None,
    })
}

struct QualifiedName {
    database: String,
    collection: String,
}

/// The parts of a request that the check needs.
#[derive(Clone, Copy, Debug)]
pub struct AccessRequest<'a> {
    pub rule: &'a AccessRule,
    pub message: &'a [u8],
    /// The effective database: the request's own field, or else the connection's database.
    pub database: &'a str,
    pub connection_database: &'a str,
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

    /// Returns the caller if its password is correct.
    pub async fn authenticate(&self, headers: &HeaderMap, call: &Call) -> Result<Caller, Status> {
        self.log_in(Credential::from_headers(headers)?, call).await
    }

    /// Like [`AccessGuard::authenticate`], for a credential that is already parsed.
    pub async fn log_in(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        let result = tokio::time::timeout_at(call.deadline.into(), self.verify(credential, call));
        result.await.map_err(|_| Status::deadline_exceeded("timed out while checking the password"))?
    }

    async fn verify(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        let cached = self.policy()?.user(&credential.user).cloned();
        let caller = |generation| Caller { name: credential.user.as_str().into(), generation };
        if let Some(generation) = self.check_password(&credential, cached.as_deref(), call).await? {
            return Ok(caller(generation));
        }
        // Another node may have just created the user or changed its password.
        self.read_barrier(call).await?;
        let latest = self.policy()?.user(&credential.user).cloned();
        let is_unchanged =
            latest.as_ref().map(|policy| policy.generation) == cached.as_ref().map(|policy| policy.generation);
        if is_unchanged {
            return Err(credential::auth_failure());
        }
        self.check_password(&credential, latest.as_deref(), call)
            .await?
            .map(caller)
            .ok_or_else(credential::auth_failure)
    }

    /// Returns the generation (the unique version number) of the user's password if the credential matches it.
    async fn check_password(
        &self,
        credential: &Credential,
        user: Option<&UserPolicy>,
        call: &Call,
    ) -> Result<Option<u64>, Status> {
        let current = user.map(|user| user.generation);
        let is_cached = || current.is_some() && self.token_cache.generation(&credential.token) == current;
        if is_cached() {
            return Ok(current);
        }
        let check = async {
            // An earlier call in the queue may have had the same password.
            if is_cached() {
                return Ok(current);
            }
            let hash = user.map(|user| user.password_hash.clone());
            let matches = self.hasher.verify(credential.password.clone(), hash).await?;
            let generation = current.filter(|_| matches);
            Ok::<_, CallError>(generation.inspect(|generation| self.token_cache.insert(&credential.token, *generation)))
        };
        let overloaded = || Rejection::TooManyRequests { detail: "too many password checks at once".into() };
        match self.queues.run(&client_ip(&call.source), check).await.unwrap_or_else(|| Err(overloaded().into())) {
            Ok(generation) => Ok(generation),
            Err(CallError::Rejected(rejection) | CallError::Committed(rejection)) => Err(rejection.to_tonic()),
            Err(CallError::Retry(error)) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Fails unless the caller has the privilege that the request requires.
    pub async fn authorize(&self, caller: &Caller, call: &Call, access: AccessRequest<'_>) -> Result<(), Status> {
        if !access.rule.reads_state {
            return Ok(());
        }
        self.read_barrier(call).await?;
        let policy = self.policy()?;
        let current = policy.user(&caller.name).filter(|user| user.generation == caller.generation);
        let Some(user) = current else { return Err(credential::auth_failure()) };
        let Some(requirement) = access.rule.required else { return Ok(()) };
        if &*caller.name == ROOT && !self.security.root_should_bind_role {
            return Ok(());
        }
        let by_id = self.resolve_collection_id(access)?;
        let object_db = by_id.as_ref().map_or(access.database, |resolved| &resolved.database);
        let connection_db = access.connection_database;
        let use_connection_db =
            access.rule.use_connection_db && (!access.rule.default_db_only || connection_db == DEFAULT_DATABASE);
        let mut database = if use_connection_db { connection_db } else { object_db };
        let malformed = |error: MalformedMessage| Status::invalid_argument(error.to_string());
        // The administrator of one database must not put a collection into another.
        if target_database(&policy, requirement, access.message)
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
            let (count, max) = (objects.len(), limits::NAMES_PER_REQUEST_MAX);
            return Err(Status::invalid_argument(format!("{count} names in one request, at most {max} are looked up")));
        }
        let request_db = access.database;
        let access = AccessRequest { database: object_db, ..access };
        let request = PrivilegeRequest { caller, call, access, requirement, database, objects };
        // If the request used a collection id, the error must not reveal that collection's database.
        let reported_db = if by_id.is_some() { request_db } else { database };
        let allowed = match self.has_privilege(&policy, user, &request) {
            Ok(false) => requirement.alternative(access.message).map_or(Ok(false), |requirement| {
                self.has_privilege(&policy, user, &PrivilegeRequest { requirement, ..request })
            }),
            result => result,
        };
        match allowed {
            Ok(true) => Ok(()),
            Ok(false) => Err(Status::permission_denied(format!(
                "{}: permission deny to {} in the `{}` database",
                requirement.privilege.stored_name(),
                caller.name,
                // Truncate the name, because the message is sent in a header.
                truncate(reported_db)
            ))),
            Err(error) => Err(malformed(error)),
        }
    }

    fn has_privilege(
        &self,
        policy: &AccessPolicy,
        user: &UserPolicy,
        request: &PrivilegeRequest<'_>,
    ) -> Result<bool, MalformedMessage> {
        let PrivilegeRequest { caller, call, access, requirement, database, objects } = request;
        // Users may always view and change their own account, and view the grants of their own roles.
        if requirement.object_type == ObjectType::User && *objects == [&*caller.name] {
            return Ok(true);
        }
        if let Some(field) = requirement.grant_field {
            let role = requested_role(access.message, field)?;
            if role == PUBLIC || user.has_role(role) {
                return Ok(true);
            }
        }
        let address = client_ip(&call.source);
        let allows = |object: &str, collection: &str| {
            let (object, collection) = (cap_name(object), cap_name(collection));
            let required =
                Permission { object_type: requirement.object_type, privilege: requirement.privilege, database, object };
            // Conditions see the database of the request, not the one that the privilege is checked in.
            let (user_name, at) = (&*caller.name, SystemTime::now());
            let ctx =
                ConditionContext { user: user_name, database: access.database, collection, address: &address, at };
            is_permitted(policy, user, &required, &ctx)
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

    /// Finds the collection of a request that has an id but no name. Like the handlers, it searches all databases.
    fn resolve_collection_id(&self, access: AccessRequest<'_>) -> Result<Option<QualifiedName>, Status> {
        let id = access.collection_id().map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(id) = id else { return Ok(None) };
        let lookup = || {
            let view = self.raft.view()?;
            let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
            let database = view.database_by_id(row.database_id)?;
            Ok(database.map(|database| QualifiedName { database: database.name, collection: row.name }))
        };
        lookup().map_err(|error: std::io::Error| {
            tracing::error!(%error, "cannot read the tables");
            Status::unavailable("cannot read the tables")
        })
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

impl<'a> AccessRequest<'a> {
    /// Finds the request's database by the same rules as the handlers.
    pub fn new(rule: &'a AccessRule, message: &'a [u8], headers: &'a HeaderMap) -> Result<Self, MalformedMessage> {
        let field = rule.database_field.map(|number| fields::string(message, number)).transpose()?.unwrap_or_default();
        let or = |name: &'a str, other| if name.is_empty() { other } else { name };
        let connection_database = cap_name(or(connection_database(headers), DEFAULT_DATABASE));
        Ok(AccessRequest { rule, message, database: cap_name(or(field, connection_database)), connection_database })
    }

    /// Returns the id of the collection, if the request identifies it by id instead of by name.
    pub fn collection_id(&self) -> Result<Option<i64>, MalformedMessage> {
        let object = self.rule.required.map(|requirement| requirement.object);
        let (Some(ObjectField::Text { number, repeated: false }), Some(id)) = (object, self.rule.collection_id_field)
        else {
            return Ok(None);
        };
        if !fields::string(self.message, number)?.is_empty() {
            return Ok(None);
        }
        fields::integer(self.message, id).map(Some)
    }

    /// The name of the request's object, for the audit log.
    pub fn subject(&self) -> &'a str {
        self.rule.subject_field.and_then(|number| fields::string(self.message, number).ok()).unwrap_or_default()
    }
}

/// Whether the user has the permission through any of its roles or through `public`.
pub fn is_permitted(
    policy: &AccessPolicy,
    user: &UserPolicy,
    required: &Permission<'_>,
    ctx: &ConditionContext<'_>,
) -> bool {
    let mut holds = |condition: &super::condition::Condition| condition.holds(ctx);
    policy.public().allows(required, &mut holds) || user.allows(required, policy.groups(), &mut holds)
}

/// Replaces an overlong name, which would be hashed and copied for each object of a request. No real name is this long.
fn cap_name(name: &str) -> &str {
    if name.len() > 4 * limits::MAX_NAME_BYTES { "(a name that is too long)" } else { name }
}

/// The IP address of `ip:port`. IPv4 addresses that arrive through an IPv6 socket are returned as IPv4.
fn client_ip(source: &str) -> Cow<'_, str> {
    match source.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().to_string().into(),
        Err(_) => source.into(),
    }
}

/// The objects that the request names, or `*` if it names none.
fn object_names(message: &[u8], field: ObjectField) -> Result<Vec<&str>, MalformedMessage> {
    fn or_any(name: &str) -> &str {
        if name.is_empty() { ANY } else { name }
    }
    match field {
        ObjectField::Any => Ok(vec![ANY]),
        ObjectField::Text { number, repeated: false } => Ok(vec![or_any(fields::string(message, number)?)]),
        ObjectField::Text { number, repeated: true } => fields::strings(message, number),
        ObjectField::User(number) => Ok(vec![or_any(fields::nested_string(message, number, NAME_FIELD)?)]),
    }
}

/// Returns the role name in a SelectGrant request.
fn requested_role(message: &[u8], field: u32) -> Result<&str, MalformedMessage> {
    let mut last = "";
    for entity in fields::occurrences(message, field)? {
        let role = fields::nested_string(entity, GRANT_ROLE_FIELD, NAME_FIELD)?;
        if !role.is_empty() {
            last = role;
        }
    }
    Ok(last)
}
