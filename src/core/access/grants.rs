//! Grants, in both forms: by object type and object (v1), and by a privilege's name and level (v2).

use std::collections::{BTreeMap, BTreeSet};

use super::built_in::{BuiltInGroup, legacy_group};
use super::groups::{every_group, is_defined_in, members_by_group};
use super::judge::{Operation, require_role};
use super::known_names::KnownNames;
use super::policy::{Entry, Groups, entries};
use super::privilege::Privilege;
use super::users::all_users;
use super::{Accounts, OfferedPrivileges, of_coordinator};
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::cluster::lookup::existing;
use crate::error::Rejection;
use crate::pb::common::ErrorCode;
use crate::pb::internal::{ListPolicyRequest, ListPolicyResponse};
use crate::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeRequest, OperatePrivilegeType, OperatePrivilegeV2Request,
    PrivilegeEntity, RoleEntity, SelectGrantRequest, SelectGrantResponse, UserEntity,
};
use crate::pb::{common, store};
use crate::rpc::handler::CallContext;
use crate::state::access::{ANY, AccessView, Grant, GrantKey, ObjectType, PrivilegeLevel};
use crate::state::{DEFAULT_DATABASE, migration};

/// The version that marks grants by name and level.
const V2: &str = "v2";

impl Accounts {
    /// Must run on the leader. Handles a client's call: the caller is the grantor.
    pub async fn operate_privilege(&self, asked: &CallContext<OperatePrivilegeRequest>) -> Result<(), CallError> {
        let entity = checked_entity(self.known_names(), asked.message.entity.as_ref())?;
        let object = entity.object.as_ref().map(|object| object.name.as_str()).unwrap_or_default();
        let database = asked.database(&entity.db_name);
        let is_named = object == ObjectType::Collection.name();
        let named_object = &entity.object_name;
        let mut entity = GrantEntity { db_name: database.to_owned(), ..entity.clone() };
        entity.object_name = self.object_of(&asked.call, &entity, asked.message.r#type, is_named).await?;
        let grantor = self.grantor(&asked.call).to_owned();
        let operation =
            Operation { entity: &entity, named_object, operation: asked.message.r#type, grantor, is_v2: false };
        self.coordinate(&asked.call, operation).await
    }

    /// Must run on the leader. Handles a proxy's call, which names the grantor and contains v2 grants in this form.
    pub async fn operate_prepared(&self, asked: &CallContext<OperatePrivilegeRequest>) -> Result<(), CallError> {
        let entity = checked_entity(self.known_names(), asked.message.entity.as_ref())?;
        let user = entity.grantor.as_ref().and_then(|grantor| grantor.user.as_ref());
        let grantor = user.map(|user| user.name.clone()).unwrap_or_default();
        let entity = GrantEntity { db_name: asked.database(&entity.db_name).to_owned(), ..entity.clone() };
        let is_v2 = asked.message.version == V2;
        let named_object = &entity.object_name;
        let operation = Operation { entity: &entity, named_object, operation: asked.message.r#type, grantor, is_v2 };
        self.coordinate(&asked.call, operation).await
    }

    /// Must run on the leader. Grants or revokes a privilege or a group by its name.
    pub async fn operate_privilege_v2(&self, asked: &CallContext<OperatePrivilegeV2Request>) -> Result<(), CallError> {
        let OperatePrivilegeV2Request { role, grantor, r#type, db_name, collection_name, .. } = &asked.message;
        let role = role.as_ref().ok_or_else(|| Rejection::invalid("the role in the request is nil"))?;
        let names = self.known_names();
        names.role(&role.name)?;
        let missing = || Rejection::invalid("the grantor entity in the grant entity is nil");
        let by = grantor.as_ref().ok_or_else(missing)?;
        let missing = || Rejection::invalid("the privilege entity in the grantor entity is nil");
        names.privilege(&by.privilege.as_ref().ok_or_else(missing)?.name)?;
        if OperatePrivilegeType::try_from(*r#type).is_err() {
            return Err(Rejection::invalid("the type in the request not grant or revoke").into());
        }
        let database = asked.database(db_name);
        names.database(&role.name, database)?;
        names.collection(&role.name, collection_name)?;
        let mut entity = GrantEntity {
            role: Some(role.clone()),
            object: Some(ObjectEntity { name: ObjectType::Global.name().to_owned() }),
            object_name: collection_name.clone(),
            db_name: database.to_owned(),
            grantor: Some(by.clone()),
        };
        entity.object_name = self.object_of(&asked.call, &entity, *r#type, true).await?;
        let grantor = self.grantor(&asked.call).to_owned();
        let operation =
            Operation { entity: &entity, named_object: collection_name, operation: *r#type, grantor, is_v2: true };
        self.coordinate(&asked.call, operation).await
    }

    /// Replaces an alias by the collection's own name, under which grants are stored. Other names stay as they are, but
    /// the database must exist.
    async fn own_name(
        &self,
        call: &Call,
        database: &str,
        name: &str,
        is_collection: bool,
    ) -> Result<String, CallError> {
        if !is_collection || name == ANY || name.is_empty() {
            return Ok(name.to_owned());
        }
        let view = self.metastore.view(call).await?;
        let own = match view.alias(existing(&view, database)?.id, name)? {
            Some(id) => view.collection_by_id(id)?.map(|row| row.name),
            None => None,
        };
        Ok(own.unwrap_or_else(|| name.to_owned()))
    }

    /// Returns the object of a grant or revocation. Milvus has stored grants on a collection of any database, and has
    /// kept those of dropped ones, so the revocation of such a grant needs no database.
    async fn object_of(
        &self,
        call: &Call,
        entity: &GrantEntity,
        operation: i32,
        is_collection: bool,
    ) -> Result<String, CallError> {
        let GrantEntity { role, db_name, object_name, .. } = entity;
        let own_name = self.own_name(call, db_name, object_name, is_collection).await;
        let lacks_database = matches!(own_name, Err(CallError::Rejected(Rejection::DatabaseNotFound { .. })));
        if lacks_database && operation == i32::from(OperatePrivilegeType::Revoke) {
            let view = self.metastore.local_view()?;
            let grants = view.access().grants_of(&named(role.as_ref()))?;
            if migration::is_imported(view.as_ref())? && grants.iter().any(|(key, _)| key.database == *db_name) {
                return Ok(object_name.clone());
            }
        }
        own_name
    }

    /// Grants or revokes a privilege like Milvus' RootCoord, with its errors.
    async fn coordinate(&self, call: &Call, operation: Operation<'_>) -> Result<(), CallError> {
        let code = ErrorCode::OperatePrivilegeFailure;
        let judged = self.metastore.view(call).await.and_then(|view| operation.judge(&view));
        match judged {
            Err(CallError::Rejected(why)) => self.refuse(call, why).await.map_err(|error| of_coordinator(error, code)),
            Err(other) => Err(of_coordinator(other, code)),
            Ok(command) => self.propose(call, command).await.map_err(|error| of_coordinator(error, code)),
        }
    }

    /// Returns the grants of a role, optionally only those on one object.
    pub async fn select_grant(
        &self,
        asked: &CallContext<SelectGrantRequest>,
    ) -> Result<SelectGrantResponse, CallError> {
        let missing = || Rejection::invalid("the grant entity in the request is nil");
        let entity = asked.message.entity.as_ref().ok_or_else(missing)?;
        let names = self.known_names();
        if let Some(object) = &entity.object {
            names.object_type(&object.name)?;
            names.object(&named(entity.role.as_ref()), &entity.object_name)?;
        }
        let missing = || Rejection::invalid("the role entity in the grant entity is nil");
        let role = entity.role.as_ref().ok_or_else(missing)?.name.clone();
        names.role(&role)?;
        let database = asked.database(&entity.db_name).to_owned();
        let kind = entity.object.as_ref().map(|object| object.name.clone());
        let is_named = kind.as_deref() == Some(ObjectType::Collection.name());
        let object = self.own_name(&asked.call, &database, &entity.object_name, is_named).await?;
        let read = move |view: AccessView<'_>| {
            require_role(view, &role)?;
            let of_object = kind.map(|kind| object_type(&kind)).transpose()?;
            let of_object = of_object.map(|object_type| (object_type, object));
            let mut grants = view.grants_of(&role)?;
            // Grants on any database are listed for every database.
            grants.retain(|(key, _)| database == ANY || key.database == ANY || key.database == database);
            if let Some((object_type, object)) = of_object {
                let asked = store::GrantOrigin { object_type: object_type as i32, object };
                grants.retain(|(key, row)| key.origin() == asked || row.origins.contains(&asked));
            }
            Ok(with_implied(grants).into_iter().map(|(key, row)| entity_of(key, row)).collect())
        };
        let entities = self.read(&asked.call, read).await;
        let entities = entities.map_err(|error| of_coordinator(error, ErrorCode::SelectGrantFailure))?;
        Ok(SelectGrantResponse { status: Some(common::Status::default()), entities })
    }

    /// Returns every user's roles and every grant to proxies, as lines of their policy engine. The engine does not
    /// support conditions, so grants with a condition are left out and proxies deny them.
    pub async fn list_policy(&self, asked: &CallContext<ListPolicyRequest>) -> Result<ListPolicyResponse, CallError> {
        let security = self.security.clone();
        let read = move |view: AccessView<'_>| {
            let status = Some(common::Status::default());
            let privilege_groups = every_group(view, &security.privilege_groups)?;
            let mut reply = ListPolicyResponse { status, privilege_groups, ..ListPolicyResponse::default() };
            let groups = members_by_group(view, &security.privilege_groups, OfferedPrivileges::of(view)?)?;
            for (role, _) in super::roles::all_roles(view)? {
                let mut lines = BTreeSet::new();
                without_condition(view, &role)?.for_each(|(key, _)| lines.extend(policy_infos(&key, &groups)));
                reply.policy_infos.extend(lines);
            }
            for (user, _) in all_users(view)? {
                reply.user_roles.extend(view.roles_of(&user)?.into_iter().map(|role| format!("{user}/{role}")));
            }
            Ok(reply)
        };
        self.read(&asked.call, read).await
    }
}

/// Adds the privileges that come with the granted ones. Milvus lists them as grants of their own.
fn with_implied(grants: Vec<(GrantKey, store::Grant)>) -> BTreeMap<GrantKey, store::Grant> {
    let mut all = BTreeMap::new();
    for (key, row) in grants {
        for implied in Privilege::stored(&key.privilege).into_iter().flat_map(|one| one.with_implied().iter()) {
            let privilege = implied.stored_name().to_owned();
            all.entry(GrantKey { privilege, ..key.clone() }).or_insert_with(|| row.clone());
        }
        all.insert(key, row);
    }
    all
}

pub(super) fn named(role: Option<&RoleEntity>) -> String {
    role.map(|role| role.name.clone()).unwrap_or_default()
}

pub(super) fn privilege_of(entity: &GrantEntity) -> String {
    let privilege = entity.grantor.as_ref().and_then(|grantor| grantor.privilege.as_ref());
    privilege.map(|privilege| privilege.name.clone()).unwrap_or_default()
}

/// Checks that a v1 grant has all its parts.
fn checked_entity<'e>(names: KnownNames<'_>, entity: Option<&'e GrantEntity>) -> Result<&'e GrantEntity, Rejection> {
    let nil = |what: &str| Rejection::invalid(format!("the {what} is nil"));
    let entity = entity.ok_or_else(|| nil("entity in the request"))?;
    let grantor = entity.grantor.as_ref().ok_or_else(|| nil("grantor entity in the grant entity"))?;
    let privilege = grantor.privilege.as_ref().ok_or_else(|| nil("privilege entity in the grantor entity"))?;
    names.privilege(&privilege.name)?;
    let object = entity.object.as_ref().ok_or_else(|| nil("resource entity in the grant entity"))?;
    names.object_type(&object.name)?;
    names.object(&named(entity.role.as_ref()), &entity.object_name)?;
    let role = entity.role.as_ref().ok_or_else(|| nil("object entity in the grant entity"))?;
    names.role(&role.name)?;
    Ok(entity)
}

fn object_type(name: &str) -> Result<ObjectType, Rejection> {
    ObjectType::named(name).ok_or_else(|| {
        let all = ObjectType::ALL.map(ObjectType::name).join(" ");
        Rejection::invalid(format!("not found the object type[name: {name}], supported the object types: [{all}]"))
    })
}

/// Whether the privilege applies to databases or the cluster. Its grants have no object and are stored with `*`.
pub(super) fn is_wide(privilege: Option<Privilege>) -> bool {
    let level = privilege.and_then(Privilege::level);
    level.is_some_and(|level| level != PrivilegeLevel::Collection)
}

/// Converts the API's name to the name that grants store.
pub(super) fn stored_name(name: &str) -> String {
    if let Some(group) = BuiltInGroup::named(name) {
        return group.stored_name();
    }
    Privilege::named(name).map_or_else(|| name.to_owned(), |privilege| privilege.stored_name().to_owned())
}

/// Converts the name that grants store to the API's name.
pub fn shown_name(stored: &str) -> &str {
    if let Some(group) = BuiltInGroup::stored(stored) {
        return group.name;
    }
    Privilege::stored(stored).map_or(stored, |privilege| privilege.name())
}

pub(super) fn entity_of(key: GrantKey, row: store::Grant) -> GrantEntity {
    let privilege = PrivilegeEntity { name: shown_name(&key.privilege).to_owned() };
    GrantEntity {
        role: Some(RoleEntity { name: key.role, description: String::new() }),
        object: Some(ObjectEntity { name: key.object_type.name().to_owned() }),
        object_name: key.object,
        grantor: Some(GrantorEntity { user: Some(UserEntity { name: row.grantor }), privilege: Some(privilege) }),
        db_name: key.database,
    }
}

/// The grants of a role that have no condition.
pub(super) fn without_condition(
    view: AccessView<'_>,
    role: &str,
) -> std::io::Result<impl Iterator<Item = (GrantKey, store::Grant)>> {
    Ok(view.grants_of(role)?.into_iter().filter(|(_, row)| row.condition.is_empty()))
}

/// Converts a grant from a backup. `is_group`: the backup has a custom group with the name of the privilege.
pub(super) fn restored(names: KnownNames<'_>, entity: &GrantEntity, is_group: bool) -> Result<Grant, Rejection> {
    let entity = checked_entity(names, Some(entity))?;
    let name = privilege_of(entity);
    let object = entity.object.as_ref().map(|object| object.name.as_str()).unwrap_or_default();
    let user = entity.grantor.as_ref().and_then(|grantor| grantor.user.as_ref());
    let database = if entity.db_name.is_empty() { DEFAULT_DATABASE } else { &entity.db_name };
    let of_group = name != ANY && (is_group || !is_defined_in(&name, OfferedPrivileges::ALL));
    let object_type = object_type(object)?;
    let is_wide = !of_group && object_type != ObjectType::User && is_wide(Privilege::named(&name));
    Ok(Grant {
        grantor: user.map(|user| user.name.clone()).unwrap_or_default(),
        of_group,
        key: GrantKey {
            role: named(entity.role.as_ref()),
            object_type,
            database: database.to_owned(),
            object: if is_wide { ANY.to_owned() } else { entity.object_name.clone() },
            privilege: if of_group { name } else { stored_name(&name) },
        },
    })
}

/// Converts a grant to lines of Milvus' policy engine, which has only v1 groups and no objects of global privileges.
fn policy_infos(key: &GrantKey, groups: &Groups) -> Vec<String> {
    let line = |object_type: ObjectType, object: &str, privilege: &str| {
        let resource = format!("{}-{}.{object}", object_type.name(), key.database);
        serde_json::json!({ "PType": "p", "V0": key.role, "V1": resource, "V2": privilege }).to_string()
    };
    let is_all = matches!(key.privilege.as_str(), "PrivilegeAll" | "PrivilegeGroupAdmin");
    if is_all || key.privilege == ANY || legacy_group(&key.privilege).is_some() {
        let object = if is_all { ANY } else { &key.object };
        return vec![line(key.object_type, object, &key.privilege)];
    }
    let of_entry = |entry: &Entry<'_>| {
        let object = if entry.object_type == ObjectType::Global { ANY } else { &key.object };
        entry.privileges.iter().map(|one| line(entry.object_type, object, one.stored_name())).collect()
    };
    entries(key, groups).iter().flat_map(|entry| -> Vec<String> { of_entry(entry) }).collect()
}
