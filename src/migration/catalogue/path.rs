//! Where Milvus keeps its catalogue. All paths begin below `<root path>/meta/`.

use crate::kinds::{Fate, Kind};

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

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: DATABASES, fate: Fate::Message("milvus.proto.etcd.DatabaseInfo") },
    Kind { prefix: COLLECTIONS, fate: Fate::Message("milvus.proto.etcd.CollectionInfo") },
    Kind { prefix: ALIASES, fate: Fate::Message("milvus.proto.etcd.AliasInfo") },
    Kind { prefix: PARTITIONS, fate: Fate::Message("milvus.proto.etcd.PartitionInfo") },
    Kind { prefix: FIELDS, fate: Fate::Message("milvus.proto.schema.FieldSchema") },
    Kind { prefix: STRUCT_FIELDS, fate: Fate::Message("milvus.proto.schema.StructArrayFieldSchema") },
    Kind { prefix: FUNCTIONS, fate: Fate::Message("milvus.proto.schema.FunctionSchema") },
    Kind { prefix: INDEXES, fate: Fate::Message("milvus.proto.index.FieldIndex") },
    Kind { prefix: OLD_COLLECTIONS, fate: Fate::Message("milvus.proto.etcd.CollectionInfo") },
    Kind { prefix: OLD_ALIASES, fate: Fate::Message("milvus.proto.etcd.AliasInfo") },
    Kind { prefix: OLDEST_ALIASES, fate: Fate::Message("milvus.proto.etcd.CollectionInfo") },
    Kind { prefix: "snapshots/", fate: Fate::Left("earlier versions of the catalogue, which Milvus no longer reads") },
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
pub(crate) fn parts(kind: &str, collection_id: i64) -> String {
    format!("{kind}{collection_id}/")
}
