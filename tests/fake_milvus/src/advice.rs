//! The advice appended to errors about features that only real Milvus nodes support.

/// Appends a hint on how to run real nodes.
pub fn with_advice(reason: &str) -> String {
    format!("{reason}. To run real Milvus nodes, see \"Docker Compose\" in docs/install.md")
}
