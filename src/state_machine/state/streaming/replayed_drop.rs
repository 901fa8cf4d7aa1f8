//! Tracks what the WALs have done to a collection after the restored backup: drops, which *close* a vchannel, and
//! schema changes. The leader undoes them (cluster/backup/reopen.rs).
//!
//! A streaming node acknowledges each broadcast in a WAL before its Assign RPC returns. The drop of an orphan is no
//! broadcast, and is reported a little later. The findings are stored as keys in the etcd key space.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;

use prost::Message;
use roost_machine::kv::Read;

use super::quarantine;
use crate::pb::etcd::api::request_op::Request;
use crate::pb::etcd::api::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::pb::etcd::kv::KeyValue;
use crate::pb::store::Collection;
use crate::state::data::segment::collection_of;
use crate::state::keyspace::RunTxn;
use crate::state::{CommandContext, View, keyspace};

/// Followed by the name of a vchannel.
const KEY_PREFIX: &str = "roost/closed/";
/// Followed by `<collection id>/partitions/<id>` or `<collection id>/schemas/<version>`.
const UNDONE_PREFIX: &str = "roost/undone/";
const PARTITIONS: &str = "partitions";
const SCHEMAS: &str = "schemas";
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

/// A message in a WAL that the restored state may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalChange {
    DropCollection,
    DropPartition(i64),
    Schema { version: i32 },
}

fn key(vchannel: &str) -> Vec<u8> {
    format!("{KEY_PREFIX}{vchannel}").into_bytes()
}

fn owner_of(read: &dyn Read, vchannel: &str) -> io::Result<Option<Collection>> {
    let collection = View::new(read).collection_by_id(collection_of(vchannel).unwrap_or_default())?;
    Ok(collection.filter(|collection| collection.vchannels.iter().any(|name| name == vchannel)))
}

fn undone_prefix(collection_id: i64, kind: &str) -> String {
    format!("{UNDONE_PREFIX}{collection_id}/{kind}/")
}

/// Whether the old cluster has made this change of the vchannel's collection. This cluster's own changes are in the
/// catalog before they are in a WAL.
pub fn is_undone(read: &dyn Read, vchannel: &str, change: WalChange) -> io::Result<bool> {
    if !quarantine::is_restored(read)? {
        return Ok(false);
    }
    let Some(owner) = owner_of(read, vchannel)? else { return Ok(false) };
    match change {
        WalChange::DropCollection => Ok(true),
        WalChange::DropPartition(id) => View::new(read).has_partition(owner.id, id),
        WalChange::Schema { version } => Ok(version > owner.schema_version),
    }
}

/// Returns the command that records an undone change, unless it is recorded already.
pub fn record_command(read: &dyn Read, vchannel: &str, change: WalChange) -> io::Result<Option<RunTxn>> {
    let id = collection_of(vchannel).unwrap_or_default();
    let (scope, undone) = match change {
        WalChange::DropCollection => (Some(DropScope::Collection), None),
        WalChange::DropPartition(partition_id) => {
            (Some(DropScope::Partition), Some(format!("{}{partition_id}", undone_prefix(id, PARTITIONS))))
        }
        WalChange::Schema { version } => (None, Some(format!("{}{version}", undone_prefix(id, SCHEMAS)))),
    };
    let mut puts = Vec::new();
    if scope > drop_scope(read, vchannel)? {
        let value = if scope == Some(DropScope::Collection) { WHOLE_COLLECTION.to_vec() } else { Vec::new() };
        puts.push(PutRequest { key: key(vchannel), value, ..PutRequest::default() });
    }
    if let Some(key) = undone.map(String::into_bytes)
        && keyspace::get(read, &key)?.is_none()
    {
        puts.push(PutRequest { key, ..PutRequest::default() });
    }
    let success = puts.into_iter().map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    Ok((!txn.success.is_empty()).then(|| RunTxn { request: txn.encode_to_vec() }))
}

pub(crate) fn drop_scope(read: &dyn Read, vchannel: &str) -> io::Result<Option<DropScope>> {
    Ok(keyspace::get(read, &key(vchannel))?.map(|row| DropScope::decode(&row.value)))
}

/// Returns the keys below a prefix that ends with a slash.
fn scan(read: &dyn Read, prefix: &str) -> io::Result<Vec<KeyValue>> {
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    let range = RangeRequest { key: prefix.into(), range_end, ..RangeRequest::default() };
    Ok(keyspace::range(read, &range).map_err(io::Error::other)?.kvs)
}

/// Returns the numbers that follow the prefix in its keys.
fn scan_numbers<N: FromStr>(read: &dyn Read, prefix: &str) -> io::Result<Vec<N>> {
    let number = |row: &KeyValue| str::from_utf8(&row.key).ok()?.strip_prefix(prefix)?.split('/').next()?.parse().ok();
    Ok(scan(read, prefix)?.iter().filter_map(number).collect())
}

pub fn closed_vchannels(read: &dyn Read) -> io::Result<BTreeMap<String, DropScope>> {
    let vchannel = |key: &[u8]| String::from_utf8_lossy(key).trim_start_matches(KEY_PREFIX).to_owned();
    Ok(scan(read, KEY_PREFIX)?.iter().map(|row| (vchannel(&row.key), DropScope::decode(&row.value))).collect())
}

/// Returns the collections that still differ from what their WALs say.
pub fn closed_collections(read: &dyn Read) -> io::Result<Vec<Collection>> {
    let mut rows: Vec<Collection> = Vec::new();
    for vchannel in closed_vchannels(read)?.keys() {
        rows.extend(owner_of(read, vchannel)?);
    }
    for id in scan_numbers(read, UNDONE_PREFIX)? {
        rows.extend(View::new(read).collection_by_id(id)?);
    }
    rows.sort_by_key(|row| row.id);
    rows.dedup_by_key(|row| row.id);
    Ok(rows)
}

pub(crate) fn undone_partitions(read: &dyn Read, collection_id: i64) -> io::Result<Vec<i64>> {
    scan_numbers(read, &undone_prefix(collection_id, PARTITIONS))
}

pub(crate) fn undone_schema_version(read: &dyn Read, collection_id: i64) -> io::Result<Option<i32>> {
    Ok(scan_numbers(read, &undone_prefix(collection_id, SCHEMAS))?.into_iter().max())
}

/// Deletes everything that is recorded about the collection.
pub(crate) fn forget(ctx: &mut CommandContext<'_, '_>, row: &Collection) -> io::Result<()> {
    let mut keys: Vec<_> =
        scan(ctx.txn, &format!("{UNDONE_PREFIX}{}/", row.id))?.into_iter().map(|kv| kv.key).collect();
    for vchannel in &row.vchannels {
        keys.extend(drop_scope(ctx.txn, vchannel)?.map(|_| key(vchannel)));
    }
    let deletions = keys.into_iter().map(|key| (key, None)).collect();
    keyspace::write_all(ctx.txn, ctx.events, ctx.now_ms, deletions).map_err(io::Error::other)
}

pub(crate) fn is_closed(read: &dyn Read, vchannel: &str) -> io::Result<bool> {
    Ok(quarantine::expects_replay(read)? && keyspace::get(read, &key(vchannel))?.is_some())
}

/// Whether streaming nodes may refuse all messages about this collection.
pub fn has_closed_vchannel(read: &dyn Read, row: &Collection) -> io::Result<bool> {
    row.vchannels.iter().try_fold(false, |found, vchannel| Ok(found || is_closed(read, vchannel)?))
}
