//! The ids and names reserved for the system fields of a collection schema.

/// Lower ids are reserved for system fields.
pub const FIRST_USER_ID: i64 = 100;
pub const ROW_ID: i64 = 0;
pub const TIMESTAMP: i64 = 1;
pub const ROW_ID_FIELD: &str = "RowID";
pub const TIMESTAMP_FIELD: &str = "Timestamp";
/// The field that stores undeclared values of a row.
pub const DYNAMIC_FIELD: &str = "$meta";
pub const NAMESPACE_FIELD: &str = "$namespace_id";
/// The primary key of an external collection. Milvus 3.0 reserves the name.
pub const VIRTUAL_KEY_FIELD: &str = "__virtual_pk__";
/// The names that users cannot declare.
pub const SYSTEM_NAMES: [&str; 4] = [ROW_ID_FIELD, TIMESTAMP_FIELD, DYNAMIC_FIELD, NAMESPACE_FIELD];
