//! MilvusService for clients. The ingress stamps each call and routes it to the node that must execute it. The handlers
//! use RootCoord's catalogue, restricted to what the client may see.

pub mod dataplane;
pub mod management;

mod data_plane;
mod ddl;
mod describe;
mod file_resources;
mod methods;
mod milvus_3;
mod retired;
mod service;

pub use service::Gateway;
