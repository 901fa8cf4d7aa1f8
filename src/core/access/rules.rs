//! Derives the access rule of each RPC from the privilege annotations in the protobuf descriptors: the privilege, the
//! object type, and the request fields that hold the object and database names.

use std::collections::HashMap;

use prost::Message;

use super::privilege::Privilege;
use crate::pb;
use crate::pb::common::PrivilegeExt;
use crate::pb::milvus::AlterCollectionSchemaRequest;
use crate::pb::milvus::alter_collection_schema_request::action::Op;
use crate::state::access::{ObjectType, PrivilegeLevel};

/// The package whose request annotations apply to client calls.
const MILVUS_PACKAGE: &str = "milvus.proto.milvus";
const MILVUS_SERVICE: &str = "MilvusService";
/// These services require no privilege. They have rules so that the audit log can read their object names.
const INTERNAL_SERVICES: [[&str; 2]; 2] = [["milvus.proto.rootcoord", "RootCoord"], ["roost.catalog.v1", "Catalog"]];
/// The message type of fields that name a user.
const USER_ENTITY: &str = ".milvus.proto.milvus.UserEntity";
/// Methods whose response depends only on this node and the clock. They are allowed without a quorum.
const STATELESS_METHODS: [&str; 5] = ["Connect", "GetVersion", "CheckHealth", "GetComponentStates", "AllocTimestamp"];
/// Cluster-level calls whose request names the database that they create, drop or grant on. Their privilege is checked
/// in the connection's database, as for every call of that level.
const CONNECTION_DB_METHODS: [&str; 3] = ["CreateDatabase", "DropDatabase", "OperatePrivilegeV2"];
/// This method destroys data, so its privilege is checked in the database to be dropped, unless the connection uses the
/// default database. The right to drop one database must not extend to others.
const DROP_DATABASE: &str = "DropDatabase";
/// Fields that name the object of a call in the audit log; the first one that a request has is used.
const SUBJECT_FIELDS: [&str; 7] =
    ["alias", "collection_name", "username", "role_name", "group_name", "db_name", "oldName"];

/// The access requirements of one method. Request fields are identified by their protobuf numbers.
#[derive(Clone, Debug)]
pub struct AccessRule {
    /// `None` if every user may call it.
    pub required: Option<PrivilegeRequirement>,
    pub database_field: Option<u32>,
    /// Whether the privilege is checked in the connection's database instead of the named one.
    pub use_connection_db: bool,
    /// Restricts `use_connection_db` to connections that use the default database.
    pub default_db_only: bool,
    /// Used when the request has no collection name.
    pub collection_id_field: Option<u32>,
    /// The fields that name other collections affected by the call, besides the privilege's object.
    pub collection_fields: Vec<u32>,
    /// Whether the response depends on the replicated state. Calls that do not read it work without a quorum.
    pub reads_state: bool,
    /// The field that identifies the call's object in the audit log.
    pub subject_field: Option<u32>,
}

/// A privilege, and the field that names its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrivilegeRequirement {
    pub object_type: ObjectType,
    pub privilege: Privilege,
    pub object: ObjectField,
    /// Set only for SelectGrant, because callers may list the grants of their own roles.
    pub grant_field: Option<u32>,
}

/// The location of the object name in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectField {
    /// The request names no object.
    Any,
    /// The name is the text of this field. If the field is repeated, every object must be allowed.
    Text { number: u32, repeated: bool },
    /// The name is inside the user entity of this field.
    User(u32),
}

/// The rules of all methods of the MilvusService, RootCoord and Catalog services, by gRPC path.
#[derive(Debug)]
pub struct AccessRules {
    by_path: HashMap<String, AccessRule>,
}

impl AccessRules {
    /// Reads the compiled descriptors.
    pub fn load() -> Result<Self, prost::DecodeError> {
        let set = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?;
        let mut messages = HashMap::new();
        for FileDescriptor { package, messages: types, .. } in &set.files {
            messages.extend(types.iter().map(|message| (format!(".{package}.{}", message.name), message)));
        }
        let mut by_path = HashMap::new();
        for (package, service) in set.files.iter().flat_map(|file| file.services.iter().map(|svc| (&file.package, svc)))
        {
            let full_name = [package.as_str(), &service.name];
            let internal = INTERNAL_SERVICES.contains(&full_name);
            if !internal && full_name != [MILVUS_PACKAGE, MILVUS_SERVICE] {
                continue;
            }
            for method in &service.methods {
                let request = messages.get(&method.input).copied();
                let mut rule = AccessRule::new(request, &method.name);
                if internal {
                    rule.required = None;
                }
                by_path.insert(format!("/{package}.{}/{}", service.name, method.name), rule);
            }
        }
        Ok(AccessRules { by_path })
    }

    pub fn get(&self, path: &str) -> Option<&AccessRule> {
        self.by_path.get(path)
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &AccessRule)> {
        self.by_path.iter().map(|(path, rule)| (path.as_str(), rule))
    }
}

impl AccessRule {
    /// `request` is `None` for requests of other packages, which have no annotations.
    fn new(request: Option<&MessageDescriptor>, method: &str) -> AccessRule {
        let reads_state = !STATELESS_METHODS.contains(&method);
        let Some(request) = request else {
            let (requirement, database_field, collection_id_field, subject_field) = (None, None, None, None);
            let (use_connection_db, default_db_only, collection_fields) = (false, false, Vec::new());
            return AccessRule {
                required: requirement,
                database_field,
                use_connection_db,
                default_db_only,
                collection_id_field,
                collection_fields,
                reads_state,
                subject_field,
            };
        };
        let field = |name: &str, kind: i32| {
            let field = request.fields.iter().find(|field| field.name == name && field.kind == kind)?;
            u32::try_from(field.number).ok()
        };
        let text = |name: &str| field(name, FieldDescriptor::STRING);
        let annotation = request.options.as_ref().and_then(|options| options.privilege);
        let requirement =
            annotation.and_then(|annotation| PrivilegeRequirement::from_annotation(&annotation, request, method));
        let collection_fields: &[&str] = match requirement {
            Some(PrivilegeRequirement { object: ObjectField::Any, .. }) => &["collection_name", "oldName", "newName"],
            _ if method == "AlterAlias" => &["alias"],
            _ => &[],
        };
        AccessRule {
            required: requirement,
            collection_fields: collection_fields.iter().filter_map(|name| text(name)).collect(),
            database_field: text("db_name"),
            use_connection_db: CONNECTION_DB_METHODS.contains(&method),
            default_db_only: method == DROP_DATABASE,
            collection_id_field: field("collectionID", FieldDescriptor::INT64),
            reads_state,
            subject_field: SUBJECT_FIELDS.iter().find_map(|name| text(name)),
        }
    }
}

impl PrivilegeRequirement {
    /// Returns another privilege that also allows this request. Newer clients add a field with AlterCollectionSchema,
    /// which must keep working for users who were granted only AddCollectionField.
    pub(super) fn alternative(self, message: &[u8]) -> Option<PrivilegeRequirement> {
        if self.privilege.name() != "AlterCollectionSchema" {
            return None;
        }
        let action = AlterCollectionSchemaRequest::decode(message).ok()?.action?;
        let adds_field = matches!(action.op?, Op::AddRequest(add) if add.func_schema.is_empty());
        Some(PrivilegeRequirement {
            privilege: Privilege::from_name("AddCollectionField").filter(|_| adds_field)?,
            ..self
        })
    }

    fn from_annotation(
        annotation: &PrivilegeExt,
        request: &MessageDescriptor,
        method: &str,
    ) -> Option<PrivilegeRequirement> {
        let privilege = Privilege::from_number(annotation.object_privilege)?;
        let numbers = [annotation.object_name_index, annotation.object_name_indexs];
        let number = numbers.into_iter().find(|number| *number > 0);
        let object = match number.and_then(|number| request.fields.iter().find(|field| field.number == number)) {
            Some(field) => ObjectField::from_descriptor(field),
            // Milvus checks against `*` here, although these privileges are granted on single collections. Roost checks
            // the collection that the request names, directly or by an alias.
            None if privilege.level() == Some(PrivilegeLevel::Collection) => {
                let find_field = |name| request.fields.iter().find(|field| field.name == name);
                find_field("collection_name")
                    .or_else(|| find_field("alias"))
                    .map_or(ObjectField::Any, ObjectField::from_descriptor)
            }
            None => ObjectField::Any,
        };
        let grant_field = (method == "SelectGrant").then(|| request.fields.iter().find(|field| field.name == "entity"));
        Some(PrivilegeRequirement {
            object_type: ObjectType::from_number(annotation.object_type)?,
            privilege,
            object,
            grant_field: grant_field.flatten().and_then(|field| u32::try_from(field.number).ok()),
        })
    }
}

impl ObjectField {
    fn from_descriptor(field: &FieldDescriptor) -> Self {
        let Ok(number) = u32::try_from(field.number) else { return ObjectField::Any };
        match field.kind {
            FieldDescriptor::STRING => ObjectField::Text { number, repeated: field.label == FieldDescriptor::REPEATED },
            _ if field.type_name == USER_ENTITY => ObjectField::User(number),
            _ => ObjectField::Any,
        }
    }
}

/// The parts of descriptor.proto that are needed here, with Milvus' extension, which prost's own types drop.
#[derive(Clone, PartialEq, Message)]
struct FileDescriptorSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<FileDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
struct FileDescriptor {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<MessageDescriptor>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<ServiceDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
struct MessageDescriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<FieldDescriptor>,
    #[prost(message, optional, tag = "7")]
    options: Option<MessageOptions>,
}

#[derive(Clone, PartialEq, Message)]
struct FieldDescriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "3")]
    number: i32,
    #[prost(int32, tag = "4")]
    label: i32,
    #[prost(int32, tag = "5")]
    kind: i32,
    #[prost(string, tag = "6")]
    type_name: String,
}

impl FieldDescriptor {
    const STRING: i32 = prost_types::field_descriptor_proto::Type::String as i32;
    const INT64: i32 = prost_types::field_descriptor_proto::Type::Int64 as i32;
    const REPEATED: i32 = prost_types::field_descriptor_proto::Label::Repeated as i32;
}

#[derive(Clone, PartialEq, Message)]
struct MessageOptions {
    #[prost(message, optional, tag = "1001")]
    privilege: Option<PrivilegeExt>,
}

#[derive(Clone, PartialEq, Message)]
struct ServiceDescriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<MethodDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
struct MethodDescriptor {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    input: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_match_the_annotations() {
        let rules = AccessRules::load().unwrap();
        let rule = |method: &str| rules.get(&format!("/{MILVUS_PACKAGE}.{MILVUS_SERVICE}/{method}")).unwrap();
        let required = |method: &str| rule(method).required.unwrap();
        let text = |number| ObjectField::Text { number, repeated: false };
        let create = required("CreateCollection");
        assert_eq!((create.object_type, create.privilege.name()), (ObjectType::Global, "CreateCollection"));
        assert_eq!(create.object, ObjectField::Any);
        assert_eq!(rule("CreateCollection").database_field, Some(2));
        let insert = required("Insert");
        assert_eq!((insert.object_type, insert.privilege.name()), (ObjectType::Collection, "Insert"));
        assert_eq!(insert.object, text(3));
        // A collection-level privilege applies to the named collection, or to that of the named alias.
        assert_eq!(required("DescribeCollection").object, text(3));
        assert_eq!(
            (required("DescribeAlias").object, required("DropAlias").object, required("AlterAlias").object),
            (text(3), text(3), text(3))
        );
        for (method, use_connection_db) in
            [("CreateDatabase", true), ("OperatePrivilegeV2", true), ("AlterDatabase", false), ("Insert", false)]
        {
            assert_eq!(
                (rule(method).use_connection_db, rule(method).database_field.is_some()),
                (use_connection_db, true),
                "{method}"
            );
        }
        assert_eq!(
            (required("UpdateCredential").object_type, required("UpdateCredential").object),
            (ObjectType::User, text(2))
        );
        assert_eq!(required("SelectUser").object, ObjectField::User(2));
        assert_eq!(required("SelectGrant").grant_field, Some(2));
        for method in ["Connect", "GetVersion", "CheckHealth", "AllocTimestamp", "HasCollection", "ShowCollections"] {
            assert_eq!(rule(method).required, None, "{method}");
        }
        for method in STATELESS_METHODS {
            assert!(!rule(method).reads_state, "{method}");
        }
        for method in ["ListDatabases", "ShowCollections", "CreateCollection", "CalcDistance"] {
            assert!(rule(method).reads_state, "{method}");
        }
        assert_eq!((rule("ShowPartitions").collection_id_field, rule("Insert").collection_id_field), (Some(4), None));
        let internal = |method: &str| rules.get(&format!("/milvus.proto.rootcoord.RootCoord/{method}")).unwrap();
        assert_eq!((internal("AllocID").subject_field, internal("AllocID").database_field), (None, None));
        assert_eq!(
            (internal("CreateCollection").required, internal("CreateCollection").subject_field),
            (None, Some(3))
        );
        assert_eq!(
            (internal("CreateCredential").required, internal("CreateCredential").subject_field),
            (None, Some(1))
        );
        for method in ["CreateCollection", "AlterCollection", "DropCollection"] {
            let rule = rules.get(&format!("/roost.catalog.v1.Catalog/{method}")).unwrap();
            assert_eq!((rule.required, rule.database_field, rule.subject_field), (None, Some(1), Some(2)), "{method}");
        }
        assert!(rules.iter().filter(|(_, rule)| rule.required.is_some()).count() > 20);
    }

    #[test]
    fn every_annotation_is_understood() {
        let set = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
        let requests = set.files.iter().filter(|file| file.package == MILVUS_PACKAGE).flat_map(|file| &file.messages);
        let annotated = requests.filter_map(|request| Some((request, request.options.as_ref()?.privilege?)));
        let mut count = 0;
        for (request, annotation) in annotated {
            assert!(
                PrivilegeRequirement::from_annotation(&annotation, request, "").is_some(),
                "{} would be free for all",
                request.name
            );
            count += 1;
        }
        assert!(count > 20);
    }
}
