//! Copies, unchanged, the keys that Milvus nodes read and write directly through the etcd API.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_raft::kv::Space;
use roost_state_machine::pb::migration::Key;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::store::KeyRow;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::{settings, worker};
use roost_state_machine::state::keyspace::woodpecker;
use roost_state_machine::state::streaming::{orphan, quarantine, replayed_drop, wal_change};

use super::woodpecker::{ClusterWals, SKIP_LEASED};
use crate::{KvSink, MetaKv, MigrationReport, RecordSink, Result};

const WOODPECKER_KEYS: &str = "keys of Woodpecker";

/// The subset of a streaming node's `WALCheckpoint` that is set during a switch to another WAL type.
#[derive(Clone, PartialEq, Message)]
struct Checkpoint {
    #[prost(bytes = "vec", optional, tag = "6")]
    alter_wal_state: Option<Vec<u8>>,
}

pub(super) struct KeyGroup {
    prefix: String,
    /// The label for these keys in the report.
    kind: &'static str,
}

/// Returns the prefixes of all keys that belong to the cluster with this root path.
pub fn prefixes(root_path: &str) -> Vec<String> {
    vec![format!("{root_path}/"), woodpecker::DEFAULT_PREFIX.to_owned()]
}

impl KeyGroup {
    pub(super) fn contains(&self, root_path: &str, key: &[u8]) -> bool {
        match self.kind {
            WOODPECKER_KEYS => woodpecker::owns_key(&self.prefix, root_path, key),
            _ => key.starts_with(self.prefix.as_bytes()),
        }
    }
}

/// A key belongs to the first group that contains it, so a nested prefix comes before its parent.
pub(super) fn key_groups(root_path: &str, wal_prefixes: &BTreeSet<String>) -> Vec<KeyGroup> {
    let fixed = [
        KeyGroup { prefix: format!("{root_path}/config/"), kind: "settings" },
        KeyGroup { prefix: format!("{root_path}/meta/streamingnode-meta/"), kind: "keys of streaming nodes" },
    ];
    let wals = wal_prefixes.iter().rev().map(|prefix| KeyGroup { prefix: prefix.clone(), kind: WOODPECKER_KEYS });
    fixed.into_iter().chain(wals).collect()
}

pub(super) fn import(
    meta: &MetaKv<'_>,
    wal_prefixes: &BTreeSet<String>,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let groups = key_groups(meta.root_path, wal_prefixes);
    for (index, KeyGroup { prefix, kind }) in groups.iter().enumerate() {
        let wals = (*kind == WOODPECKER_KEYS).then(|| ClusterWals::read(meta, prefix)).transpose()?;
        for pair in meta.keys.scan(prefix.as_bytes()) {
            let (key, value) = pair?;
            if groups.iter().position(|group| group.contains(meta.root_path, &key)) != Some(index) {
                continue;
            }
            if let Some(reason) = wals.as_ref().and_then(|wals| wals.skip_reason(key.get(prefix.len()..)?)) {
                report.skip(reason);
                continue;
            }
            refuse_wal_switch(&key, &value, report);
            report.count(kind);
            records.add(Subject::Key(Key { key, value }))?;
        }
    }
    Ok(())
}

fn refuse_wal_switch(key: &[u8], value: &[u8], report: &mut MigrationReport) {
    if key.ends_with(b"/consume-checkpoint") && Checkpoint::decode(value).is_ok_and(|cp| cp.alter_wal_state.is_some()) {
        let advice = "start Milvus, and let it finish";
        report.refusals.add(format!("a WAL switch is in progress ({}): {advice}", key.escape_ascii()));
    }
}

/// An export does not say that the cluster was restored, so its metadata must match the WALs.
fn refuse_unfinished_restore(view: &View<'_>, report: &mut MigrationReport) -> Result<()> {
    // After a restore or an import, a quarantine blocks WAL metadata writes until the old streaming nodes have exited.
    if quarantine::duration(view.as_ref())?.is_some() {
        report.refusals.add("the cluster was just restored: wait until its quarantine has ended".to_owned());
    } else if orphan::may_have_unknown(view.as_ref())? {
        // Milvus would take a drop from after the backup for a new one, and discard the restored segments.
        let advice = "start the streaming nodes, and wait until all channels are assigned";
        report.refusals.add(format!("the WALs are not replayed since the restore: {advice}"));
    }
    // An orphan vchannel is left in a WAL by a restore. Milvus would never trim that WAL, and after a re-import an
    // undrop (the recovery of a dropped collection) could pick the same pchannel.
    if let Some(vchannel) = orphan::all(view.as_ref())?.first() {
        report.refusals.add(format!(
            "a restore has left {vchannel} in its WAL: start the streaming nodes, and release garbage collection"
        ));
    }
    for row in replayed_drop::closed_collections(view.as_ref())? {
        let database = view.database_by_id(row.database_id)?.unwrap_or_default().name;
        let finding =
            format!("collection {database}.{} or a partition of it takes no writes since the restore", row.name);
        report.refusals.add(format!("{finding}: see `roostctl problems`"));
    }
    Ok(())
}

pub(super) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    refuse_unfinished_restore(view, report)?;
    if wal_change::running(view.as_ref())?.is_some() {
        report.refusals.add("the WAL is being changed: start Milvus' nodes, and let that finish".to_owned());
    }
    report_roost_settings(view, sink.root_path, report)?;
    let groups = key_groups(sink.root_path, &woodpecker::prefixes(view.as_ref(), sink.root_path)?);
    let sessions = worker::session_prefix(sink.root_path);
    let catalog = format!("{}/meta/root-coord/", sink.root_path);
    view.as_ref().scan_prefix(Space::KEYS, catalog.as_bytes(), &mut |_, _| {
        report.refusals.add("this cluster is only the etcd of Milvus' coordinators: use `roostctl export etcd`".into());
        Ok(ControlFlow::Break(()))
    })?;
    view.as_ref().scan_prefix(Space::KEYS, &[], &mut |key, row| {
        let row = KeyRow::decode(row).map_err(io::Error::other)?;
        match groups.iter().find(|group| group.contains(sink.root_path, key)) {
            Some(_) if row.lease != 0 => report.skip(SKIP_LEASED),
            Some(group) => {
                report.count(group.kind);
                sink.put_key(key.to_vec(), row.value).map_err(io::Error::other)?;
            }
            None if key.starts_with(sessions.as_bytes()) => {}
            None => report.skip("keys of the etcd API that are not Milvus'"),
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(())
}

/// Reports the Roost-only settings, which are not exported. Omits their values, which may be secrets.
fn report_roost_settings(view: &View<'_>, root_path: &str, report: &mut MigrationReport) -> Result<()> {
    for value in settings::read(view.as_ref(), root_path)?.values.iter().filter(|value| !value.is_milvus) {
        report.changed.add(format!("the setting {} stays behind: put its counterpart into user.yaml", value.name));
    }
    Ok(())
}
