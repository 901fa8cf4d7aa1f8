//! The etcd key layout of Milvus' catalog. All paths are relative to `<root path>/meta/`.

use crate::kinds::{Action, KeyKind};

pub(crate) const DATABASES: &str = "root-coord/database/db-info/";
pub(crate) const COLLECTIONS: &str = "root-coord/database/collection-info/";
pub(crate) const ALIASES: &str = "root-coord/database/aliases/";
pub(crate) const PARTITIONS: &str = "root-coord/partitions/";
pub(crate) const FIELDS: &str = "root-coord/fields/";
pub(crate) const STRUCT_FIELDS: &str = "root-coord/struct-array-fields/";
pub(crate) const FUNCTIONS: &str = "root-coord/functions/";
pub(crate) const INDEXES: &str = "field-index/";
/// Collections and aliases from before Milvus had databases. They belong to the default database.
pub(crate) const OLD_COLLECTIONS: &str = "root-coord/collection/";
pub(crate) const OLD_ALIASES: &str = "root-coord/aliases/";
/// Aliases of Milvus 2.1, which are stored as collections with only a name and an id.
pub(crate) const OLDEST_ALIASES: &str = "root-coord/collection-alias/";

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: DATABASES, action: Action::Decode("milvus.proto.etcd.DatabaseInfo") },
    KeyKind { prefix: COLLECTIONS, action: Action::Decode("milvus.proto.etcd.CollectionInfo") },
    KeyKind { prefix: ALIASES, action: Action::Decode("milvus.proto.etcd.AliasInfo") },
    KeyKind { prefix: PARTITIONS, action: Action::Decode("milvus.proto.etcd.PartitionInfo") },
    KeyKind { prefix: FIELDS, action: Action::Decode("milvus.proto.schema.FieldSchema") },
    KeyKind { prefix: STRUCT_FIELDS, action: Action::Decode("milvus.proto.schema.StructArrayFieldSchema") },
    KeyKind { prefix: FUNCTIONS, action: Action::Decode("milvus.proto.schema.FunctionSchema") },
    KeyKind { prefix: INDEXES, action: Action::Decode("milvus.proto.index.FieldIndex") },
    KeyKind { prefix: OLD_COLLECTIONS, action: Action::Decode("milvus.proto.etcd.CollectionInfo") },
    KeyKind { prefix: OLD_ALIASES, action: Action::Decode("milvus.proto.etcd.AliasInfo") },
    KeyKind { prefix: OLDEST_ALIASES, action: Action::Decode("milvus.proto.etcd.CollectionInfo") },
    KeyKind {
        prefix: "snapshots/",
        action: Action::Skip("earlier versions of the catalogue, which Milvus no longer reads"),
    },
];

pub(crate) fn database(id: i64) -> String {
    format!("{DATABASES}{id}")
}

pub(crate) fn collection(database_id: i64, id: i64) -> String {
    format!("{COLLECTIONS}{database_id}/{id}")
}

pub(crate) fn alias(database_id: i64, name: &str) -> String {
    format!("{ALIASES}{database_id}/{name}")
}

pub(crate) fn partition(collection_id: i64, id: i64) -> String {
    format!("{PARTITIONS}{collection_id}/{id}")
}

pub(crate) fn index(collection_id: i64, id: i64) -> String {
    format!("{INDEXES}{collection_id}/{id}")
}

pub(crate) fn field(collection_id: i64, id: i64) -> String {
    format!("{FIELDS}{collection_id}/{id}")
}

pub(crate) fn struct_field(collection_id: i64, id: i64) -> String {
    format!("{STRUCT_FIELDS}{collection_id}/{id}")
}

pub(crate) fn function(collection_id: i64, id: i64) -> String {
    format!("{FUNCTIONS}{collection_id}/{id}")
}

/// Returns the prefix of one collection's fields, functions, partitions or indexes.
pub(crate) fn children(prefix: &str, collection_id: i64) -> String {
    format!("{prefix}{collection_id}/")
}
