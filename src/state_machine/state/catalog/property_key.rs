//! The registry of the properties of collections and databases. Milvus stores any key and ignores what it cannot parse,
//! so `roostctl` converts values and warns of unknown keys by this table. A test finds keys that are missing in it.

use super::param_key::{AUTO_COMPACTION, ISOLATION, MMAP, TTL_SECONDS};

// Each of these pairs has a collection's key, and then the key of the database's default for it.
pub const IDLE_TIMEOUT_KEYS: [&str; 2] = ["collection.idle_release.seconds", "database.idle_release.seconds"];
pub const REPLICA_KEYS: [&str; 2] = ["collection.replica.number", "database.replica.number"];
pub const GROUP_KEYS: [&str; 2] = ["collection.resource_groups", "database.resource_groups"];

/// Sent as a property, but stored in the schema.
pub const DESCRIPTION: &str = "collection.description";
/// A change of the schema that is sent as a property.
pub const DYNAMIC_FIELD: &str = "dynamicfield.enabled";
/// Allowed only if the server generates the primary keys.
pub const INSERT_AUTO_ID: &str = "allow_insert_auto_id";
/// Milvus 3.0 ignores this property.
pub const LAZY_LOAD: &str = "lazyload.enabled";
/// Lowers the maximum number of collections in one database.
pub const MAX_COLLECTIONS: &str = "database.max.collections";
/// Milvus sets this to suspend compaction while a collection is being truncated.
pub const TRUNCATING: &str = "collection.on.truncating";

/// Keys with these prefixes belong to Milvus and Roost. All others are the users' own.
pub const RESERVED_PREFIXES: [&str; 5] = ["collection.", "database.", "partition.", "partitionkey.", "mmap."];

/// The form in which a property's value is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueFormat {
    Seconds,
    /// MiB, or MiB per second. May have a fraction.
    Megabytes,
    Number,
    Bool,
    Text,
}

pub const PROPERTIES: &[(&str, ValueFormat)] = &[
    (TTL_SECONDS, ValueFormat::Seconds),
    (IDLE_TIMEOUT_KEYS[0], ValueFormat::Seconds),
    (IDLE_TIMEOUT_KEYS[1], ValueFormat::Seconds),
    ("collection.insertRate.max.mb", ValueFormat::Megabytes),
    ("collection.insertRate.min.mb", ValueFormat::Megabytes),
    ("collection.deleteRate.max.mb", ValueFormat::Megabytes),
    ("collection.deleteRate.min.mb", ValueFormat::Megabytes),
    ("collection.bulkLoadRate.max.mb", ValueFormat::Megabytes),
    ("collection.bulkLoadRate.min.mb", ValueFormat::Megabytes),
    ("collection.diskProtection.diskQuota.mb", ValueFormat::Megabytes),
    ("partition.diskProtection.diskQuota.mb", ValueFormat::Megabytes),
    ("database.diskQuota.mb", ValueFormat::Megabytes),
    ("collection.queryRate.max.qps", ValueFormat::Number),
    ("collection.queryRate.min.qps", ValueFormat::Number),
    ("collection.searchRate.max.vps", ValueFormat::Number),
    ("collection.searchRate.min.vps", ValueFormat::Number),
    (REPLICA_KEYS[0], ValueFormat::Number),
    (REPLICA_KEYS[1], ValueFormat::Number),
    (MAX_COLLECTIONS, ValueFormat::Number),
    (AUTO_COMPACTION, ValueFormat::Bool),
    (ISOLATION, ValueFormat::Bool),
    (MMAP, ValueFormat::Bool),
    (LAZY_LOAD, ValueFormat::Bool),
    (DYNAMIC_FIELD, ValueFormat::Bool),
    (INSERT_AUTO_ID, ValueFormat::Bool),
    ("collection.function.allowInsertNonBM25FunctionOutputs", ValueFormat::Bool),
    ("database.force.deny.writing", ValueFormat::Bool),
    ("database.force.deny.reading", ValueFormat::Bool),
    ("database.force.deny.ddl", ValueFormat::Bool),
    ("database.force.deny.collectionDDL", ValueFormat::Bool),
    ("database.force.deny.partitionDDL", ValueFormat::Bool),
    ("database.force.deny.index", ValueFormat::Bool),
    ("database.force.deny.flush", ValueFormat::Bool),
    ("database.force.deny.compaction", ValueFormat::Bool),
    (DESCRIPTION, ValueFormat::Text),
    (TRUNCATING, ValueFormat::Text),
    (GROUP_KEYS[0], ValueFormat::Text),
    (GROUP_KEYS[1], ValueFormat::Text),
    ("collection.external_source", ValueFormat::Text),
    ("collection.external_spec", ValueFormat::Text),
];
