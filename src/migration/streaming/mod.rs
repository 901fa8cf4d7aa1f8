//! The physical channels with their terms, the control channel, and the configuration of replication.

mod export;
mod import;
#[cfg(test)]
mod tests;

use crate::kinds::{Fate, Kind};

pub(crate) use export::{control_pchannel, export};
pub(crate) use import::import;

pub(crate) const PCHANNELS: &str = "streamingcoord-meta/pchannel/";
const CONTROL_CHANNEL: &str = "streamingcoord-meta/cchannel";
const VERSION: &str = "streamingcoord-meta/version";
const REPLICATION: &str = "streamingcoord-meta/replicate-configuration";
/// Early versions of Milvus 2.6 end these two keys with a slash.
const OLD_CONTROL_CHANNEL: &str = "streamingcoord-meta/cchannel/";
const OLD_VERSION: &str = "streamingcoord-meta/version/";

/// The streaming version of Milvus 2.6.0, and the one since 2.6.5, in which all DDL passes through the logs.
const FIRST_VERSION: i64 = 1;
const LAST_VERSION: i64 = 2;
/// That of Milvus 3.0, which sets it by itself. It only tells that fields may be dropped.
const VERSION_OF_3: i64 = 3;

pub(crate) const KINDS: &[Kind] = &[
    Kind { prefix: PCHANNELS, fate: Fate::Message("milvus.proto.streaming.PChannelMeta") },
    Kind { prefix: CONTROL_CHANNEL, fate: Fate::Message("milvus.proto.streaming.CChannelMeta") },
    Kind { prefix: OLD_CONTROL_CHANNEL, fate: Fate::Message("milvus.proto.streaming.CChannelMeta") },
    Kind { prefix: VERSION, fate: Fate::Message("milvus.proto.streaming.StreamingVersion") },
    Kind { prefix: OLD_VERSION, fate: Fate::Message("milvus.proto.streaming.StreamingVersion") },
    Kind { prefix: REPLICATION, fate: Fate::Message("milvus.proto.streaming.ReplicateConfigurationMeta") },
    Kind {
        prefix: "streamingcoord-meta/replicating-pchannel/",
        fate: Fate::Refused(
            "replication to another cluster (CDC): remove the topology with UpdateReplicateConfiguration, and let \
             the CDC process finish",
        ),
    },
];
