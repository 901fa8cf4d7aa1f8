//! Migrates StreamingCoord's metadata: pchannels and their terms, the control channel, and the replication config.

mod export;
mod import;
#[cfg(test)]
mod tests;

use crate::kinds::{Action, KeyKind};

pub(crate) use export::{control_pchannel, export};
pub(crate) use import::import;

pub(crate) const PCHANNELS: &str = "streamingcoord-meta/pchannel/";
const CONTROL_CHANNEL: &str = "streamingcoord-meta/cchannel";
const VERSION: &str = "streamingcoord-meta/version";
const REPLICATION: &str = "streamingcoord-meta/replicate-configuration";
/// Early versions of Milvus 2.6 end these two keys with a slash.
const OLD_CONTROL_CHANNEL: &str = "streamingcoord-meta/cchannel/";
const OLD_VERSION: &str = "streamingcoord-meta/version/";

/// The streaming versions of Milvus 2.6.0 and of 2.6.5 onward, where all DDL goes through the WAL.
const VERSION_2_6_0: i64 = 1;
const VERSION_2_6_5: i64 = 2;
/// Milvus 3.0 sets this streaming version automatically. It only indicates that schema fields may be dropped.
const VERSION_3_0: i64 = 3;

pub(crate) const KINDS: &[KeyKind] = &[
    KeyKind { prefix: PCHANNELS, action: Action::Decode("milvus.proto.streaming.PChannelMeta") },
    KeyKind { prefix: CONTROL_CHANNEL, action: Action::Decode("milvus.proto.streaming.CChannelMeta") },
    KeyKind { prefix: OLD_CONTROL_CHANNEL, action: Action::Decode("milvus.proto.streaming.CChannelMeta") },
    KeyKind { prefix: VERSION, action: Action::Decode("milvus.proto.streaming.StreamingVersion") },
    KeyKind { prefix: OLD_VERSION, action: Action::Decode("milvus.proto.streaming.StreamingVersion") },
    KeyKind { prefix: REPLICATION, action: Action::Decode("milvus.proto.streaming.ReplicateConfigurationMeta") },
    KeyKind {
        prefix: "streamingcoord-meta/replicating-pchannel/",
        action: Action::Refuse(
            "replication to another cluster (CDC): remove the topology with UpdateReplicateConfiguration, and let \
             the CDC process finish",
        ),
    },
];
