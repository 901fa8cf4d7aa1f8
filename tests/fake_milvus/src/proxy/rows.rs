//! The messages, the service and the client that `rows.proto` declares.

#![allow(clippy::all, clippy::pedantic, missing_docs, rustdoc::all, unreachable_pub, reason = "generated code")]

pub use roost_state_machine::pb::milvus::{FlushRequest, FlushResponse, GetFlushStateRequest, GetFlushStateResponse};

include!(concat!(env!("OUT_DIR"), "/milvus.proto.milvus.rs"));
