//! The keys that Milvus' processes read and write themselves, through the etcd API. They are copied as they are.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_core::pb::migration::Key;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::store::KeyRow;
use roost_core::state::{View, orphan, quarantine, settings, woodpecker, worker};
use roost_raft::kv::Space;

use super::woodpecker::{LEASED, OwnLogs};
use crate::{Meta, Records, Report, Result, Target};

const OF_WOODPECKER: &str = "keys of Woodpecker";

/// The part of a streaming node's `WALCheckpoint` that is set while it moves to another kind of log.
#[derive(Clone, PartialEq, Message)]
struct Checkpoint {
    #[prost(bytes = "vec", optional, tag = "6")]
    alter_wal_state: Option<Vec<u8>>,
}

pub(super) struct Folder {
    prefix: String,
    /// The name of its keys in a report.
    kind: &'static str,
}

/// Returns the prefixes of all keys that belong to the cluster with this root path.
pub fn prefixes(root_path: &str) -> Vec<String> {
    vec![format!("{root_path}/"), woodpecker::USUAL.to_owned()]
}

impl Folder {
    pub(super) fn holds(&self, root_path: &str, key: &[u8]) -> bool {
        match self.kind {
            OF_WOODPECKER => woodpecker::holds(&self.prefix, root_path, key),
            _ => key.starts_with(self.prefix.as_bytes()),
        }
    }
}

/// A key belongs to the first folder that holds it, so an inner one precedes the one around it.
pub(super) fn folders(root_path: &str, of_woodpecker: &BTreeSet<String>) -> Vec<Folder> {
    let own = [
        Folder { prefix: format!("{root_path}/config/"), kind: "settings" },
        Folder { prefix: format!("{root_path}/meta/streamingnode-meta/"), kind: "keys of streaming nodes" },
    ];
    let logs = of_woodpecker.iter().rev().map(|prefix| Folder { prefix: prefix.clone(), kind: OF_WOODPECKER });
    own.into_iter().chain(logs).collect()
}

pub(super) fn import(
    meta: &Meta<'_>,
    of_woodpecker: &BTreeSet<String>,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let folders = folders(meta.root_path, of_woodpecker);
    for (place, Folder { prefix, kind }) in folders.iter().enumerate() {
        let logs = (*kind == OF_WOODPECKER).then(|| OwnLogs::read(meta, prefix)).transpose()?;
        for pair in meta.keys.scan(prefix.as_bytes()) {
            let (key, value) = pair?;
            if folders.iter().position(|folder| folder.holds(meta.root_path, &key)) != Some(place) {
                continue;
            }
            if let Some(reason) = logs.as_ref().and_then(|logs| logs.reason_to_leave(key.get(prefix.len()..)?)) {
                report.leave(reason);
                continue;
            }
            refuse_change_of_log(&key, &value, report);
            report.count(kind);
            records.add(Subject::Key(Key { key, value }))?;
        }
    }
    Ok(())
}

fn refuse_change_of_log(key: &[u8], value: &[u8], report: &mut Report) {
    if key.ends_with(b"/consume-checkpoint") && Checkpoint::decode(value).is_ok_and(|at| at.alter_wal_state.is_some()) {
        let advice = "start Milvus, and let it finish";
        report.refusals.add(format!("a change of the log is under way ({}): {advice}", key.escape_ascii()));
    }
}

pub(super) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    if quarantine::length(view.as_ref())?.is_some() {
        report.refusals.add("the cluster was just restored: wait until its quarantine has ended".to_owned());
    }
    // Milvus would never trim its WAL, and after another import an undrop could choose the same pchannel.
    if let Some(vchannel) = orphan::all(view.as_ref())?.first() {
        report.refusals.add(format!(
            "a restore has left {vchannel} in its WAL: start the streaming nodes, and release garbage collection"
        ));
    }
    name_own_settings(view, target.root_path, report)?;
    let folders = folders(target.root_path, &woodpecker::folders(view.as_ref(), target.root_path)?);
    let sessions = worker::folder(target.root_path);
    let catalogue = format!("{}/meta/root-coord/", target.root_path);
    view.as_ref().scan_prefix(Space::KEYS, catalogue.as_bytes(), &mut |_, _| {
        report.refusals.add("this cluster is only the etcd of Milvus' coordinators: use `roostctl export etcd`".into());
        Ok(ControlFlow::Break(()))
    })?;
    view.as_ref().scan_prefix(Space::KEYS, &[], &mut |key, row| {
        let row = KeyRow::decode(row).map_err(io::Error::other)?;
        match folders.iter().find(|folder| folder.holds(target.root_path, key)) {
            Some(_) if row.lease != 0 => report.leave(LEASED),
            Some(folder) => {
                report.count(folder.kind);
                target.put_key(key.to_vec(), row.value).map_err(io::Error::other)?;
            }
            None if key.starts_with(sessions.as_bytes()) => {}
            None => report.leave("keys of the etcd API that are not Milvus'"),
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(())
}

/// Leaves out the values, which may be secrets.
fn name_own_settings(view: &View<'_>, root_path: &str, report: &mut Report) -> Result<()> {
    for value in settings::read(view.as_ref(), root_path)?.values.iter().filter(|value| !value.is_milvus) {
        report.changed.add(format!("the setting {} stays behind: put its counterpart into user.yaml", value.name));
    }
    Ok(())
}
