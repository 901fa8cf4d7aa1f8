//! The advice that ends each refusal of something that only real Milvus nodes can do.

/// Adds to the reason of a refusal how to get real nodes.
pub fn with_advice(reason: &str) -> String {
    format!("{reason}. To run real Milvus nodes, see \"Docker Compose\" in docs/install.md")
}
