//! Reads from an encoded request what its authorization needs: the database and the objects that it names.

use http::HeaderMap;
use roost_cluster::rpc::fields::{self, MalformedMessage};
use roost_cluster::rpc::handler::connection_database;
use roost_state_machine::limits;
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::ANY;
use roost_state_machine::state::catalog::name::database_or_default;

use super::milvus_3;
use super::policy_cache::AccessPolicy;
use super::rules::{AccessRule, ObjectField, PrivilegeRequirement};

/// Protobuf field numbers of `GrantEntity.role` and of `name` in a role or user entity.
const GRANT_ROLE_FIELD: u32 = 1;
const NAME_FIELD: u32 = 1;
/// The field number of `newDBName` in RenameCollectionRequest.
const NEW_DATABASE_FIELD: u32 = 5;
/// The field number of `target_db_name` in RestoreSnapshotRequest.
const TARGET_DATABASE_FIELD: u32 = 6;

/// The parts of a request that the check needs.
#[derive(Clone, Copy, Debug)]
pub struct AccessRequest<'a> {
    pub rule: &'a AccessRule,
    pub message: &'a [u8],
    /// The effective database: the request's own field, or else the connection's database.
    pub database: &'a str,
    pub connection_database: &'a str,
}

impl<'a> AccessRequest<'a> {
    /// Finds the request's database by the same rules as the handlers.
    pub fn new(rule: &'a AccessRule, message: &'a [u8], headers: &'a HeaderMap) -> Result<Self, MalformedMessage> {
        let field = rule.database_field.map(|number| fields::string(message, number)).transpose()?.unwrap_or_default();
        let or = |name: &'a str, other| if name.is_empty() { other } else { name };
        let connection_database = cap_name(or(connection_database(headers), DEFAULT_DATABASE));
        Ok(AccessRequest { rule, message, database: cap_name(or(field, connection_database)), connection_database })
    }

    /// Returns the database of a request of which only the first bytes may have been read.
    pub fn database_in_prefix(rule: &AccessRule, prefix: &'a [u8], headers: &'a HeaderMap) -> &'a str {
        let field = rule.database_field.map_or("", |number| fields::string_in_prefix(prefix, number));
        database_or_default(if field.is_empty() { connection_database(headers) } else { field })
    }

    /// Returns the id of the collection, if the request identifies it by id instead of by name.
    pub fn collection_id(&self) -> Result<Option<i64>, MalformedMessage> {
        let object = self.rule.required.privilege().map(|requirement| requirement.object);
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

/// Returns the destination database of a rename or restore, if the privilege can be granted per database.
pub(super) fn target_database<'a>(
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

/// Replaces an overlong name, which would be hashed and copied for each object of a request. No real name is this long.
pub(super) fn cap_name(name: &str) -> &str {
    if name.len() > 4 * limits::MAX_NAME_BYTES { "(a name that is too long)" } else { name }
}

/// The objects that the request names, or `*` if it names none.
pub(super) fn object_names(message: &[u8], field: ObjectField) -> Result<Vec<&str>, MalformedMessage> {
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
pub(super) fn requested_role(message: &[u8], field: u32) -> Result<&str, MalformedMessage> {
    let mut last = "";
    for entity in fields::occurrences(message, field)? {
        let role = fields::nested_string(entity, GRANT_ROLE_FIELD, NAME_FIELD)?;
        if !role.is_empty() {
            last = role;
        }
    }
    Ok(last)
}
