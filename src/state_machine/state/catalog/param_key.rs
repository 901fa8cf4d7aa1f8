//! Milvus parameter and property keys that are shared by several modules.

// Field parameters.
pub const DIM: &str = "dim";
pub const MAX_LENGTH: &str = "max_length";
pub const MAX_CAPACITY: &str = "max_capacity";
pub const ENABLE_ANALYZER: &str = "enable_analyzer";
pub const ANALYZER_PARAMS: &str = "analyzer_params";
pub const MULTI_ANALYZER_PARAMS: &str = "multi_analyzer_params";
/// Turns text search on.
pub const ENABLE_MATCH: &str = "enable_match";

// Index parameters.
pub const INDEX_TYPE: &str = "index_type";
/// Only set on vector indexes.
pub const METRIC_TYPE: &str = "metric_type";

// Collection properties.
pub const TTL_SECONDS: &str = "collection.ttl.seconds";
/// Names the field that holds the time at which each row expires.
pub const TTL_FIELD: &str = "ttl_field";
/// The highest field id ever assigned. Only the server sets it.
pub const MAX_FIELD_ID: &str = "max_field_id";
/// The names of the added functions' outputs that proxies do not see yet, separated by commas. The server sets it.
pub const BACKFILLING_FIELDS: &str = "backfilling_fields";
/// Milvus 3.0 sets this on every new collection. Roost allows only `false`.
pub const NAMESPACE_SHARDING: &str = "namespace.sharding.enabled";
/// The warmup policy for each kind of data.
pub const WARMUPS: [&str; 4] = ["warmup.scalarField", "warmup.scalarIndex", "warmup.vectorField", "warmup.vectorIndex"];
pub const AUTO_COMPACTION: &str = "collection.autocompaction.enabled";
/// Limits each search to one partition key value. Requires a partition key.
pub const ISOLATION: &str = "partitionkey.isolation";
/// Also a database property.
pub const REPLICATE_ID: &str = "replicate.id";

// Keys shared by fields, indexes and collections.
pub const MMAP: &str = "mmap.enabled";
pub const WARMUP: &str = "warmup";
