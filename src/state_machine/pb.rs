//! Generated protobuf and gRPC types, one module for each package in `proto/`.
//! `common`, `schema`, `milvus`, `internal`, `rootcoord`, `proxy`, `query`, `data`, `streaming`, `messages`, `msg`,
//! `index`, `feder`, `rg` and `etcd_meta` are Milvus 2.6's contract, `etcd` is etcd v3's, `otlp` is
//! OpenTelemetry's; all others are Roost's.

/// Generated code names sibling packages by relative paths, so it keeps the packages' own nesting.
#[allow(clippy::all, clippy::pedantic, missing_docs, rustdoc::all, unreachable_pub, reason = "generated code")]
mod packages {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

pub use roost_proto::milvus::proto::etcd as etcd_meta;
pub use roost_proto::milvus::proto::{
    common, data, feder, index, internal, messages, milvus, msg, proxy, query, rg, rootcoord, schema, streaming,
};
pub use roost_proto::otlp;

pub use packages::roost::access::v1 as access;
pub use packages::roost::admin::v1 as admin;
pub use packages::roost::backup::v1 as backup;
pub use packages::roost::calls::v1 as calls;
pub use packages::roost::catalog::v1 as catalog;
pub use packages::roost::data::v1 as roost_data;
pub use packages::roost::inventory::v1 as inventory;
pub use packages::roost::migration::v1 as migration;
pub use packages::roost::monitor::v1 as monitor;
pub use packages::roost::relay::v1 as relay;
pub use packages::roost::serving::v1 as serving;
pub use packages::roost::session::v1 as session;
pub use packages::roost::settings::v1 as settings;
pub use packages::roost::sim::v1 as sim;
pub use packages::roost::store::v1 as store;
pub use packages::roost::streaming::v1 as roost_streaming;
pub use packages::roost::tso::v1 as tso;

/// The etcd v3 packages, under shorter names.
pub mod etcd {
    pub use roost_proto::{
        authpb as auth, etcdserverpb as api, mvccpb as kv, v3electionpb as election, v3lockpb as lock,
    };
}

/// Every package's descriptors, annotations included.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
/// The descriptors with comments, for gRPC reflection. Their source locations take many megabytes once decoded.
pub const DOCUMENTED_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/documented.bin"));

/// Serializes 0 and the empty string as null, because these messages have no other way to mark a field as unset.
fn null_if_unset<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Default + PartialEq + serde::Serialize,
    S: serde::Serializer,
{
    if *value == T::default() { serializer.serialize_none() } else { value.serialize(serializer) }
}
