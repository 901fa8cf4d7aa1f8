//! Migrates QueryCoord's metadata: resource groups, collection loads and replicas.

mod export;
mod import;
#[cfg(test)]
mod tests;

use crate::kinds::{Action, KeyKind};

pub(crate) use export::export;
pub(crate) use import::import;

/// Followed by `<collection>`.
pub(crate) const LOADS: &str = "querycoord-collection-loadinfo/";
/// Followed by `<collection>/<partition>`.
pub(crate) const LOADED_PARTITIONS: &str = "querycoord-partition-loadinfo/";
/// Followed by `<collection>/<replica>`.
pub(crate) const REPLICAS: &str = "querycoord-replica/";
/// Followed by the resource group name.
pub(crate) const GROUPS: &str = "queryCoord-ResourceGroup/";
/// Replicas in the Milvus 2.1 format, which 2.6 still reads.
const OLD_REPLICAS: &str = "queryCoord-ReplicaMeta/";

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: LOADS, action: Action::Decode("milvus.proto.query.CollectionLoadInfo") },
    KeyKind { prefix: LOADED_PARTITIONS, action: Action::Decode("milvus.proto.query.PartitionLoadInfo") },
    KeyKind { prefix: REPLICAS, action: Action::Decode("milvus.proto.query.Replica") },
    KeyKind { prefix: GROUPS, action: Action::Decode("milvus.proto.query.ResourceGroup") },
    KeyKind { prefix: OLD_REPLICAS, action: Action::Decode("milvus.proto.milvus.ReplicaInfo") },
    KeyKind {
        prefix: "queryCoord-collectionMeta/",
        action: Action::Skip("loads of Milvus 2.1, which 2.6 does not read"),
    },
    KeyKind { prefix: "queryCoord-Collection-Target/", action: Action::Skip("targets of loads, which are made anew") },
];
