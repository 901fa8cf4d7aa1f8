//! Orphans: vchannels that the old cluster created after the restored backup. Only the WALs have them.
//!
//! A streaming node gives all writes of a collection to the first of its vchannels on a pchannel, and trims no WAL with
//! a vchannel that never saves. So an undrop avoids the pchannels of orphans, and the leader drops them in the end.
//!
//! Nodes acknowledge every replayed creation before Assign returns, so the orphans of an assigned pchannel are known.
//! Each is a key of the etcd API, like the quarantine.

use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_raft::kv::{Read, Space};
use roost_raft::mutation;

use super::broadcast::message::pchannel_of;
use super::keyspace::{self, KeyspaceCommand};
use super::segment::{collection_of, precedes};
use super::undrop::UndropView;
use super::{Command, View, pchannel, physical_ms, quarantine};
use crate::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use crate::pb::store::{self, PChannelState};

/// The first apply version in which an undrop allows for orphans.
pub(super) const SINCE: u32 = 12;
/// Followed by the id of the collection, a slash and the vchannel.
const FOLDER: &str = "roost/orphans/";

fn key(vchannel: &str) -> Vec<u8> {
    format!("{FOLDER}{}/{vchannel}", collection_of(vchannel).unwrap_or_default()).into_bytes()
}

/// Returns the vchannel's collection, also if that is dropped and kept.
fn collection(read: &dyn Read, vchannel: &str) -> io::Result<Option<store::Collection>> {
    let id = collection_of(vchannel).unwrap_or_default();
    View::new(read).collection_by_id(id)?.map_or_else(|| UndropView::new(read).definition(id), |row| Ok(Some(row)))
}

/// Returns the command that records an orphan, if this creation in a WAL shows a new one.
pub fn created(read: &dyn Read, vchannel: &str) -> io::Result<Option<Command>> {
    if collection_of(vchannel).is_none()
        || !quarantine::is_restored(read)?
        || mutation::active("undrop-on-used-pchannel")
    {
        return Ok(None);
    }
    let is_own = |row: store::Collection| row.has_retired(vchannel) || row.vchannels.iter().any(|own| own == vchannel);
    if collection(read, vchannel)?.is_some_and(is_own) || keyspace::get(read, &key(vchannel))?.is_some() {
        return Ok(None);
    }
    let put = PutRequest { key: key(vchannel), ..PutRequest::default() };
    Ok(Some(Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()))))
}

/// Returns the command that forgets an orphan, if this drop in a WAL ends one.
pub fn dropped(read: &dyn Read, vchannel: &str) -> io::Result<Option<Command>> {
    let delete = DeleteRangeRequest { key: key(vchannel), ..DeleteRangeRequest::default() };
    Ok(keyspace::get(read, &delete.key)?
        .map(|_| Command::Keyspace(KeyspaceCommand::DeleteRange(delete.encode_to_vec()))))
}

pub fn all(read: &dyn Read) -> io::Result<Vec<String>> {
    below(read, FOLDER)
}

/// Returns the pchannels on which the collection has an orphan.
pub(super) fn pchannels(read: &dyn Read, collection_id: i64) -> io::Result<Vec<String>> {
    let orphans = below(read, &format!("{FOLDER}{collection_id}/"))?;
    Ok(orphans.iter().map(|vchannel| pchannel_of(vchannel).to_owned()).collect())
}

fn below(read: &dyn Read, prefix: &str) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    read.scan_prefix(Space::KEYS, prefix.as_bytes(), &mut |key, _| {
        let path = str::from_utf8(key).ok().and_then(|key| key.strip_prefix(FOLDER)?.split_once('/'));
        found.extend(path.map(|(_, vchannel)| vchannel.to_owned()));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Whether a WAL may have orphans that are not known yet, because no node has opened it since the restore.
pub fn may_be_unknown(read: &dyn Read) -> io::Result<bool> {
    let ended_ms = physical_ms(quarantine::ended_ts(read)?);
    let is_unread = |row: &store::PChannel| row.state() != PChannelState::Assigned && row.last_assigned_ms < ended_ms;
    Ok(quarantine::length(read)?.is_some() || (ended_ms > 0 && pchannel::all(read)?.iter().any(is_unread)))
}

/// What the leader does about an orphan now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrphanFate {
    /// The operator may still restore a later backup, which has this vchannel.
    Keep,
    Drop,
    /// A drop would end the vchannel that the collection has got on this pchannel since.
    Forget,
}

pub fn fate(read: &dyn Read, orphan: &str) -> io::Result<OrphanFate> {
    let view = View::new(read);
    let own = collection(read, orphan)?.unwrap_or_default();
    let neighbour = own.vchannels.iter().find(|own| pchannel_of(own) == pchannel_of(orphan));
    Ok(match neighbour {
        Some(neighbour) if !precedes(neighbour, orphan) => OrphanFate::Forget,
        // The node would accept the rows for the older vchannel, which it has closed, and never save them.
        Some(_) if view.collection_by_id(own.id)?.is_some() => OrphanFate::Drop,
        _ if view.garbage().status()?.held.is_empty() => OrphanFate::Drop,
        _ => OrphanFate::Keep,
    })
}
