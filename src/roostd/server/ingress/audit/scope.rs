//! Decides which calls of Milvus' REST API are audited: all that are not known to be harmless. The row of a gRPC method
//! says it for that method.

/// Last segments of the REST API's paths that read or write rows, or read metadata.
const REST_ROUTINE: [&str; 10] =
    ["get", "list", "describe", "has", "query", "search", "insert", "upsert", "delete", "analyzer"];

/// Whether a POST to this path of Milvus' REST API is audited. Its actions are words like `get_stats`.
pub fn is_rest_audited(path: &str) -> bool {
    let action = path.rsplit('/').next().unwrap_or_default();
    action != "flush" && !action.split('_').any(|word| REST_ROUTINE.contains(&word))
}
