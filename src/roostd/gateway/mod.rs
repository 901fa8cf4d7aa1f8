//! The client-facing MilvusService. The ingress routes each call to the node that must execute it. The handlers use
//! RootCoord's catalog, filtered by what the client may see.

pub mod dataplane;
pub mod management;

mod ddl;
mod describe;
mod file_resources;
mod methods;
mod milvus_3;
mod proxy_fallback;
mod retired;
mod service;

pub use service::Gateway;
