//! Generated code for the third-party protocols that Roost speaks, one module per package: Milvus 2.6's internal and
//! client APIs, the etcd v3 API, and OpenTelemetry traces.

pub mod codec;
pub mod rpc;

/// Generated code names sibling packages by relative paths, so it keeps the packages' own nesting.
#[allow(clippy::all, clippy::pedantic, missing_docs, rustdoc::all, unreachable_pub, reason = "generated code")]
mod packages {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

pub use packages::{authpb, etcdserverpb, milvus, mvccpb, otlp, v3electionpb, v3lockpb};

use milvus::proto::common::Status;
use milvus::proto::milvus::BoolResponse;

/// The success status, for calls that return no value.
impl From<()> for Status {
    fn from((): ()) -> Self {
        Status::default()
    }
}

impl From<bool> for BoolResponse {
    fn from(value: bool) -> Self {
        BoolResponse { status: Some(Status::default()), value }
    }
}
