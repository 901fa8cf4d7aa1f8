//! Code that all gRPC services share.

pub mod body;
mod cluster_secret;
pub mod coalesce;
pub mod component;
pub mod encoded;
pub mod fields;
mod forwarded_call;
pub mod handler;
pub mod idempotency;
pub mod json;
mod middleware;

pub use cluster_secret::{AuthProof, ClusterSecretLayer, SecretExemptions, remote_addr};
pub use forwarded_call::ForwardedCallLayer;
pub use middleware::{Dispatch, HttpService, Middleware, WithMiddleware, call_local};
