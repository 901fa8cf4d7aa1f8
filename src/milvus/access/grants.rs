//! The RPCs that grant, revoke and list privileges. A v1 grant specifies an object type and an object; a v2 grant
//! specifies a database and a collection, and the privilege determines its level.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_database;
use roost_cluster::rpc::fields;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::{ListPolicyRequest, ListPolicyResponse};
use roost_state_machine::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeRequest, OperatePrivilegeType, OperatePrivilegeV2Request,
    PrivilegeEntity, RoleEntity, SelectGrantRequest, SelectGrantResponse, UserEntity,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::{ANY, AccessView, Grant, GrantKey, ObjectType, PrivilegeLevel};
use roost_state_machine::state::cluster::migration;

use super::built_in::BuiltInGroup;
use super::grant_operation::{GrantOperation, require_role};
use super::groups::{all_groups, is_defined_in};
use super::name_validator::NameValidator;
use super::privilege::Privilege;
use super::{RbacManager, SupportedPrivileges, with_legacy_code};

/// The value of the request's `version` field for v2 grants.
const V2: &str = "v2";

impl RbacManager {
    /// Must run on the leader. Handles a client's call: the caller is the grantor.
    pub async fn operate_privilege(&self, request: &CallContext<OperatePrivilegeRequest>) -> Result<(), CallError> {
        let entity = validate_entity(self.name_validator(), request.message.entity.as_ref())?;
        let object = entity.object.as_ref().map(|object| object.name.as_str()).unwrap_or_default();
        let database = request.database(&entity.db_name);
        let is_collection = object == ObjectType::Collection.name();
        let requested_object = &entity.object_name;
        let mut entity = GrantEntity { db_name: database.to_owned(), ..entity.clone() };
        entity.object_name = self.resolve_object(&request.call, &entity, request.message.r#type, is_collection).await?;
        let grantor = self.grantor(&request.call).to_owned();
        let operation = GrantOperation {
            entity: &entity,
            requested_object,
            operation: request.message.r#type,
            grantor,
            is_v2: false,
        };
        self.execute_operation(&request.call, operation).await
    }

    /// Must run on the leader. A proxy supplies the grantor, and also sends v2 grants through this RPC.
    pub async fn operate_privilege_from_proxy(
        &self,
        request: &CallContext<OperatePrivilegeRequest>,
    ) -> Result<(), CallError> {
        let entity = validate_entity(self.name_validator(), request.message.entity.as_ref())?;
        let user = entity.grantor.as_ref().and_then(|grantor| grantor.user.as_ref());
        let grantor = user.map(|user| user.name.clone()).unwrap_or_default();
        let entity = GrantEntity { db_name: request.database(&entity.db_name).to_owned(), ..entity.clone() };
        let is_v2 = request.message.version == V2;
        let requested_object = &entity.object_name;
        let operation =
            GrantOperation { entity: &entity, requested_object, operation: request.message.r#type, grantor, is_v2 };
        self.execute_operation(&request.call, operation).await
    }

    /// Must run on the leader. Grants or revokes a privilege or a group by its name.
    pub async fn operate_privilege_v2(
        &self,
        request: &CallContext<OperatePrivilegeV2Request>,
    ) -> Result<(), CallError> {
        let OperatePrivilegeV2Request { role, grantor, r#type, db_name, collection_name, .. } = &request.message;
        let role = role.as_ref().ok_or_else(|| Rejection::invalid("the role in the request is nil"))?;
        let names = self.name_validator();
        names.check_role(&role.name)?;
        let missing = || Rejection::invalid("the grantor entity in the grant entity is nil");
        let grantor_entity = grantor.as_ref().ok_or_else(missing)?;
        let missing = || Rejection::invalid("the privilege entity in the grantor entity is nil");
        names.check_privilege(&grantor_entity.privilege.as_ref().ok_or_else(missing)?.name)?;
        if OperatePrivilegeType::try_from(*r#type).is_err() {
            return Err(Rejection::invalid("the type in the request not grant or revoke").into());
        }
        let database = request.database(db_name);
        names.check_database(&role.name, database)?;
        names.check_collection(&role.name, collection_name)?;
        let mut entity = GrantEntity {
            role: Some(role.clone()),
            object: Some(ObjectEntity { name: ObjectType::Global.name().to_owned() }),
            object_name: collection_name.clone(),
            db_name: database.to_owned(),
            grantor: Some(grantor_entity.clone()),
        };
        entity.object_name = self.resolve_object(&request.call, &entity, *r#type, true).await?;
        let grantor = self.grantor(&request.call).to_owned();
        let operation = GrantOperation {
            entity: &entity,
            requested_object: collection_name,
            operation: *r#type,
            grantor,
            is_v2: true,
        };
        self.execute_operation(&request.call, operation).await
    }

    /// Resolves an alias to the collection name, under which grants are stored. Any other collection name is returned
    /// unchanged, but its database must exist.
    async fn resolve_alias(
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
        let collection = match view.alias(require_database(&view, database)?.id, name)? {
            Some(id) => view.collection_by_id(id)?.map(|row| row.name),
            None => None,
        };
        Ok(collection.unwrap_or_else(|| name.to_owned()))
    }

    /// Resolves the object of a grant or revocation. Grants imported from Milvus may refer to a collection in database
    /// `*` or in a dropped database, so revoking them does not require the database to exist.
    async fn resolve_object(
        &self,
        call: &Call,
        entity: &GrantEntity,
        operation: i32,
        is_collection: bool,
    ) -> Result<String, CallError> {
        let GrantEntity { role, db_name, object_name, .. } = entity;
        let resolved = self.resolve_alias(call, db_name, object_name, is_collection).await;
        let is_db_missing = matches!(resolved, Err(CallError::Rejected(Rejection::DatabaseNotFound { .. })));
        if is_db_missing && operation == i32::from(OperatePrivilegeType::Revoke) {
            let view = self.metastore.local_view()?;
            let grants = view.access().role_grants(&role_name(role.as_ref()))?;
            if migration::is_imported(view.as_ref())? && grants.iter().any(|(key, _)| key.database == *db_name) {
                return Ok(object_name.clone());
            }
        }
        resolved
    }

    /// Validates and proposes a grant or revocation. The errors match those of Milvus' RootCoord.
    async fn execute_operation(&self, call: &Call, operation: GrantOperation<'_>) -> Result<(), CallError> {
        let code = ErrorCode::OperatePrivilegeFailure;
        let command = self.metastore.view(call).await.and_then(|view| operation.into_command(&view));
        match command {
            Err(CallError::Rejected(reason)) => {
                self.reject(call, reason).await.map_err(|error| with_legacy_code(error, code))
            }
            Err(other) => Err(with_legacy_code(other, code)),
            Ok(command) => self.propose(call, command).await.map_err(|error| with_legacy_code(error, code)),
        }
    }

    /// Returns the grants of a role, optionally only those on one object.
    pub async fn select_grant(
        &self,
        request: &CallContext<SelectGrantRequest>,
    ) -> Result<SelectGrantResponse, CallError> {
        let missing = || Rejection::invalid("the grant entity in the request is nil");
        let entity = request.message.entity.as_ref().ok_or_else(missing)?;
        let names = self.name_validator();
        if let Some(object) = &entity.object {
            names.check_object_type(&object.name)?;
            names.check_object(&role_name(entity.role.as_ref()), &entity.object_name)?;
        }
        let missing = || Rejection::invalid("the role entity in the grant entity is nil");
        let role = entity.role.as_ref().ok_or_else(missing)?.name.clone();
        names.check_role(&role)?;
        let database = request.database(&entity.db_name).to_owned();
        let kind = entity.object.as_ref().map(|object| object.name.clone());
        let is_collection = kind.as_deref() == Some(ObjectType::Collection.name());
        let object = self.resolve_alias(&request.call, &database, &entity.object_name, is_collection).await?;
        let read = move |view: AccessView<'_>| {
            require_role(view, &role)?;
            let object_filter = kind.map(|kind| parse_object_type(&kind)).transpose()?;
            let object_filter = object_filter.map(|object_type| (object_type, object));
            let mut grants = view.role_grants(&role)?;
            // Grants on database `*` are listed for every database.
            grants.retain(|(key, _)| database == ANY || key.database == ANY || key.database == database);
            if let Some((object_type, object)) = object_filter {
                // `origins` lists the objects that an imported grant referred to in Milvus, before it was rewritten.
                let request = store::GrantOrigin { object_type: object_type as i32, object };
                grants.retain(|(key, row)| key.origin() == request || row.origins.contains(&request));
            }
            Ok(with_implied(grants).into_iter().map(|(key, row)| to_entity(key, row)).collect())
        };
        let entities = self.read(&request.call, read).await;
        let entities = entities.map_err(|error| with_legacy_code(error, ErrorCode::SelectGrantFailure))?;
        Ok(SelectGrantResponse { status: Some(common::Status::default()), entities })
    }

    /// Returns all user roles and grants to a proxy, as an encoded [`ListPolicyResponse`] with its gRPC frame.
    pub async fn encoded_policy(&self, call: &Call) -> Result<Bytes, CallError> {
        let security = self.security.clone();
        let policy = self.policy.clone();
        let read = move |view: AccessView<'_>| {
            let groups = all_groups(view, &security.privilege_groups)?;
            Ok(policy.for_proxies()?.reply(groups))
        };
        self.read(call, read).await
    }

    pub async fn list_policy(&self, request: &CallContext<ListPolicyRequest>) -> Result<ListPolicyResponse, CallError> {
        let frame = self.encoded_policy(&request.call).await?;
        let reply = ListPolicyResponse::decode(fields::unframe(&frame).unwrap_or_default());
        Ok(reply.map_err(|error| Rejection::Internal { detail: format!("the policy does not decode: {error}") })?)
    }
}

/// Adds the implied privileges, which Milvus lists as separate grants.
fn with_implied(grants: Vec<(GrantKey, store::Grant)>) -> BTreeMap<GrantKey, store::Grant> {
    let mut all = BTreeMap::new();
    for (key, row) in grants {
        for implied in Privilege::from_stored_name(&key.privilege)
            .into_iter()
            .flat_map(|privilege| privilege.with_implied().iter())
        {
            let privilege = implied.stored_name().to_owned();
            all.entry(GrantKey { privilege, ..key.clone() }).or_insert_with(|| row.clone());
        }
        all.insert(key, row);
    }
    all
}

pub(super) fn role_name(role: Option<&RoleEntity>) -> String {
    role.map(|role| role.name.clone()).unwrap_or_default()
}

pub(super) fn privilege_name(entity: &GrantEntity) -> String {
    let privilege = entity.grantor.as_ref().and_then(|grantor| grantor.privilege.as_ref());
    privilege.map(|privilege| privilege.name.clone()).unwrap_or_default()
}

/// Checks that a v1 grant has all required fields and valid names.
fn validate_entity<'e>(
    names: NameValidator<'_>,
    entity: Option<&'e GrantEntity>,
) -> Result<&'e GrantEntity, Rejection> {
    let nil = |what: &str| Rejection::invalid(format!("the {what} is nil"));
    let entity = entity.ok_or_else(|| nil("entity in the request"))?;
    let grantor = entity.grantor.as_ref().ok_or_else(|| nil("grantor entity in the grant entity"))?;
    let privilege = grantor.privilege.as_ref().ok_or_else(|| nil("privilege entity in the grantor entity"))?;
    names.check_privilege(&privilege.name)?;
    let object = entity.object.as_ref().ok_or_else(|| nil("resource entity in the grant entity"))?;
    names.check_object_type(&object.name)?;
    names.check_object(&role_name(entity.role.as_ref()), &entity.object_name)?;
    let role = entity.role.as_ref().ok_or_else(|| nil("object entity in the grant entity"))?;
    names.check_role(&role.name)?;
    Ok(entity)
}

fn parse_object_type(name: &str) -> Result<ObjectType, Rejection> {
    ObjectType::from_name(name).ok_or_else(|| {
        let all = ObjectType::ALL.map(ObjectType::name).join(" ");
        Rejection::invalid(format!("not found the object type[name: {name}], supported the object types: [{all}]"))
    })
}

/// Whether the privilege is database- or cluster-level. Its grants have no object and are stored with `*`.
pub(super) fn is_above_collection(privilege: Option<Privilege>) -> bool {
    let level = privilege.and_then(Privilege::level);
    level.is_some_and(|level| level != PrivilegeLevel::Collection)
}

/// Converts an API name to the name stored in grants.
pub(super) fn stored_name(name: &str) -> String {
    if let Some(group) = BuiltInGroup::from_name(name) {
        return group.stored_name();
    }
    Privilege::from_name(name).map_or_else(|| name.to_owned(), |privilege| privilege.stored_name().to_owned())
}

/// Converts a name stored in grants to the API name.
pub fn api_name(stored: &str) -> &str {
    if let Some(group) = BuiltInGroup::from_stored_name(stored) {
        return group.name;
    }
    Privilege::from_stored_name(stored).map_or(stored, |privilege| privilege.name())
}

pub(super) fn to_entity(key: GrantKey, row: store::Grant) -> GrantEntity {
    let privilege = PrivilegeEntity { name: api_name(&key.privilege).to_owned() };
    GrantEntity {
        role: Some(RoleEntity { name: key.role, description: String::new() }),
        object: Some(ObjectEntity { name: key.object_type.name().to_owned() }),
        object_name: key.object,
        grantor: Some(GrantorEntity { user: Some(UserEntity { name: row.grantor }), privilege: Some(privilege) }),
        db_name: key.database,
    }
}

pub(super) fn unconditional_grants(
    view: AccessView<'_>,
    role: &str,
) -> std::io::Result<impl Iterator<Item = (GrantKey, store::Grant)>> {
    Ok(view.role_grants(role)?.into_iter().filter(|(_, row)| row.condition.is_empty()))
}

/// Converts a backed-up grant. `is_group` is set if its privilege name is a custom group in the backup.
pub(super) fn from_backup(names: NameValidator<'_>, entity: &GrantEntity, is_group: bool) -> Result<Grant, Rejection> {
    let entity = validate_entity(names, Some(entity))?;
    let name = privilege_name(entity);
    let object = entity.object.as_ref().map(|object| object.name.as_str()).unwrap_or_default();
    let user = entity.grantor.as_ref().and_then(|grantor| grantor.user.as_ref());
    let database = if entity.db_name.is_empty() { DEFAULT_DATABASE } else { &entity.db_name };
    let is_custom = name != ANY && (is_group || !is_defined_in(&name, SupportedPrivileges::ALL));
    let object_type = parse_object_type(object)?;
    let is_above_collection =
        !is_custom && object_type != ObjectType::User && is_above_collection(Privilege::from_name(&name));
    Ok(Grant {
        grantor: user.map(|user| user.name.clone()).unwrap_or_default(),
        of_group: is_custom,
        key: GrantKey {
            role: role_name(entity.role.as_ref()),
            object_type,
            database: database.to_owned(),
            object: if is_above_collection { ANY.to_owned() } else { entity.object_name.clone() },
            privilege: if is_custom { name } else { stored_name(&name) },
        },
    })
}
