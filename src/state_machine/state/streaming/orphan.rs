//! Tracks orphans: after a restore from a backup, the vchannels that exist in the WALs but not in the backup.
//!
//! A streaming node routes all writes of a collection to its first vchannel on a pchannel, and never truncates a WAL
//! that has a vchannel whose checkpoint is stuck. So undrop avoids pchannels with orphans, and the leader eventually
//! drops the orphans.
//!
//! A streaming node acknowledges each CreateCollection in a WAL before its Assign RPC returns, so all orphans of an
//! assigned pchannel are known. Each orphan is stored as a key in the etcd key space.

use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::injected_bug;
use roost_machine::kv::{Read, Space};

use super::broadcast::message::to_pchannel;
use super::{pchannel, quarantine};
use crate::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use crate::pb::store;
use crate::state::data::segment::{collection_of, precedes};
use crate::state::keyspace::{DeleteKeys, PutKey};
use crate::state::undrop::UndropView;
use crate::state::{Command, View, keyspace};

/// Why an undrop must wait while [`may_have_unknown`] is true.
pub const NOT_REPLAYED: &str = "the streaming nodes have not replayed all WALs since the restore; try again later";
/// An orphan's key is this prefix followed by `<collection id>/<vchannel>`.
const KEY_PREFIX: &str = "roost/orphans/";

fn key(vchannel: &str) -> Vec<u8> {
    format!("{KEY_PREFIX}{}/{vchannel}", collection_of(vchannel).unwrap_or_default()).into_bytes()
}

/// Returns the vchannel's collection, even if it is dropped and only retained for undrop.
fn find_collection(read: &dyn Read, vchannel: &str) -> io::Result<Option<store::Collection>> {
    let id = collection_of(vchannel).unwrap_or_default();
    View::new(read).collection_by_id(id)?.map_or_else(|| UndropView::new(read).definition(id), |row| Ok(Some(row)))
}

/// Returns the command that records the vchannel as an orphan, if its creation in a WAL reveals a new orphan.
pub fn record_command(read: &dyn Read, vchannel: &str) -> io::Result<Option<Command>> {
    if collection_of(vchannel).is_none()
        || !quarantine::is_restored(read)?
        || injected_bug::is_active("undrop-on-used-pchannel")
    {
        return Ok(None);
    }
    let is_owner =
        |row: store::Collection| row.has_retired(vchannel) || row.vchannels.iter().any(|name| name == vchannel);
    if find_collection(read, vchannel)?.is_some_and(is_owner) || keyspace::get(read, &key(vchannel))?.is_some() {
        return Ok(None);
    }
    let put = PutRequest { key: key(vchannel), ..PutRequest::default() };
    Ok(Some(PutKey { request: put.encode_to_vec() }.into()))
}

/// Returns the command that removes the orphan record, if any, of a vchannel that was dropped in its WAL.
pub fn remove_command(read: &dyn Read, vchannel: &str) -> io::Result<Option<Command>> {
    let delete = DeleteRangeRequest { key: key(vchannel), ..DeleteRangeRequest::default() };
    Ok(keyspace::get(read, &delete.key)?.map(|_| DeleteKeys { request: delete.encode_to_vec() }.into()))
}

pub fn all(read: &dyn Read) -> io::Result<Vec<String>> {
    scan_prefix(read, KEY_PREFIX)
}

/// Returns the pchannels on which the collection has an orphan.
pub(crate) fn pchannels(read: &dyn Read, collection_id: i64) -> io::Result<Vec<String>> {
    let orphans = scan_prefix(read, &format!("{KEY_PREFIX}{collection_id}/"))?;
    Ok(orphans.iter().map(|vchannel| to_pchannel(vchannel).to_owned()).collect())
}

fn scan_prefix(read: &dyn Read, prefix: &str) -> io::Result<Vec<String>> {
    let mut vchannels = Vec::new();
    read.scan_prefix(Space::KEYS, prefix.as_bytes(), &mut |key, _| {
        let path = str::from_utf8(key).ok().and_then(|key| key.strip_prefix(KEY_PREFIX)?.split_once('/'));
        vchannels.extend(path.map(|(_, vchannel)| vchannel.to_owned()));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(vchannels)
}

/// Whether a WAL may have orphans that are not known yet, because no node has opened it since the restore.
pub fn may_have_unknown(read: &dyn Read) -> io::Result<bool> {
    quarantine::awaits_replay(read, &pchannel::all(read)?)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrphanAction {
    /// Garbage collection is on hold, so the operator may still restore a later backup that has this vchannel.
    Keep,
    Drop,
    /// Only remove the record: a drop would also close the collection's newer vchannel on the same pchannel.
    Untrack,
}

pub fn decide_action(read: &dyn Read, orphan: &str) -> io::Result<OrphanAction> {
    let view = View::new(read);
    let current = find_collection(read, orphan)?.unwrap_or_default();
    let sibling = current.vchannels.iter().find(|current| to_pchannel(current) == to_pchannel(orphan));
    Ok(match sibling {
        Some(sibling) if !precedes(sibling, orphan) => OrphanAction::Untrack,
        // Otherwise the node would route rows to the older vchannel, which it has closed, and never flush them.
        Some(_) if view.collection_by_id(current.id)?.is_some() => OrphanAction::Drop,
        _ if view.garbage().status()?.held.is_empty() => OrphanAction::Drop,
        _ => OrphanAction::Keep,
    })
}
