//! The recovery state that streaming nodes keep for each pchannel in the etcd key space.

use std::io;

use prost::Message;
use roost_machine::kv::Read;

use crate::pb::common::MessageId;
use crate::state::keyspace;

/// The part of a streaming node's `WALCheckpoint` that records how far the node has consumed the WAL.
#[derive(Clone, PartialEq, Message)]
pub struct RecoveryCheckpoint {
    #[prost(message, optional, tag = "1")]
    pub message_id: Option<MessageId>,
    #[prost(uint64, tag = "2")]
    pub time_tick: u64,
}

/// Returns the key of the checkpoint. `root` is Milvus' root path.
pub fn recovery_key(root: &str, pchannel: &str) -> Vec<u8> {
    format!("{root}/meta/streamingnode-meta/wal/{pchannel}/consume-checkpoint").into_bytes()
}

/// Reads the checkpoint, which a node writes before its first Assign returns. `root` is Milvus' root path.
pub fn recovery_checkpoint(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<Option<RecoveryCheckpoint>> {
    let row = keyspace::get(read, &recovery_key(root, pchannel))?;
    Ok(row.and_then(|row| RecoveryCheckpoint::decode(row.value.as_slice()).ok()))
}
