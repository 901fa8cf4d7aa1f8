//! QueryCoord's keys: resource groups, and loads with their replicas.

mod export;
mod import;
#[cfg(test)]
mod tests;

use crate::kinds::{Fate, Kind};

pub(crate) use export::export;
pub(crate) use import::import;

/// Followed by a collection.
pub(crate) const LOADS: &str = "querycoord-collection-loadinfo/";
/// Followed by a collection and a partition.
pub(crate) const LOADED_PARTITIONS: &str = "querycoord-partition-loadinfo/";
/// Followed by a collection and a replica.
pub(crate) const REPLICAS: &str = "querycoord-replica/";
/// Followed by a name.
pub(crate) const GROUPS: &str = "queryCoord-ResourceGroup/";
/// Milvus 2.1 wrote them, and 2.6 still reads them.
const OLD_REPLICAS: &str = "queryCoord-ReplicaMeta/";

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: LOADS, fate: Fate::Message("milvus.proto.query.CollectionLoadInfo") },
    Kind { prefix: LOADED_PARTITIONS, fate: Fate::Message("milvus.proto.query.PartitionLoadInfo") },
    Kind { prefix: REPLICAS, fate: Fate::Message("milvus.proto.query.Replica") },
    Kind { prefix: GROUPS, fate: Fate::Message("milvus.proto.query.ResourceGroup") },
    Kind { prefix: OLD_REPLICAS, fate: Fate::Message("milvus.proto.milvus.ReplicaInfo") },
    Kind { prefix: "queryCoord-collectionMeta/", fate: Fate::Left("loads of Milvus 2.1, which 2.6 does not read") },
    Kind { prefix: "queryCoord-Collection-Target/", fate: Fate::Left("targets of loads, which are made anew") },
];
