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
use super::credential::{self, Credential, Verified};
use super::policy::{UserPolicy, Wanted};
use super::policy_cache::{Policy, PolicyCache};
use super::rules::{Need, ObjectField, Rule};
use super::turns::Turns;
use super::{Hasher, milvus_3};
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::cluster::replica::Replica;
use crate::config::Security;
use crate::error::Rejection;
use crate::limits;
use crate::rpc::fields::{self, Malformed};
use crate::rpc::handler::connection_database;
use crate::state::DEFAULT_DATABASE;
use crate::state::access::{ANY, ObjectType, PUBLIC, ROOT};
use crate::state::name::database_or_default;
use crate::state::name::shown;

/// Fields of `GrantEntity` and `RoleEntity` that lead from SelectGrant's request to the role's name.
const ROLE_OF_GRANT: u32 = 1;
const NAME: u32 = 1;
/// The field `newDBName` of RenameCollection's request.
const NEW_DATABASE: u32 = 5;
/// The field `target_db_name` of RestoreSnapshot's request.
const TARGET_DATABASE: u32 = 6;

/// Authenticates and authorizes clients' calls.
pub struct Guard {
    replica: Arc<dyn Replica>,
    policies: Arc<PolicyCache>,
    hasher: Hasher,
    verified: Verified,
    turns: Turns,
    security: Arc<Security>,
}

/// A request for a privilege.
struct PrivilegeRequest<'a> {
    caller: &'a Caller,
    call: &'a Call,
    access: AccessRequest<'a>,
    need: Need,
    /// The database in which the privilege is needed.
    database: &'a str,
    objects: Vec<&'a str>,
}

/// Returns the database into which a request puts a collection, if its privilege can be had for a single database.
fn target_database<'a>(policy: &Policy, need: Need, message: &'a [u8]) -> Result<Option<&'a str>, Malformed> {
    Ok(match need.privilege.name() {
        milvus_3::RENAME if policy.offered.is_3 => {
            Some(fields::text(message, NEW_DATABASE)?).filter(|name| !name.is_empty())
        }
        "RestoreSnapshot" => Some(database_or_default(fields::text(message, TARGET_DATABASE)?)),
        _ => None,
    })
}

struct Named {
    database: String,
    collection: String,
}

/// The parts of a request that the check needs.
#[derive(Clone, Copy, Debug)]
pub struct AccessRequest<'a> {
    pub rule: &'a Rule,
    pub message: &'a [u8],
    /// The database that the request means: its own field, or else the connection's.
    pub database: &'a str,
    pub connection_database: &'a str,
}

impl Guard {
    pub fn new(
        replica: Arc<dyn Replica>,
        policies: Arc<PolicyCache>,
        hasher: Hasher,
        security: Arc<Security>,
    ) -> Arc<Self> {
        Arc::new(Guard { replica, policies, hasher, verified: Verified::default(), turns: Turns::default(), security })
    }

    /// Returns the caller if its password is correct.
    pub async fn authenticate(&self, headers: &HeaderMap, call: &Call) -> Result<Caller, Status> {
        self.log_in(Credential::of(headers)?, call).await
    }

    /// Like [`Guard::authenticate`], for a credential that is already parsed.
    pub async fn log_in(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        let checked = tokio::time::timeout_at(call.deadline.into(), self.verify(credential, call));
        checked.await.map_err(|_| Status::deadline_exceeded("timed out while checking the password"))?
    }

    async fn verify(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        let known = self.policy()?.user(&credential.user).cloned();
        let caller = |generation| Caller { name: credential.user.as_str().into(), generation };
        if let Some(generation) = self.shown(&credential, known.as_deref(), call).await? {
            return Ok(caller(generation));
        }
        // Another node may have just created the user or changed its password.
        self.barrier(call).await?;
        let now = self.policy()?.user(&credential.user).cloned();
        let same = now.as_ref().map(|policy| policy.generation) == known.as_ref().map(|policy| policy.generation);
        if same {
            return Err(credential::wrong());
        }
        self.shown(&credential, now.as_deref(), call).await?.map(caller).ok_or_else(credential::wrong)
    }

    /// Returns the generation of the user's password if the credential matches it.
    async fn shown(
        &self,
        credential: &Credential,
        user: Option<&UserPolicy>,
        call: &Call,
    ) -> Result<Option<u64>, Status> {
        let current = user.map(|user| user.generation);
        let is_remembered = || current.is_some() && self.verified.generation(&credential.token) == current;
        if is_remembered() {
            return Ok(current);
        }
        let check = async {
            // An earlier call in the queue may have had the same password.
            if is_remembered() {
                return Ok(current);
            }
            let hash = user.map(|user| user.password_hash.clone());
            let matches = self.hasher.verify(credential.password.clone(), hash).await?;
            let generation = current.filter(|_| matches);
            Ok::<_, CallError>(generation.inspect(|generation| self.verified.remember(&credential.token, *generation)))
        };
        let crowded = || Rejection::TooManyRequests { detail: "too many password checks at once".into() };
        match self.turns.run(&host_of(&call.source), check).await.unwrap_or_else(|| Err(crowded().into())) {
            Ok(generation) => Ok(generation),
            Err(CallError::Rejected(rejection) | CallError::Committed(rejection)) => Err(rejection.to_tonic()),
            Err(CallError::Retry(error)) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Returns an error unless the caller may do this.
    pub async fn authorize(&self, caller: &Caller, call: &Call, access: AccessRequest<'_>) -> Result<(), Status> {
        if !access.rule.reads_state {
            return Ok(());
        }
        self.barrier(call).await?;
        let policy = self.policy()?;
        let current = policy.user(&caller.name).filter(|user| user.generation == caller.generation);
        let Some(user) = current else { return Err(credential::wrong()) };
        let Some(need) = access.rule.need else { return Ok(()) };
        if &*caller.name == ROOT && !self.security.root_should_bind_role {
            return Ok(());
        }
        let by_id = self.named_by_id(access)?;
        let named = by_id.as_ref().map_or(access.database, |found| &found.database);
        let connected = access.connection_database;
        let in_connection =
            access.rule.in_connection && (!access.rule.in_default_only || connected == DEFAULT_DATABASE);
        let mut database = if in_connection { connected } else { named };
        let malformed = |error: Malformed| Status::invalid_argument(error.to_string());
        // The administrator of one database must not put a collection into another.
        if target_database(&policy, need, access.message).map_err(malformed)?.is_some_and(|target| target != named) {
            database = ANY;
        }
        let objects = match &by_id {
            Some(found) => vec![found.collection.as_str()],
            None => objects(access.message, need.object).map_err(malformed)?,
        };
        if objects.len() > limits::NAMES_PER_REQUEST_MAX {
            let (count, most) = (objects.len(), limits::NAMES_PER_REQUEST_MAX);
            return Err(Status::invalid_argument(format!(
                "{count} names in one request, at most {most} are looked up"
            )));
        }
        let asked_in = access.database;
        let access = AccessRequest { database: named, ..access };
        let question = PrivilegeRequest { caller, call, access, need, database, objects };
        // The caller may not be allowed to see the database of a collection that was named by its id.
        let denied_in = if by_id.is_some() { asked_in } else { database };
        let allowed = match self.allowed(&policy, user, &question) {
            Ok(false) => need
                .alternative(access.message)
                .map_or(Ok(false), |need| self.allowed(&policy, user, &PrivilegeRequest { need, ..question })),
            decided => decided,
        };
        match allowed {
            Ok(true) => Ok(()),
            Ok(false) => Err(Status::permission_denied(format!(
                "{}: permission deny to {} in the `{}` database",
                need.privilege.stored_name(),
                caller.name,
                // The text is sent in a header.
                shown(denied_in)
            ))),
            Err(error) => Err(malformed(error)),
        }
    }

    fn allowed(&self, policy: &Policy, user: &UserPolicy, question: &PrivilegeRequest<'_>) -> Result<bool, Malformed> {
        let PrivilegeRequest { caller, call, access, need, database, objects } = question;
        // Users may always view and change their own account, and view the grants of their own roles.
        if need.object_type == ObjectType::User && *objects == [&*caller.name] {
            return Ok(true);
        }
        if let Some(field) = need.own_roles {
            let role = own_role(access.message, field)?;
            if role == PUBLIC || user.has_role(role) {
                return Ok(true);
            }
        }
        let address = host_of(&call.source);
        let allows = |object: &str, collection: &str| {
            let (object, collection) = (bounded(object), bounded(collection));
            let wanted = Wanted { object_type: need.object_type, privilege: need.privilege, database, object };
            // Conditions see the database of the request, not the one that the privilege is checked in.
            let (user_name, at) = (&*caller.name, SystemTime::now());
            let around =
                ConditionContext { user: user_name, database: access.database, collection, address: &address, at };
            may(policy, user, &wanted, &around)
        };
        let others = access.rule.collections.iter().map(|number| fields::text(access.message, *number));
        let others: Vec<&str> = others.filter(|name| !matches!(name, Ok(""))).collect::<Result<_, _>>()?;
        // Grants name collections, not aliases. Some handlers trim those.
        let own = |named: &str| match need.object_type {
            ObjectType::User => None,
            ObjectType::Collection | ObjectType::Global => self.policies.collection_of(access.database, named.trim()),
        };
        if need.object == ObjectField::Any && !others.is_empty() {
            // The grant is one on all collections, but its condition may exclude these.
            return Ok(others.iter().all(|named| allows(ANY, own(named).as_deref().unwrap_or(named))));
        }
        let is_allowed = |named: &&str| {
            let own = own(named);
            let object = own.as_deref().unwrap_or(named);
            allows(object, object)
        };
        // An alias that moves is taken from its present collection.
        let aliases = others.iter().filter(|named| own(named).is_some());
        Ok(!objects.is_empty() && objects.iter().chain(aliases).all(is_allowed))
    }

    /// Finds the collection of a request that has an id but no name. Like the handlers, it searches all databases.
    fn named_by_id(&self, access: AccessRequest<'_>) -> Result<Option<Named>, Status> {
        let id = access.collection_id().map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(id) = id else { return Ok(None) };
        let found = || {
            let view = self.replica.view()?;
            let Some(row) = view.collection_by_id(id)? else { return Ok(None) };
            let database = view.database_by_id(row.database_id)?;
            Ok(database.map(|database| Named { database: database.name, collection: row.name }))
        };
        found().map_err(|error: std::io::Error| {
            tracing::error!(%error, "cannot read the tables");
            Status::unavailable("cannot read the tables")
        })
    }

    fn policy(&self) -> Result<Arc<Policy>, Status> {
        self.policies.current().map_err(|error| {
            tracing::error!(%error, "cannot read the policy");
            Status::unavailable("cannot read the policy")
        })
    }

    async fn barrier(&self, call: &Call) -> Result<(), Status> {
        let passed = self.replica.read_barrier(call.deadline).await;
        passed.map(|_| ()).map_err(|error| Status::unavailable(error.to_string()))
    }
}

impl<'a> AccessRequest<'a> {
    /// Finds the request's database by the same rules as the handlers.
    pub fn new(rule: &'a Rule, message: &'a [u8], headers: &'a HeaderMap) -> Result<Self, Malformed> {
        let field = rule.database.map(|number| fields::text(message, number)).transpose()?.unwrap_or_default();
        let or = |name: &'a str, other| if name.is_empty() { other } else { name };
        let connection_database = bounded(or(connection_database(headers), DEFAULT_DATABASE));
        Ok(AccessRequest { rule, message, database: bounded(or(field, connection_database)), connection_database })
    }

    /// Returns the id of the collection, if the request identifies it by id instead of by name.
    pub fn collection_id(&self) -> Result<Option<i64>, Malformed> {
        let object = self.rule.need.map(|need| need.object);
        let (Some(ObjectField::Text { number, repeated: false }), Some(id)) = (object, self.rule.collection_id) else {
            return Ok(None);
        };
        if !fields::text(self.message, number)?.is_empty() {
            return Ok(None);
        }
        fields::integer(self.message, id).map(Some)
    }

    /// The name of the request's object, for the audit log.
    pub fn subject(&self) -> &'a str {
        self.rule.subject.and_then(|number| fields::text(self.message, number).ok()).unwrap_or_default()
    }
}

/// Whether the user may do this, by its own roles or by the role `public`.
pub fn may(policy: &Policy, user: &UserPolicy, wanted: &Wanted<'_>, circumstances: &ConditionContext<'_>) -> bool {
    let mut holds = |condition: &super::condition::Condition| condition.holds(circumstances);
    policy.public().allows(wanted, &mut holds) || user.allows(wanted, policy.groups(), &mut holds)
}

/// A name is looked up and copied once for each object of a request. No name that exists is nearly this long.
fn bounded(name: &str) -> &str {
    if name.len() > 4 * limits::MAX_NAME_BYTES { "(a name that is too long)" } else { name }
}

/// The IP address of `ip:port`. IPv4 addresses that arrive through an IPv6 socket are returned as IPv4.
fn host_of(source: &str) -> Cow<'_, str> {
    match source.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().to_string().into(),
        Err(_) => source.into(),
    }
}

/// The objects that the request names, or `*` if it names none.
fn objects(message: &[u8], field: ObjectField) -> Result<Vec<&str>, Malformed> {
    fn or_any(name: &str) -> &str {
        if name.is_empty() { ANY } else { name }
    }
    match field {
        ObjectField::Any => Ok(vec![ANY]),
        ObjectField::Text { number, repeated: false } => Ok(vec![or_any(fields::text(message, number)?)]),
        ObjectField::Text { number, repeated: true } => fields::texts(message, number),
        ObjectField::User(number) => Ok(vec![or_any(fields::nested_text(message, number, NAME)?)]),
    }
}

/// The role whose grants SelectGrant requests.
fn own_role(message: &[u8], field: u32) -> Result<&str, Malformed> {
    let mut last = "";
    for entity in fields::occurrences(message, field)? {
        let role = fields::nested_text(entity, ROLE_OF_GRANT, NAME)?;
        if !role.is_empty() {
            last = role;
        }
    }
    Ok(last)
}
