//! The kind of Milvus' log. All processes must use the same one. Milvus' coordinator stores its own `mq.type` in etcd,
//! where it overrides the settings of all processes. Roost has no log of its own, so it stores the kind that the
//! streaming nodes use first.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use roost_raft::kv::Read;

use super::publish::put_if_missing;
use crate::pb::common::{MessageId, WalName};
use crate::pb::etcd::api::PutRequest;
use crate::state::keyspace::{self, KeyspaceCommand};
use crate::state::{Command, View};

/// The part of a streaming node's `WALCheckpoint` that names its log.
#[derive(Clone, PartialEq, Message)]
struct Checkpoint {
    #[prost(message, optional, tag = "1")]
    message_id: Option<MessageId>,
}

fn setting_key(root: &str) -> Vec<u8> {
    format!("{root}/config/mqtype").into_bytes()
}

/// Returns a pchannel for each value of `mq.type` with which streaming nodes have opened one.
fn in_use(read: &dyn Read, root: &str) -> io::Result<BTreeMap<String, String>> {
    let mut kinds = BTreeMap::new();
    for pchannel in View::new(read).pchannels()? {
        let key = format!("{root}/meta/streamingnode-meta/wal/{}/consume-checkpoint", pchannel.name);
        let row = keyspace::get(read, key.as_bytes())?;
        let id = row.and_then(|row| Checkpoint::decode(row.value.as_slice()).ok()?.message_id);
        if let Some(kind) = id.map(|id| id.wal_name()).filter(|kind| !matches!(kind, WalName::Unknown | WalName::Test))
        {
            kinds.entry(kind.as_str_name().to_lowercase()).or_insert(pchannel.name);
        }
    }
    Ok(kinds)
}

/// Returns the command that stores the setting, if it is missing and all streaming nodes agree.
pub(super) fn pin(read: &dyn Read, root: &str) -> io::Result<Option<Command>> {
    let key = setting_key(root);
    if keyspace::get(read, &key)?.is_some() {
        return Ok(None);
    }
    let kinds: Vec<String> = in_use(read, root)?.into_keys().collect();
    let [kind] = kinds.as_slice() else { return Ok(None) };
    let txn = put_if_missing(PutRequest { key, value: kind.clone().into_bytes(), ..PutRequest::default() });
    Ok(Some(Command::Keyspace(KeyspaceCommand::Txn(txn.encode_to_vec()))))
}

/// Returns a sentence for operators if the pchannels are not all in the same kind of log.
pub fn disagreement(read: &dyn Read, root: &str) -> io::Result<Option<String>> {
    let kinds = in_use(read, root)?;
    let uses: Vec<String> = kinds.iter().map(|(kind, pchannel)| format!("{pchannel} is in {kind}")).collect();
    Ok((kinds.len() > 1).then(|| format!("streaming nodes differ in mq.type (MQ_TYPE): {}", uses.join(", "))))
}
