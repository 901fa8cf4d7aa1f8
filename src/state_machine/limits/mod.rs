//! Limits shared by several modules. A limit with a single user is defined in that module or crate. Milvus' own limits
//! are configurable (`Limits`) and have Milvus' defaults; limits that protect the server are constants.

mod admin;
mod etcd;
mod server;
mod workers;

use serde::{Deserialize, Serialize};

pub use admin::*;
pub use etcd::*;
pub use server::*;
pub use workers::*;

/// Limits on schemas and on the number of objects in a cluster. The defaults are those of Milvus 2.6; comments name its
/// settings in parentheses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Collections in the cluster (quotaAndLimits.limits.maxCollectionNum).
    pub max_collections: u64,
    /// Collections in one database (quotaAndLimits.limits.maxCollectionNumPerDB).
    pub max_collections_per_database: u64,
    /// Databases besides `default` (rootCoord.maxDatabaseNum).
    pub max_databases: u64,
    /// Partitions of one collection (rootCoord.maxPartitionNum).
    pub max_partitions: u64,
    /// Partitions x shards, summed over all collections (rootCoord.maxGeneralCapacity).
    pub max_general_capacity: u64,
    /// Shards of one collection, at most the number of physical channels (proxy.maxShardNum, rootCoord.dmlChannelNum).
    pub max_shards: u32,
    /// Fields of one collection, including members of struct fields (proxy.maxFieldNum).
    pub max_fields: usize,
    /// Vector fields of one collection (proxy.maxVectorFieldNum).
    pub max_vector_fields: usize,
    /// Dimensions of a dense vector. Binary vectors may have eight times as many (proxy.maxDimension).
    pub max_dimension: i64,
    /// `max_length` of a VarChar field, in bytes (proxy.maxVarCharLength).
    pub max_varchar_length: i64,
    /// `max_length` of a Text field, in bytes (proxy.maxTextLength).
    pub max_text_length: i64,
    /// `max_capacity` of an Array field (proxy.maxArrayCapacity).
    pub max_array_capacity: i64,
    /// Bytes of a new name, at most [`MAX_NAME_BYTES`] (proxy.maxNameLength).
    pub max_name_bytes: usize,
    /// Bytes of a collection's description (proxy.maxCollectionDescriptionLength).
    pub max_description_bytes: usize,
    /// Default number of partitions of a collection with a partition key.
    pub default_key_partitions: u64,
    /// Users, including root (proxy.maxUserNum).
    pub max_users: u64,
    /// Roles, including `admin` and `public` (proxy.maxRoleNum).
    pub max_roles: u64,
    /// Bytes of a user's name (proxy.maxUsernameLength).
    pub max_username_bytes: usize,
    /// Minimum bytes of a password (proxy.minPasswordLength).
    pub min_password_bytes: usize,
    /// Maximum bytes of a password, at most 72 (proxy.maxPasswordLength).
    pub max_password_bytes: usize,
    /// Characters allowed in role names besides letters, digits and `_` (proxy.roleNameValidation.allowedChars).
    pub role_name_chars: String,
    /// Extra characters allowed in the names of snapshots and grant objects (proxy.nameValidation.allowedChars).
    pub name_chars: String,
    /// Whether a new collection must have a partition key (proxy.mustUsePartitionKey).
    pub require_partition_key: bool,
    /// Whether the Milvus nodes treat operators such as `like` as case-insensitive keywords. Not configurable.
    #[serde(skip)]
    pub operators_in_any_case: bool,
    /// Whether the cluster writes Storage V3, which TEXT fields need. Derived from `tasks.storage_v3`.
    #[serde(skip)]
    pub has_storage_v3: bool,
    /// Derived from the Milvus nodes' version, and not configurable. See [`Limits::with_dialect`].
    #[serde(skip)]
    pub dialect: MilvusDialect,
}

/// The Milvus major version whose schema validation rules and error messages apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MilvusDialect {
    #[default]
    Milvus2,
    Milvus3,
}

impl MilvusDialect {
    pub fn is_v3(self) -> bool {
        self == MilvusDialect::Milvus3
    }
}

/// The default of `max_fields` in Milvus 2.6 and in 3.0.
const MAX_FIELDS_V2: usize = 64;
const MAX_FIELDS_V3: usize = 256;

impl Limits {
    /// Returns the limits for Milvus nodes of this version, on which the default of `max_fields` depends.
    pub fn with_dialect(&self, dialect: MilvusDialect) -> Limits {
        let use_v3_default = dialect.is_v3() && self.max_fields == MAX_FIELDS_V2;
        Limits { dialect, max_fields: if use_v3_default { MAX_FIELDS_V3 } else { self.max_fields }, ..self.clone() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_collections: 65_536,
            max_collections_per_database: 65_536,
            max_databases: 64,
            max_partitions: 1024,
            max_general_capacity: 65_536,
            max_shards: 16,
            max_fields: MAX_FIELDS_V2,
            max_vector_fields: 10,
            max_dimension: 32_768,
            max_varchar_length: 65_535,
            max_text_length: 2 * 1024 * 1024,
            max_array_capacity: 4096,
            max_name_bytes: MAX_NAME_BYTES,
            max_description_bytes: 1024,
            default_key_partitions: 16,
            max_users: 100,
            max_roles: 10,
            max_username_bytes: 32,
            min_password_bytes: 6,
            max_password_bytes: 72,
            role_name_chars: "$".to_owned(),
            name_chars: "$".to_owned(),
            require_partition_key: false,
            operators_in_any_case: false,
            has_storage_v3: false,
            dialect: MilvusDialect::Milvus2,
        }
    }
}

/// Maximum bytes of any name: collection, database, partition, field, function. It is fixed because table keys contain
/// names.
pub const MAX_NAME_BYTES: usize = 255;

/// Maximum size of a serialized schema. 64 ordinary fields need about 10 KiB. A larger schema would fill a whole Raft
/// message or snapshot chunk.
pub const MAX_SCHEMA_BYTES: usize = 512 * 1024;

/// Maximum properties per collection. Milvus defines about 30 keys; other keys are stored for applications.
pub const MAX_PROPERTIES: usize = 128;

/// Maximum size of a property's key and value together, so that properties do not outgrow the schema.
pub const MAX_PROPERTY_BYTES: usize = 4096;

/// bcrypt ignores password bytes beyond this length.
pub const BCRYPT_BYTES_MAX: usize = 72;
/// From bcrypt's minimum to a few seconds per password. Higher costs could block the hashing threads for hours.
pub const BCRYPT_COST_RANGE: std::ops::RangeInclusive<u32> = 4..=14;
