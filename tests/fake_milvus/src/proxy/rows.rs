//! The messages and the service that `rows.proto` declares.

#![allow(clippy::all, clippy::pedantic, missing_docs, rustdoc::all, unreachable_pub, reason = "generated code")]

include!(concat!(env!("OUT_DIR"), "/milvus.proto.milvus.rs"));
