//! Tracks closed vchannels: after a restore, those whose WAL has a drop that is newer than the backup.
//!
//! A streaming node acknowledges each broadcast drop in a WAL before its Assign RPC returns. The drop of an orphan is
//! no broadcast, and is reported a little later. Each closed vchannel is stored as a key in the etcd key space.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use roost_machine::kv::Read;

use super::keyspace::{self, KeyspaceCommand};
use super::segment::collection_of;
use super::{Command, View, quarantine};
use crate::pb::etcd::api::{PutRequest, RangeRequest};
use crate::pb::store::Collection;

/// Followed by the name of a vchannel.
const KEY_PREFIX: &str = "roost/closed/";
const RANGE_END: &str = "roost/closed0";
/// The value for [`DropScope::Collection`]. Otherwise it is empty.
const WHOLE_COLLECTION: &[u8] = b"collection";

/// How much of a collection a WAL is known to have dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropScope {
    Partition,
    /// Milvus no longer flushes the vchannel.
    Collection,
}

impl DropScope {
    fn decode(value: &[u8]) -> Self {
        if value == WHOLE_COLLECTION { Self::Collection } else { Self::Partition }
    }
}

fn key(vchannel: &str) -> Vec<u8> {
    format!("{KEY_PREFIX}{vchannel}").into_bytes()
}

fn owner_of(read: &dyn Read, vchannel: &str) -> io::Result<Option<Collection>> {
    let collection = View::new(read).collection_by_id(collection_of(vchannel).unwrap_or_default())?;
    Ok(collection.filter(|collection| collection.vchannels.iter().any(|name| name == vchannel)))
}

/// Whether the old cluster has made this drop of the vchannel's collection, or of one of its partitions. This cluster's
/// own drops remove the collection or partition first.
pub fn is_undone(read: &dyn Read, vchannel: &str, partition_id: Option<i64>) -> io::Result<bool> {
    if !quarantine::is_restored(read)? {
        return Ok(false);
    }
    let Some(owner) = owner_of(read, vchannel)? else { return Ok(false) };
    partition_id.map_or(Ok(true), |id| View::new(read).has_partition(owner.id, id))
}

/// Returns the command that records an undone drop, unless at least as much is recorded.
pub fn record_command(read: &dyn Read, vchannel: &str, scope: DropScope) -> io::Result<Option<Command>> {
    let key = key(vchannel);
    if keyspace::get(read, &key)?.is_some_and(|row| DropScope::decode(&row.value) >= scope) {
        return Ok(None);
    }
    let value = if scope == DropScope::Collection { WHOLE_COLLECTION.to_vec() } else { Vec::new() };
    let put = PutRequest { key, value, ..PutRequest::default() };
    Ok(Some(Command::Keyspace(KeyspaceCommand::Put(put.encode_to_vec()))))
}

pub fn closed_vchannels(read: &dyn Read) -> io::Result<BTreeMap<String, DropScope>> {
    let range = RangeRequest { key: KEY_PREFIX.into(), range_end: RANGE_END.into(), ..RangeRequest::default() };
    let rows = keyspace::range(read, &range).map_err(io::Error::other)?.kvs;
    let vchannel = |key: &[u8]| String::from_utf8_lossy(key).trim_start_matches(KEY_PREFIX).to_owned();
    Ok(rows.iter().map(|row| (vchannel(&row.key), DropScope::decode(&row.value))).collect())
}

/// Returns the names of the collections that still have a closed vchannel.
pub fn closed_collections(read: &dyn Read) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for vchannel in closed_vchannels(read)?.keys() {
        names.extend(owner_of(read, vchannel)?.map(|collection| collection.name));
    }
    Ok(names)
}

pub(super) fn is_closed(read: &dyn Read, vchannel: &str) -> io::Result<bool> {
    Ok(quarantine::expects_replay(read)? && keyspace::get(read, &key(vchannel))?.is_some())
}

/// Whether streaming nodes may refuse all messages about this collection.
pub fn has_closed_vchannel(read: &dyn Read, row: &Collection) -> io::Result<bool> {
    row.vchannels.iter().try_fold(false, |found, vchannel| Ok(found || is_closed(read, vchannel)?))
}
