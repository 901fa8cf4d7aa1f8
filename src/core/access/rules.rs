//! The privilege that each call needs, from the privilege annotations in the compiled descriptors: the privilege, the
//! object type, and the request's fields that name the object and its database.

use std::collections::HashMap;

use prost::Message;

use super::privilege::Privilege;
use crate::pb;
use crate::pb::common::PrivilegeExt;
use crate::pb::milvus::AlterCollectionSchemaRequest;
use crate::pb::milvus::alter_collection_schema_request::action::Op;
use crate::state::access::{ObjectType, PrivilegeLevel};

/// The annotations of this package's requests apply to clients' calls.
const MILVUS: &str = "milvus.proto.milvus";
const SERVICE: &str = "MilvusService";
/// Calls of these services need no privilege; the audit log reads the names of their objects.
const INTERNAL: [[&str; 2]; 2] = [["milvus.proto.rootcoord", "RootCoord"], ["roost.catalog.v1", "Catalog"]];
/// The message type of fields that name a user.
const USER_ENTITY: &str = ".milvus.proto.milvus.UserEntity";
/// Calls whose answer depends only on this node and the time. They are allowed without a quorum.
const WITHOUT_STATE: [&str; 5] = ["Connect", "GetVersion", "CheckHealth", "GetComponentStates", "AllocTimestamp"];
/// Cluster-level calls whose request names the database that they create, drop or grant on. Their privilege is checked
/// in the connection's database, as for every call of that level.
const ABOUT_A_DATABASE: [&str; 3] = ["CreateDatabase", "DropDatabase", "OperatePrivilegeV2"];
/// Of those calls, the one that destroys data. Its privilege is checked in the named database, unless the connection
/// uses the default one: the right to drop one database must not extend to others.
const ENDS_A_DATABASE: &str = "DropDatabase";
/// Fields that name the object of a call in the audit log; the first one that a request has is used.
const SUBJECTS: [&str; 7] = ["alias", "collection_name", "username", "role_name", "group_name", "db_name", "oldName"];

/// The requirements of one method.
#[derive(Clone, Debug)]
pub struct Rule {
    /// `None` if every user may call it.
    pub need: Option<Need>,
    /// The number of the field with the name of the database.
    pub database: Option<u32>,
    /// Whether the privilege is checked in the connection's database instead of the named one.
    pub in_connection: bool,
    /// Restricts `in_connection` to connections that use the default database.
    pub in_default_only: bool,
    /// The field with the id of the collection, for requests that name none.
    pub collection_id: Option<u32>,
    /// The fields that name a collection which the call changes, beside the object of its privilege.
    pub collections: Vec<u32>,
    /// Whether the answer depends on the replicated state. Calls that do not read it work without a quorum.
    pub reads_state: bool,
    /// The field that describes the object of the call best.
    pub subject: Option<u32>,
}

/// A privilege, and the field that names its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    pub object_type: ObjectType,
    pub privilege: Privilege,
    pub object: ObjectField,
    /// The field with the grant, for SelectGrant only: callers may list the grants of their own roles.
    pub own_roles: Option<u32>,
}

/// The place of the object's name in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectField {
    /// The request names no object.
    Any,
    /// The name is the text of this field. If the field is repeated, every object must be allowed.
    Text { number: u32, repeated: bool },
    /// The name is inside the user entity of this field.
    User(u32),
}

/// The rules of every method of MilvusService, RootCoord and the operator's catalogue, by path.
#[derive(Debug)]
pub struct Rules {
    by_path: HashMap<String, Rule>,
}

impl Rules {
    /// Reads the compiled descriptors.
    pub fn known() -> Result<Self, prost::DecodeError> {
        let set = Files::decode(pb::FILE_DESCRIPTOR_SET)?;
        let mut messages = HashMap::new();
        for File { package, messages: own, .. } in &set.files {
            messages.extend(own.iter().map(|message| (format!(".{package}.{}", message.name), message)));
        }
        let mut by_path = HashMap::new();
        for (package, service) in set.files.iter().flat_map(|file| file.services.iter().map(|one| (&file.package, one)))
        {
            let named = [package.as_str(), &service.name];
            let internal = INTERNAL.contains(&named);
            if !internal && named != [MILVUS, SERVICE] {
                continue;
            }
            for method in &service.methods {
                let request = messages.get(&method.input).copied();
                let mut rule = Rule::of(request, &method.name);
                if internal {
                    rule.need = None;
                }
                by_path.insert(format!("/{package}.{}/{}", service.name, method.name), rule);
            }
        }
        Ok(Rules { by_path })
    }

    pub fn get(&self, path: &str) -> Option<&Rule> {
        self.by_path.get(path)
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Rule)> {
        self.by_path.iter().map(|(path, rule)| (path.as_str(), rule))
    }
}

impl Rule {
    /// `request` is `None` for requests of other packages, which have no annotations.
    fn of(request: Option<&MessageType>, method: &str) -> Rule {
        let reads_state = !WITHOUT_STATE.contains(&method);
        let Some(request) = request else {
            let (need, database, collection_id, subject) = (None, None, None, None);
            let (in_connection, in_default_only, collections) = (false, false, Vec::new());
            return Rule {
                need,
                database,
                in_connection,
                in_default_only,
                collection_id,
                collections,
                reads_state,
                subject,
            };
        };
        let field = |name: &str, kind: i32| {
            let field = request.fields.iter().find(|field| field.name == name && field.kind == kind)?;
            u32::try_from(field.number).ok()
        };
        let text = |name: &str| field(name, Field::TEXT);
        let annotation = request.options.as_ref().and_then(|options| options.privilege);
        let need = annotation.and_then(|annotation| Need::of(&annotation, request, method));
        let collections: &[&str] = match need {
            Some(Need { object: ObjectField::Any, .. }) => &["collection_name", "oldName", "newName"],
            _ if method == "AlterAlias" => &["alias"],
            _ => &[],
        };
        Rule {
            need,
            collections: collections.iter().filter_map(|name| text(name)).collect(),
            database: text("db_name"),
            in_connection: ABOUT_A_DATABASE.contains(&method),
            in_default_only: method == ENDS_A_DATABASE,
            collection_id: field("collectionID", Field::INTEGER),
            reads_state,
            subject: SUBJECTS.iter().find_map(|name| text(name)),
        }
    }
}

impl Need {
    /// Returns another privilege that allows this request. Newer clients add a field with AlterCollectionSchema, and
    /// must not lose what AddCollectionField has allowed them.
    pub(super) fn alternative(self, message: &[u8]) -> Option<Need> {
        if self.privilege.name() != "AlterCollectionSchema" {
            return None;
        }
        let action = AlterCollectionSchemaRequest::decode(message).ok()?.action?;
        let adds_field = matches!(action.op?, Op::AddRequest(add) if add.func_schema.is_empty());
        Some(Need { privilege: Privilege::named("AddCollectionField").filter(|_| adds_field)?, ..self })
    }

    fn of(annotation: &PrivilegeExt, request: &MessageType, method: &str) -> Option<Need> {
        let privilege = Privilege::numbered(annotation.object_privilege)?;
        let numbers = [annotation.object_name_index, annotation.object_name_indexs];
        let number = numbers.into_iter().find(|number| *number > 0);
        let object = match number.and_then(|number| request.fields.iter().find(|field| field.number == number)) {
            Some(field) => ObjectField::of(field),
            // Milvus checks for any object here, although these privileges are granted on single collections. The check
            // uses the collection that the request names, directly or by an alias.
            None if privilege.level() == Some(PrivilegeLevel::Collection) => {
                let named = |name| request.fields.iter().find(|field| field.name == name);
                named("collection_name").or_else(|| named("alias")).map_or(ObjectField::Any, ObjectField::of)
            }
            None => ObjectField::Any,
        };
        let own_roles = (method == "SelectGrant").then(|| request.fields.iter().find(|field| field.name == "entity"));
        Some(Need {
            object_type: ObjectType::numbered(annotation.object_type)?,
            privilege,
            object,
            own_roles: own_roles.flatten().and_then(|field| u32::try_from(field.number).ok()),
        })
    }
}

impl ObjectField {
    fn of(field: &Field) -> Self {
        let Ok(number) = u32::try_from(field.number) else { return ObjectField::Any };
        match field.kind {
            Field::TEXT => ObjectField::Text { number, repeated: field.label == Field::REPEATED },
            _ if field.type_name == USER_ENTITY => ObjectField::User(number),
            _ => ObjectField::Any,
        }
    }
}

/// The parts of descriptor.proto that are needed here, with Milvus' extension, which prost's own types drop.
#[derive(Clone, PartialEq, Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Clone, PartialEq, Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<MessageType>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Clone, PartialEq, Message)]
struct MessageType {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    #[prost(message, optional, tag = "7")]
    options: Option<Options>,
}

#[derive(Clone, PartialEq, Message)]
struct Field {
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

impl Field {
    const TEXT: i32 = prost_types::field_descriptor_proto::Type::String as i32;
    const INTEGER: i32 = prost_types::field_descriptor_proto::Type::Int64 as i32;
    const REPEATED: i32 = prost_types::field_descriptor_proto::Label::Repeated as i32;
}

#[derive(Clone, PartialEq, Message)]
struct Options {
    #[prost(message, optional, tag = "1001")]
    privilege: Option<PrivilegeExt>,
}

#[derive(Clone, PartialEq, Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<MethodType>,
}

#[derive(Clone, PartialEq, Message)]
struct MethodType {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    input: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_are_those_of_the_annotations() {
        let rules = Rules::known().unwrap();
        let rule = |method: &str| rules.get(&format!("/{MILVUS}.{SERVICE}/{method}")).unwrap();
        let need = |method: &str| rule(method).need.unwrap();
        let text = |number| ObjectField::Text { number, repeated: false };
        let create = need("CreateCollection");
        assert_eq!((create.object_type, create.privilege.name()), (ObjectType::Global, "CreateCollection"));
        assert_eq!(create.object, ObjectField::Any);
        assert_eq!(rule("CreateCollection").database, Some(2));
        let insert = need("Insert");
        assert_eq!((insert.object_type, insert.privilege.name()), (ObjectType::Collection, "Insert"));
        assert_eq!(insert.object, text(3));
        // A collection-level privilege applies to the named collection, or to that of the named alias.
        assert_eq!(need("DescribeCollection").object, text(3));
        assert_eq!(
            (need("DescribeAlias").object, need("DropAlias").object, need("AlterAlias").object),
            (text(3), text(3), text(3))
        );
        for (method, in_connection) in
            [("CreateDatabase", true), ("OperatePrivilegeV2", true), ("AlterDatabase", false), ("Insert", false)]
        {
            assert_eq!(
                (rule(method).in_connection, rule(method).database.is_some()),
                (in_connection, true),
                "{method}"
            );
        }
        assert_eq!(
            (need("UpdateCredential").object_type, need("UpdateCredential").object),
            (ObjectType::User, text(2))
        );
        assert_eq!(need("SelectUser").object, ObjectField::User(2));
        assert_eq!(need("SelectGrant").own_roles, Some(2));
        for free in ["Connect", "GetVersion", "CheckHealth", "AllocTimestamp", "HasCollection", "ShowCollections"] {
            assert_eq!(rule(free).need, None, "{free}");
        }
        for method in WITHOUT_STATE {
            assert!(!rule(method).reads_state, "{method}");
        }
        for method in ["ListDatabases", "ShowCollections", "CreateCollection", "CalcDistance"] {
            assert!(rule(method).reads_state, "{method}");
        }
        assert_eq!((rule("ShowPartitions").collection_id, rule("Insert").collection_id), (Some(4), None));
        let internal = |method: &str| rules.get(&format!("/milvus.proto.rootcoord.RootCoord/{method}")).unwrap();
        assert_eq!((internal("AllocID").subject, internal("AllocID").database), (None, None));
        assert_eq!((internal("CreateCollection").need, internal("CreateCollection").subject), (None, Some(3)));
        assert_eq!((internal("CreateCredential").need, internal("CreateCredential").subject), (None, Some(1)));
        for method in ["CreateCollection", "AlterCollection", "DropCollection"] {
            let rule = rules.get(&format!("/roost.catalog.v1.Catalog/{method}")).unwrap();
            assert_eq!((rule.need, rule.database, rule.subject), (None, Some(1), Some(2)), "{method}");
        }
        assert!(rules.iter().filter(|(_, rule)| rule.need.is_some()).count() > 20);
    }

    #[test]
    fn every_annotation_is_understood() {
        let set = Files::decode(pb::FILE_DESCRIPTOR_SET).unwrap();
        let requests = set.files.iter().filter(|file| file.package == MILVUS).flat_map(|file| &file.messages);
        let annotated = requests.filter_map(|request| Some((request, request.options.as_ref()?.privilege?)));
        let mut count = 0;
        for (request, annotation) in annotated {
            assert!(Need::of(&annotation, request, "").is_some(), "{} would be free for all", request.name);
            count += 1;
        }
        assert!(count > 20);
    }
}
