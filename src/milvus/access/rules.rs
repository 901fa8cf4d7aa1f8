//! Derives the access rule of each RPC from the privilege annotations in the protobuf descriptors: the privilege, the
//! object type, and the request fields that hold the object and database names. A client's call without
//! an annotation takes its rule from `unannotated`, and is denied if it has none.

use std::collections::HashMap;

use prost::Message;
use roost_state_machine::pb;
use roost_state_machine::pb::common::PrivilegeExt;
use roost_state_machine::pb::milvus::AlterCollectionSchemaRequest;
use roost_state_machine::pb::milvus::alter_collection_schema_request::action::Op;
use roost_state_machine::state::access::{ObjectType, PrivilegeLevel};

use super::descriptors::{FieldDescriptor, FileDescriptor, FileDescriptorSet, MessageDescriptor};
use super::privilege::Privilege;
use super::unannotated::{self, CollectionNeed, JobKind, Need};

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
#[derive(Clone, Debug, Default)]
pub struct AccessRule {
    pub required: Requirement,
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

/// What a user needs for a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Requirement {
    /// Nobody may call it.
    #[default]
    Denied,
    /// Every user may call it.
    Public,
    Privilege(PrivilegeRequirement),
    Collection(CollectionRequirement),
}

/// A right on each collection that a request names: directly, by its id, or by one of its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CollectionRequirement {
    pub(super) need: CollectionNeed,
    pub(super) name_field: Option<u32>,
    pub(super) job_field: Option<(JobKind, u32)>,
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
                    rule.required = Requirement::Public;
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
        let no_fields = MessageDescriptor::default();
        let request = request.unwrap_or(&no_fields);
        let text = |name: &str| request.number(name, FieldDescriptor::STRING);
        let integer = |name: &str| request.number(name, FieldDescriptor::INT64);
        let required = Requirement::new(request, method).unwrap_or_default();
        let collection_fields: &[&str] = match required {
            Requirement::Privilege(PrivilegeRequirement { object: ObjectField::Any, .. }) => {
                &["collection_name", "oldName", "newName"]
            }
            _ if method == "AlterAlias" => &["alias"],
            _ => &[],
        };
        AccessRule {
            required,
            collection_fields: collection_fields.iter().filter_map(|name| text(name)).collect(),
            database_field: text("db_name").or_else(|| text("dbName")),
            use_connection_db: CONNECTION_DB_METHODS.contains(&method),
            default_db_only: method == DROP_DATABASE,
            collection_id_field: integer("collectionID").or_else(|| integer("collection_id")),
            reads_state,
            subject_field: SUBJECT_FIELDS.iter().find_map(|name| text(name)),
        }
    }

    /// Encodes a request that has only the name of its object, or that of its collection.
    pub fn request_on(&self, name: &str) -> Vec<u8> {
        let field = match self.required {
            Requirement::Collection(requirement) => requirement.name_field,
            Requirement::Privilege(PrivilegeRequirement { object: ObjectField::Text { number, .. }, .. }) => {
                Some(number)
            }
            Requirement::Privilege(_) | Requirement::Public | Requirement::Denied => {
                self.collection_fields.first().copied()
            }
        };
        let mut message = Vec::new();
        if let Some(number) = field {
            prost::encoding::string::encode(number, &name.to_owned(), &mut message);
        }
        message
    }

    /// Returns this rule for a change: where any grant on a collection was enough, one of these privileges is needed.
    pub fn demanding(&self, privileges: &'static [&'static str]) -> AccessRule {
        let mut rule = self.clone();
        if let Requirement::Collection(requirement) = &mut rule.required {
            requirement.need = CollectionNeed { any_grant: false, privileges, ..requirement.need };
        }
        rule
    }
}

impl Requirement {
    /// Returns `None` if the method has no rule, or one that does not fit its request.
    fn new(request: &MessageDescriptor, method: &str) -> Option<Requirement> {
        if let Some(annotation) = request.options.as_ref().and_then(|options| options.privilege) {
            return PrivilegeRequirement::from_annotation(&annotation, request, method).map(Requirement::Privilege);
        }
        let mut names = ["collection_name", "collectionName"].into_iter();
        let name_field = names.find_map(|name| request.number(name, FieldDescriptor::STRING));
        Some(match unannotated::need(method)? {
            Need::Nothing => Requirement::Public,
            Need::Privilege(name) => {
                let privilege = Privilege::from_name(name)?;
                let object =
                    name_field.map_or(ObjectField::Any, |number| ObjectField::Text { number, repeated: false });
                let object_type = privilege.object_type();
                Requirement::Privilege(PrivilegeRequirement { object_type, privilege, object, grant_field: None })
            }
            Need::OnCollection(need) => {
                let job_field = match need.job {
                    Some((kind, name)) => Some((kind, request.number(name, FieldDescriptor::INT64)?)),
                    None => None,
                };
                Requirement::Collection(CollectionRequirement { need, name_field, job_field })
            }
        })
    }

    pub fn privilege(self) -> Option<PrivilegeRequirement> {
        match self {
            Requirement::Privilege(requirement) => Some(requirement),
            Requirement::Denied | Requirement::Public | Requirement::Collection(_) => None,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_match_the_annotations() {
        let rules = AccessRules::load().unwrap();
        let rule = |method: &str| rules.get(&format!("/{MILVUS_PACKAGE}.{MILVUS_SERVICE}/{method}")).unwrap();
        let required = |method: &str| rule(method).required.privilege().unwrap();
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
        for method in ["Connect", "GetVersion", "CheckHealth", "AllocTimestamp", "ShowCollections"] {
            assert_eq!(rule(method).required, Requirement::Public, "{method}");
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
            (Requirement::Public, Some(3))
        );
        assert_eq!(
            (internal("CreateCredential").required, internal("CreateCredential").subject_field),
            (Requirement::Public, Some(1))
        );
        for method in ["CreateCollection", "AlterCollection", "DropCollection"] {
            let rule = rules.get(&format!("/roost.catalog.v1.Catalog/{method}")).unwrap();
            assert_eq!(
                (rule.required, rule.database_field, rule.subject_field),
                (Requirement::Public, Some(1), Some(2)),
                "{method}"
            );
        }
    }

    #[test]
    fn every_method_has_a_rule_and_a_new_one_has_none() {
        let rules = AccessRules::load().unwrap();
        let denied = rules.iter().filter(|(_, rule)| rule.required == Requirement::Denied).map(|(path, _)| path);
        assert_eq!(Vec::from_iter(denied), [""; 0], "annotate its request, or list it in unannotated.rs");
        assert_eq!(AccessRule::new(None, "NewMethod").required, Requirement::Denied);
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
                "{} would be denied to all",
                request.name
            );
            count += 1;
        }
        assert!(count > 20);
    }
}
