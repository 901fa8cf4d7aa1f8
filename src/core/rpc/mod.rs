//! Code that all gRPC services share.

pub mod body;
mod cluster_secret;
pub mod component;
pub mod encoded;
pub mod fields;
mod forwarded_call;
pub mod gather;
pub mod handler;
pub mod json;
mod middleware;

pub use cluster_secret::{ClusterSecretLayer, Exemptions, Proof, source};
pub use forwarded_call::ForwardedCallLayer;
pub use middleware::{Handling, HttpService, Middleware, WithMiddleware, local};
