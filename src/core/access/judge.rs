//! The checks of Milvus' RootCoord for grants and revocations, in its order. They use the current roles, users and
//! groups; the log checks again what a grant needs.

use super::built_in::BuiltInGroup;
use super::grants::{is_wide, named, privilege_of, stored_name};
use super::offered::OfferedPrivileges;
use super::privilege::Privilege;
use crate::cluster::call_error::CallError;
use crate::error::Rejection;
use crate::pb::milvus::{GrantEntity, OperatePrivilegeType};
use crate::state::access::{ANY, AccessCommand, AccessView, Grant, GrantKey, ObjectType, PrivilegeLevel, Revoke};
use crate::state::{View, migration};

/// The context of the checks that both forms of grants have in common.
const COMMON_CHECK: &str = "failed to operate privilege common check";

/// A grant or a revocation, as a proxy sends it to RootCoord.
pub struct Operation<'a> {
    pub entity: &'a GrantEntity,
    /// The object as the caller has named it, perhaps by an alias.
    pub named_object: &'a str,
    /// An `OperatePrivilegeType`.
    pub operation: i32,
    pub grantor: String,
    pub is_v2: bool,
}

impl Operation<'_> {
    /// Checks the operation with the current roles, users and groups.
    pub fn judge(self, view: &View<'_>) -> Result<AccessCommand, CallError> {
        let Operation { entity, named_object, operation, grantor, is_v2 } = self;
        let is_imported = migration::is_imported(view.as_ref())?;
        let view = view.access();
        let (grants, object_type) = check_common(view, entity, operation, &grantor)
            .map_err(|error| error.map(|refusal| refusal.within(COMMON_CHECK)))?;
        let name = privilege_of(entity);
        let (database, object) = (entity.db_name.clone(), entity.object_name.clone());
        let role = named(entity.role.as_ref());
        let offered = if grants { OfferedPrivileges::of(view)? } else { OfferedPrivileges::ALL };
        let privilege = offered.find(view, &name)?;
        if is_imported && !grants {
            let object_type =
                if is_v2 { privilege.map_or(ObjectType::Global, Privilege::object_type) } else { object_type };
            let (role, database, object) = (role.clone(), database.clone(), object.clone());
            let literal = GrantKey { role, object_type, database, object, privilege: stored_name(&name) };
            if let Some(key) = imported_grant(view, literal, named_object, is_v2)? {
                return Ok(AccessCommand::Revoke(Revoke { key }));
            }
        }
        let (key, of_group) = if is_v2 {
            let of_group = privilege.is_none() && BuiltInGroup::named(&name).is_none() && name != ANY;
            check_v2(view, &name, privilege, &database, &object)?;
            let object = if object.is_empty() || is_wide(privilege) { ANY.to_owned() } else { object };
            let object_type = privilege.map_or(ObjectType::Global, Privilege::object_type);
            let privilege = if of_group { name } else { stored_name(&name) };
            (GrantKey { role, object_type, database, object, privilege }, of_group)
        } else {
            let privilege = stored_v1(view, &name, privilege, object_type)?;
            // Global privileges have no object. Built-in groups by name and level keep theirs, even in this form.
            let is_wide = object_type == ObjectType::Global && BuiltInGroup::stored(&privilege).is_none();
            let object = if is_wide { ANY.to_owned() } else { object };
            (GrantKey { role, object_type, database, object, privilege }, false)
        };
        Ok(match grants {
            true => AccessCommand::Grant(Grant { key, grantor, of_group }),
            false => AccessCommand::Revoke(Revoke { key }),
        })
    }
}

/// Finds a grant under the key that Milvus would revoke. Milvus has stored grants that Roost's checks refuse or reword,
/// and older versions have stored them on aliases.
fn imported_grant(
    view: AccessView<'_>,
    literal: GrantKey,
    named_object: &str,
    is_v2: bool,
) -> Result<Option<GrantKey>, CallError> {
    // Both sides ignore the object of this form.
    if !is_v2 && literal.object_type == ObjectType::Global {
        return Ok(None);
    }
    for object in [literal.object.as_str(), named_object] {
        let key = GrantKey { object: object.to_owned(), ..literal.clone() };
        if view.has_grant(&key)? {
            return Ok(Some(key));
        }
    }
    // An import before apply version 11 has kept no old names.
    let wide = GrantKey { object_type: ObjectType::Global, object: ANY.to_owned(), ..literal.clone() };
    if !is_v2 && literal.privilege == ANY && view.has_grant(&wide)? {
        return Err(Rejection::invalid(format!(
            "there is no grant of {literal}, but the import from Milvus turns such a grant into {wide}, which exists: \
             revoke that one to take the right away"
        ))
        .into());
    }
    Ok(None)
}

/// Checks what both forms have in common. Returns whether the operation grants, and the type of object.
fn check_common(
    view: AccessView<'_>,
    entity: &GrantEntity,
    operation: i32,
    grantor: &str,
) -> Result<(bool, ObjectType), CallError> {
    let grants = match OperatePrivilegeType::try_from(operation) {
        Ok(operation) => operation == OperatePrivilegeType::Grant,
        Err(_) => {
            let valid = "valid value: [Grant, Revoke]";
            let detail = format!("invalid operate privilege type, current type: {operation}, {valid}");
            return Err(Rejection::invalid(detail).into());
        }
    };
    let object = entity.object.as_ref().and_then(|object| ObjectType::named(&object.name));
    let invalid = || Rejection::invalid("the object entity in the request is nil or invalid");
    let object = object.ok_or_else(invalid)?;
    require_role(view, &named(entity.role.as_ref()))?;
    if grantor.is_empty() {
        return Err(Rejection::invalid("the user entity in the grantor entity is nil or empty").into());
    }
    match view.user(grantor)? {
        Some(_) => Ok((grants, object)),
        None => Err(Rejection::invalid(format!("the grantor user {grantor:?} does not exist")).into()),
    }
}

pub(super) fn require_role(view: AccessView<'_>, role: &str) -> Result<(), CallError> {
    match view.role(role)? {
        Some(_) => Ok(()),
        None => Err(Rejection::invalid(format!("the role {role:?} does not exist")).into()),
    }
}

/// The stored name of a v1 grant's privilege. Built-in and custom groups by name and level are rejected.
fn stored_v1(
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
    if BuiltInGroup::named(name).is_some() {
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

/// Checks the name of a v2 grant's privilege, and the level of a group. As in Milvus, the first member of a group has
/// the group's level. Groups without members have none.
fn check_v2(
    view: AccessView<'_>,
    name: &str,
    privilege: Option<Privilege>,
    database: &str,
    object: &str,
) -> Result<(), CallError> {
    let level = match (BuiltInGroup::named(name), view.group(name)?) {
        (Some(group), _) => Some(group.level),
        (None, Some(row)) => match row.privileges.first() {
            None => return Ok(()),
            Some(first) => Privilege::named(first).and_then(Privilege::level),
        },
        (None, None) if privilege.is_some() || name == ANY => {
            // `*` and groups without a level need at least a whole database, the narrowest scope that proxies support
            // for them.
            let is_single = privilege.and_then(Privilege::level).is_some();
            if is_single {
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
