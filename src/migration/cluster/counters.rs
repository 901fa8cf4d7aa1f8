//! Migrates the id, timestamp and server id allocators, so that the destination continues above the source's values.
//!
//! Each Milvus allocator persists a physical time that is an upper bound for all values it has allocated. A value
//! consists of a physical time in milliseconds and a logical counter.

use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{Counters, Key};
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::{LOGICAL_BITS, View, keyspace};

use super::SERVER_ID;
use crate::{KvSink, MetaKv, MigrationReport, RecordSink, Result};

/// The key of DataCoord's allocator, the only one under `meta/`.
pub(super) const DATA_ID_KEY: &str = "idTimestamp";
const TSO_KEY: &str = "kv/gid/timestamp";
const ROOT_ID_KEY: &str = "kv/gid/idTimestamp";
const ID_KEYS: [&str; 3] = [ROOT_ID_KEY, "kv/querycoord-id-allocator/idTimestamp", "meta/idTimestamp"];
const NS_PER_MS: u64 = 1_000_000;

pub(crate) fn keys(root_path: &str) -> Vec<String> {
    ID_KEYS.iter().chain(&[TSO_KEY]).map(|path| format!("{root_path}/{path}")).collect()
}

pub(super) fn import(meta: &MetaKv<'_>, records: &mut dyn RecordSink, report: &mut MigrationReport) -> Result<()> {
    for path in [TSO_KEY, ROOT_ID_KEY] {
        if bound_ms(meta, path)?.is_none() {
            let hint = "Roost reads only metastore.type etcd, with the shipped etcd.kvSubPath and etcd.metaSubPath";
            report.refusals.add(format!("there is no key {}/{path}: {hint}", meta.root_path));
        }
    }
    let mut ids_ms = 0;
    for path in ID_KEYS {
        ids_ms = ids_ms.max(bound_ms(meta, path)?.unwrap_or_default());
    }
    // A u64 of nanoseconds fits into 45 bits as milliseconds, so the shift cannot overflow.
    let next_id = (ids_ms << LOGICAL_BITS).cast_signed();
    let tso_bound_ms = bound_ms(meta, TSO_KEY)?.unwrap_or_default();
    records.add(Subject::Counters(Counters { next_id, tso_bound_ms }))?;
    let Some(entry) = meta.get(SERVER_ID)? else { return Ok(()) };
    if worker::parse_counter(&entry.value).is_none() {
        return Err(entry.damaged("it is not a number; an export into this etcd may not have ended"));
    }
    records.add(Subject::Key(Key { key: entry.key.into_bytes(), value: entry.value }))
}

/// Returns the first millisecond that an allocator has not used.
fn bound_ms(meta: &MetaKv<'_>, path: &str) -> Result<Option<u64>> {
    let Some(entry) = meta.get_key(&format!("{}/{path}", meta.root_path))? else { return Ok(None) };
    let bytes = entry.value.as_slice().try_into().map_err(|_| entry.damaged("it is not an 8-byte timestamp"))?;
    Ok(Some(u64::from_be_bytes(bytes) / NS_PER_MS + 1))
}

pub(super) fn export(view: &View<'_>, sink: &mut KvSink<'_>) -> Result<()> {
    let ids_ms = (view.next_id()?.unsigned_abs() >> LOGICAL_BITS) + 1;
    for path in ID_KEYS {
        put_bound(sink, path, ids_ms)?;
    }
    put_bound(sink, TSO_KEY, view.tso_bound_ms()?)?;
    let key = worker::counter_key(&worker::session_prefix(sink.root_path));
    let next = keyspace::get(view.as_ref(), &key)?.and_then(|row| worker::parse_counter(&row.value));
    sink.put(SERVER_ID, next.unwrap_or(1).to_string().into_bytes())
}

fn put_bound(sink: &mut KvSink<'_>, path: &str, ms: u64) -> Result<()> {
    let key = format!("{}/{path}", sink.root_path);
    sink.put_key(key.into_bytes(), ms.saturating_mul(NS_PER_MS).to_be_bytes().to_vec())
}
