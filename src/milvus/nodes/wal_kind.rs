//! Determines which WAL implementation the cluster uses. All processes must use the same kind. Milvus' coordinator
//! stores its `mq.type` in etcd, where it overrides every process's setting. Roost opens no WAL itself, so it stores
//! the kind that the streaming nodes use first.
//!
//! The kind also decides whether a channel may be reassigned before its owner has released it.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use roost_config::{Config, ConfigProblem};
use roost_raft::injected_bug;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::View;
use roost_state_machine::state::engine::tables::CHECKPOINTS;
use roost_state_machine::state::keyspace::{self, RunTxn};
use roost_state_machine::state::streaming::pchannel::recovery_checkpoint;
use roost_state_machine::state::streaming::wal_change::{self, setting_key};

use super::publish::put_if_unchanged;

/// Number of vchannel checkpoints that are sampled to determine the WAL kind.
const CHECKPOINT_SAMPLE_SIZE: usize = 64;

/// Returns the kind in the pchannel's recovery state. Every later owner opens this kind, whatever its settings are.
fn recorded_kind(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<Option<WalName>> {
    if let Some(kind) = View::new(read).pchannel(pchannel)?.and_then(|row| row.switched_kind()) {
        return Ok(Some(kind));
    }
    let checkpoint = recovery_checkpoint(read, root, pchannel)?;
    Ok(checkpoint.and_then(|checkpoint| checkpoint.message_id).map(|id| id.wal_name()))
}

/// Returns whether the WAL is known to reject appends from the pchannel's previous owners. Only Woodpecker does.
pub fn can_fence(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<bool> {
    if injected_bug::is_active("bypass-unfenced-owner") {
        return Ok(true);
    }
    if let Some(kind) = recorded_kind(read, root, pchannel)? {
        return Ok(kind == WalName::WoodPecker);
    }
    // Some nodes store their recovery state elsewhere, so fall back to the WAL kind in the channel checkpoints.
    let checkpoints = CHECKPOINTS.page(read, &(), None, CHECKPOINT_SAMPLE_SIZE)?;
    let kinds = checkpoints.into_iter().filter_map(|(_, row)| Some(row.position?.wal_name()));
    let mut known = kinds.filter(|kind| *kind != WalName::Unknown).peekable();
    Ok(known.peek().is_some() && known.all(|kind| kind == WalName::WoodPecker))
}

/// Returns whether every pchannel assigned to this node has a WAL that supports fencing.
pub fn can_fence_node(read: &dyn Read, root: &str, node: i64) -> io::Result<bool> {
    for row in View::new(read).pchannels()? {
        if row.node.is_some_and(|owner| owner.server_id == node) && !can_fence(read, root, &row.name)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Describes what the pchannel is waiting for, if it cannot be opened until live previous owners release it.
pub fn pending_release(read: &dyn Read, root: &str, pchannel: &str) -> io::Result<Option<String>> {
    let view = View::new(read);
    let histories = view.pchannel(pchannel)?.map(|row| row.histories).unwrap_or_default();
    let mut holders = Vec::new();
    for node in histories.into_iter().filter_map(|past| past.node) {
        if view.worker_with_role(node.server_id, WorkerRole::StreamingNode)?.is_some() {
            holders.push(format!("node {}", node.server_id));
        }
    }
    if holders.is_empty() || can_fence(read, root, pchannel)? {
        return Ok(None);
    }
    let holders = holders.join(" and ");
    Ok(Some(format!("the release by {holders} or the end of its session, as the WAL is not known to fence")))
}

/// Maps each `mq.type` that streaming nodes have used to one example pchannel.
pub fn kinds_in_use(read: &dyn Read, root: &str) -> io::Result<BTreeMap<String, String>> {
    let mut kinds = BTreeMap::new();
    for pchannel in View::new(read).pchannels()? {
        let kind = recorded_kind(read, root, &pchannel.name)?;
        if let Some(kind) = kind.filter(|kind| !matches!(kind, WalName::Unknown | WalName::Test)) {
            kinds.entry(kind.as_str_name().to_lowercase()).or_insert(pchannel.name);
        }
    }
    Ok(kinds)
}

/// Returns the command that stores `mq.type`, if it is missing and all streaming nodes agree.
pub(super) fn pin_command(read: &dyn Read, root: &str) -> io::Result<Option<RunTxn>> {
    let key = setting_key(root);
    if keyspace::get(read, &key)?.is_some() {
        return Ok(None);
    }
    let kinds: Vec<String> = kinds_in_use(read, root)?.into_keys().collect();
    let [kind] = kinds.as_slice() else { return Ok(None) };
    let txn = put_if_unchanged(PutRequest { key, value: kind.clone().into_bytes(), ..PutRequest::default() }, None);
    Ok(Some(RunTxn { request: txn.encode_to_vec() }))
}

/// Returns a warning for operators if the pchannels use different WAL kinds, and no change explains that.
pub fn find_mismatch(read: &dyn Read, root: &str) -> io::Result<Option<String>> {
    if wal_change::running(read)?.is_some() {
        return Ok(None);
    }
    let kinds = kinds_in_use(read, root)?;
    let uses: Vec<String> = kinds.iter().map(|(kind, pchannel)| format!("{pchannel} is in {kind}")).collect();
    Ok((kinds.len() > 1).then(|| format!("streaming nodes differ in mq.type (MQ_TYPE): {}", uses.join(", "))))
}

/// Whether a change of the WAL explains why this `mq.type` of a configuration is not that of all channels. The stored
/// setting overrides it, so the files need not be edited at the moment of the change.
pub fn is_overridden(read: &dyn Read, name: &str) -> io::Result<bool> {
    let is_target = wal_change::running(read)?.is_some_and(|change| wal_change::kind_name(change.target) == name);
    Ok(is_target || wal_change::is_past(read, name)?)
}

/// Rejects a configuration that changes the WAL kind, because existing data would be left behind in the old WAL.
pub fn check_unchanged(read: &dyn Read, config: &Config) -> io::Result<Option<ConfigProblem>> {
    let new_kind = config.streaming.wal.to_lowercase();
    if new_kind.is_empty() || is_overridden(read, &new_kind)? {
        return Ok(None);
    }
    let used: Vec<String> = kinds_in_use(read, &config.etcd.root_path)?.into_keys().collect();
    if used.is_empty() || used.contains(&new_kind) {
        return Ok(None);
    }
    let used = used.join(" and ");
    let reason =
        format!("mq.type is {new_kind}, but this cluster's WAL is {used}; only `roostctl wal change` changes it");
    Ok(Some(ConfigProblem { key: "streaming.wal".to_owned(), reason }))
}
