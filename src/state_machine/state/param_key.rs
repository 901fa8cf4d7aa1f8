//! Milvus' keys of parameters and properties that several modules read.

// Parameters of fields.
pub const DIM: &str = "dim";
pub const MAX_LENGTH: &str = "max_length";
pub const MAX_CAPACITY: &str = "max_capacity";
pub const ENABLE_ANALYZER: &str = "enable_analyzer";
pub const ANALYZER_PARAMS: &str = "analyzer_params";
pub const MULTI_ANALYZER_PARAMS: &str = "multi_analyzer_params";
/// Turns text search on.
pub const ENABLE_MATCH: &str = "enable_match";

// Parameters of indexes.
pub const INDEX_TYPE: &str = "index_type";
/// Only indexes of vectors have it.
pub const METRIC_TYPE: &str = "metric_type";

// Properties of collections.
pub const TTL_SECONDS: &str = "collection.ttl.seconds";
/// Names the field that holds the time at which each row expires.
pub const TTL_FIELD: &str = "ttl_field";
/// The highest id that a field ever had. Only the server sets it.
pub const MAX_FIELD_ID: &str = "max_field_id";
/// Milvus 3.0 gives it to every new collection. Roost allows only `false`.
pub const NAMESPACE_SHARDING: &str = "namespace.sharding.enabled";
/// The policies for loading each kind of data.
pub const WARMUPS: [&str; 4] = ["warmup.scalarField", "warmup.scalarIndex", "warmup.vectorField", "warmup.vectorIndex"];
pub const AUTO_COMPACTION: &str = "collection.autocompaction.enabled";
/// Limits each search to one value of the partition key. Allowed only with such a key.
pub const ISOLATION: &str = "partitionkey.isolation";
/// Databases have it too.
pub const REPLICATE_ID: &str = "replicate.id";

// Fields, indexes and collections may have these.
pub const MMAP: &str = "mmap.enabled";
pub const WARMUP: &str = "warmup";
