//! The kind of Milvus' log. All processes must use the same one. Milvus' coordinator stores its own `mq.type` in etcd,
//! where it overrides the settings of all processes. Roost has no log of its own, so it stores the kind that the
//! streaming nodes use first.
//!
//! The kind also decides whether a channel may leave a node that has not released it.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use roost_raft::kv::Read;
use roost_raft::mutation;

use super::publish::put_if_missing;
use crate::config::{Config, Problem};
use crate::pb::common::WalName;
use crate::pb::etcd::api::PutRequest;
use crate::pb::store::WorkerRole;
use crate::state::keyspace::{self, KeyspaceCommand};
use crate::state::pchannel::recovery_checkpoint;
use crate::state::tables::CHECKPOINTS;
use crate::state::{Command, View};

/// Number of vchannels' checkpoints that are read to find the kind of log.
const CHECKPOINTS_READ: usize = 64;

fn setting_key(root: &str) -> Vec<u8> {
    format!("{root}/config/mqtype").into_bytes()
}

/// Returns the kind in the pchannel's recovery state. Every later owner opens this kind, whatever its settings are.
fn recorded(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<Option<WalName>> {
    let checkpoint = recovery_checkpoint(read, root, pchannel)?;
    Ok(checkpoint.and_then(|checkpoint| checkpoint.message_id).map(|id| id.wal_name()))
}

/// Whether the log rejects appends of the pchannel's previous owners. Only Woodpecker does. An unknown kind does not
/// count.
pub fn fences(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<bool> {
    if mutation::active("bypass-unfenced-owner") {
        return Ok(true);
    }
    if let Some(kind) = recorded(read, root, pchannel)? {
        return Ok(kind == WalName::WoodPecker);
    }
    // Some nodes keep their recovery state elsewhere. Their checkpoints name the log too.
    let checkpoints = CHECKPOINTS.page(read, &(), None, CHECKPOINTS_READ)?;
    let kinds = checkpoints.into_iter().filter_map(|(_, row)| Some(row.position?.wal_name()));
    let mut known = kinds.filter(|kind| *kind != WalName::Unknown).peekable();
    Ok(known.peek().is_some() && known.all(|kind| kind == WalName::WoodPecker))
}

/// Whether every pchannel that is assigned to this node has a log that fences.
pub fn fences_all_of(read: &dyn Read, root: &str, node: i64) -> io::Result<bool> {
    for row in View::new(read).pchannels()? {
        if row.node.is_some_and(|owner| owner.server_id == node) && !fences(read, root, &row.name)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns a phrase for operators if the pchannel cannot be opened before other live nodes have released it.
pub fn awaited(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<Option<String>> {
    let view = View::new(read);
    let histories = view.pchannel(pchannel)?.map(|row| row.histories).unwrap_or_default();
    let mut holders = Vec::new();
    for node in histories.into_iter().filter_map(|past| past.node) {
        if view.worker_as(node.server_id, WorkerRole::StreamingNode)?.is_some() {
            holders.push(format!("node {}", node.server_id));
        }
    }
    if holders.is_empty() || fences(read, root, pchannel)? {
        return Ok(None);
    }
    let holders = holders.join(" and ");
    Ok(Some(format!("the release by {holders} or the end of its session, as the log is not known to fence")))
}

/// Returns a pchannel for each value of `mq.type` with which streaming nodes have opened one.
pub fn in_use(read: &dyn Read, root: &str) -> io::Result<BTreeMap<String, String>> {
    let mut kinds = BTreeMap::new();
    for pchannel in View::new(read).pchannels()? {
        let kind = recorded(read, root, &pchannel.name)?;
        if let Some(kind) = kind.filter(|kind| !matches!(kind, WalName::Unknown | WalName::Test)) {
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

/// Refuses settings that name another kind of log than the cluster has used. Its rows would stay in the old one.
pub fn change_problem(read: &dyn Read, config: &Config) -> io::Result<Option<Problem>> {
    let wanted = config.streaming.wal.to_lowercase();
    if wanted.is_empty() {
        return Ok(None);
    }
    let used: Vec<String> = in_use(read, &config.etcd.root_path)?.into_keys().collect();
    if used.is_empty() || used.contains(&wanted) {
        return Ok(None);
    }
    let used = used.join(" and ");
    let reason = format!("mq.type is {wanted}, but this cluster's log is {used}, and Roost cannot change the log");
    Ok(Some(Problem { key: "streaming.wal".to_owned(), reason }))
}
