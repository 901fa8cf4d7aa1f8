//! Decides which Milvus REST calls are audited: all that are not known to be harmless. For gRPC methods, the method
//! table decides.

/// Words in the last path segment that mark a REST call as a data plane call or a metadata read.
const UNAUDITED_ACTIONS: [&str; 10] =
    ["get", "list", "describe", "has", "query", "search", "insert", "upsert", "delete", "analyzer"];

/// Whether a POST to this path of Milvus' REST API is audited. Its actions are words like `get_stats`.
pub fn is_rest_audited(path: &str) -> bool {
    let action = path.rsplit('/').next().unwrap_or_default();
    action != "flush" && !action.split('_').any(|word| UNAUDITED_ACTIONS.contains(&word))
}
