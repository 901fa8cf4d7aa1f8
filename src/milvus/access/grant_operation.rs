//! Validates grants and revocations, with the same checks in the same order as Milvus' RootCoord; the state machine
//! rechecks the preconditions on apply. "v1" and "v2" are Milvus' OperatePrivilege and OperatePrivilegeV2 APIs.

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{GrantEntity, OperatePrivilegeType};
use roost_state_machine::state::View;
use roost_state_machine::state::access::{
    ANY, AccessCommand, AccessView, Grant, GrantKey, ObjectType, PrivilegeLevel, Revoke,
};
use roost_state_machine::state::cluster::migration;

use super::built_in::BuiltInGroup;
use super::grants::{is_above_collection, privilege_name, role_name, stored_name};
use super::privilege::Privilege;
use super::supported::SupportedPrivileges;

/// The error context for the checks that v1 and v2 grants share.
const COMMON_CHECK: &str = "failed to operate privilege common check";

/// A grant or a revocation, as a proxy sends it to RootCoord.
pub struct GrantOperation<'a> {
    pub entity: &'a GrantEntity,
    /// The object name as the caller sent it, which may be an alias.
    pub requested_object: &'a str,
    /// An `OperatePrivilegeType`.
    pub operation: i32,
    pub grantor: String,
    pub is_v2: bool,
}

impl GrantOperation<'_> {
    /// Validates the operation against the current roles, users and groups, and builds its command.
    pub fn into_command(self, view: &View<'_>) -> Result<AccessCommand, CallError> {
        let GrantOperation { entity, requested_object, operation, grantor, is_v2 } = self;
        let is_imported = migration::is_imported(view.as_ref())?;
        let view = view.access();
        let (is_grant, object_type) = check_common(view, entity, operation, &grantor)
            .map_err(|error| error.map(|error| error.context(COMMON_CHECK)))?;
        let name = privilege_name(entity);
        let database = entity.db_name.clone();
        let object = entity.object_name.clone();
        let role = role_name(entity.role.as_ref());
        let supported = if is_grant { SupportedPrivileges::read(view)? } else { SupportedPrivileges::ALL };
        let privilege = supported.find(view, &name)?;
        if is_imported && !is_grant {
            let object_type =
                if is_v2 { privilege.map_or(ObjectType::Global, Privilege::object_type) } else { object_type };
            let role = role.clone();
            let database = database.clone();
            let object = object.clone();
            let exact_key = GrantKey { role, object_type, database, object, privilege: stored_name(&name) };
            if let Some(key) = find_imported_grant(view, exact_key, requested_object, is_v2)? {
                return Ok(AccessCommand::Revoke(Revoke { key }));
            }
        }
        let (key, is_custom) = if is_v2 {
            let is_custom = privilege.is_none() && BuiltInGroup::from_name(&name).is_none() && name != ANY;
            check_v2(view, &name, privilege, &database, &object)?;
            let object = if object.is_empty() || is_above_collection(privilege) { ANY.to_owned() } else { object };
            let object_type = privilege.map_or(ObjectType::Global, Privilege::object_type);
            let privilege = if is_custom { name } else { stored_name(&name) };
            (GrantKey { role, object_type, database, object, privilege }, is_custom)
        } else {
            let privilege = v1_stored_name(view, &name, privilege, object_type)?;
            // Global privileges have no object. The built-in v2 groups keep their object, even in a v1 grant.
            let is_global = object_type == ObjectType::Global && BuiltInGroup::from_stored_name(&privilege).is_none();
            let object = if is_global { ANY.to_owned() } else { object };
            (GrantKey { role, object_type, database, object, privilege }, false)
        };
        Ok(if is_grant {
            AccessCommand::Grant(Grant { key, grantor, of_group: is_custom })
        } else {
            AccessCommand::Revoke(Revoke { key })
        })
    }
}

/// Finds a grant under the key that Milvus would revoke. Imported grants may have keys that Roost would reject or
/// normalize, and older Milvus versions stored grants on aliases.
fn find_imported_grant(
    view: AccessView<'_>,
    exact_key: GrantKey,
    requested_object: &str,
    is_v2: bool,
) -> Result<Option<GrantKey>, CallError> {
    // Both Milvus and Roost ignore the object of a global v1 grant.
    if !is_v2 && exact_key.object_type == ObjectType::Global {
        return Ok(None);
    }
    for object in [exact_key.object.as_str(), requested_object] {
        let key = GrantKey { object: object.to_owned(), ..exact_key.clone() };
        if view.has_grant(&key)? {
            return Ok(Some(key));
        }
    }
    // A grant that an older release migrated from Milvus has no origins, by which it could be found.
    let global_key = GrantKey { object_type: ObjectType::Global, object: ANY.to_owned(), ..exact_key.clone() };
    if !is_v2 && exact_key.privilege == ANY && view.has_grant(&global_key)? {
        return Err(Rejection::invalid(format!(
            "there is no grant of {exact_key}, but the import from Milvus turns such a grant into {global_key}, which \
             exists: revoke that one to take the right away"
        ))
        .into());
    }
    Ok(None)
}

/// Runs the checks shared by v1 and v2. Returns whether this is a grant (not a revocation), and the object type.
fn check_common(
    view: AccessView<'_>,
    entity: &GrantEntity,
    operation: i32,
    grantor: &str,
) -> Result<(bool, ObjectType), CallError> {
    let is_grant = match OperatePrivilegeType::try_from(operation) {
        Ok(operation) => operation == OperatePrivilegeType::Grant,
        Err(_) => {
            let valid = "valid value: [Grant, Revoke]";
            let detail = format!("invalid operate privilege type, current type: {operation}, {valid}");
            return Err(Rejection::invalid(detail).into());
        }
    };
    let object = entity.object.as_ref().and_then(|object| ObjectType::from_name(&object.name));
    let invalid = || Rejection::invalid("the object entity in the request is nil or invalid");
    let object = object.ok_or_else(invalid)?;
    require_role(view, &role_name(entity.role.as_ref()))?;
    if grantor.is_empty() {
        return Err(Rejection::invalid("the user entity in the grantor entity is nil or empty").into());
    }
    match view.user(grantor)? {
        Some(_) => Ok((is_grant, object)),
        None => Err(Rejection::invalid(format!("the grantor user {grantor:?} does not exist")).into()),
    }
}

pub(super) fn require_role(view: AccessView<'_>, role: &str) -> Result<(), CallError> {
    match view.role(role)? {
        Some(_) => Ok(()),
        None => Err(Rejection::invalid(format!("the role {role:?} does not exist")).into()),
    }
}

/// Returns the stored name of a v1 grant's privilege. Rejects custom groups and built-in v2 groups.
fn v1_stored_name(
    view: AccessView<'_>,
    name: &str,
    privilege: Option<Privilege>,
    object_type: ObjectType,
) -> Result<String, CallError> {
    if name == ANY {
        return Ok(name.to_owned());
    }
    if view.group(name)?.is_some() {
        return Err(Rejection::invalid(format!("can not operate the custom privilege group [{name}]")).into());
    }
    if BuiltInGroup::from_name(name).is_some() {
        return Err(Rejection::invalid(format!("can not operate the built-in privilege group [{name}]")).into());
    }
    match privilege.filter(|privilege| privilege.belongs_to(object_type)) {
        Some(privilege) => Ok(privilege.stored_name().to_owned()),
        None => {
            let object = object_type.name();
            Err(Rejection::invalid(format!("not found the privilege name[{name}] in object[{object}]")).into())
        }
    }
}

/// Checks the privilege name of a v2 grant and, for a group, its level. As in Milvus, the first member determines a
/// group's level, so an empty group has none.
fn check_v2(
    view: AccessView<'_>,
    name: &str,
    privilege: Option<Privilege>,
    database: &str,
    object: &str,
) -> Result<(), CallError> {
    let level = match (BuiltInGroup::from_name(name), view.group(name)?) {
        (Some(group), _) => Some(group.level),
        (None, Some(row)) => match row.privileges.first() {
            None => return Ok(()),
            Some(first) => Privilege::from_name(first).and_then(Privilege::level),
        },
        (None, None) if privilege.is_some() || name == ANY => {
            // `*` and groups without a level need at least a whole database, the narrowest scope that proxies support
            // for them.
            let has_level = privilege.and_then(Privilege::level).is_some();
            if has_level {
                return Ok(());
            }
            Some(PrivilegeLevel::Database)
        }
        (None, None) => return Err(Rejection::invalid(format!("not found the privilege name[{name}]")).into()),
    };
    let level = level.ok_or_else(|| Rejection::invalid("not found the privilege level"))?;
    Ok(check_level(level, name, database, object)?)
}

fn check_level(level: PrivilegeLevel, name: &str, database: &str, object: &str) -> Result<(), Rejection> {
    let any_object = object == ANY || object.is_empty();
    match level {
        PrivilegeLevel::Cluster if database != ANY || object != ANY => Err(Rejection::invalid(format!(
            "dbName and collectionName should be * for the cluster level privilege: {name}"
        ))),
        PrivilegeLevel::Database if !any_object => {
            Err(Rejection::invalid(format!("collectionName should be * for the database level privilege: {name}")))
        }
        PrivilegeLevel::Collection if database == ANY && !any_object => {
            Err(Rejection::invalid(format!("please specify database name for the collection level privilege: {name}")))
        }
        _ => Ok(()),
    }
}
