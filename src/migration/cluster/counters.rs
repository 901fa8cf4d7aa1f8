//! Ids, timestamps and server ids, which go on above those of the other side.
//!
//! Each of Milvus' allocators stores a time before which all its numbers lie. A number is such a time in milliseconds,
//! followed by a counter.

use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::{Counters, Key};
use roost_core::state::{LOGICAL_BITS, View, keyspace, worker};

use super::SERVER_ID;
use crate::{Meta, Records, Report, Result, Target};

/// DataCoord's allocator, the only one in the folder `meta`.
pub(super) const DATA_IDS: &str = "idTimestamp";
const TIMESTAMPS: &str = "kv/gid/timestamp";
const ROOT_IDS: &str = "kv/gid/idTimestamp";
const IDS: [&str; 3] = [ROOT_IDS, "kv/querycoord-id-allocator/idTimestamp", "meta/idTimestamp"];
const NS_PER_MS: u64 = 1_000_000;

pub(super) fn keys(root_path: &str) -> Vec<String> {
    IDS.iter().chain(&[TIMESTAMPS]).map(|path| format!("{root_path}/{path}")).collect()
}

pub(super) fn import(meta: &Meta<'_>, records: &mut dyn Records, report: &mut Report) -> Result<()> {
    for path in [TIMESTAMPS, ROOT_IDS] {
        if bound_ms(meta, path)?.is_none() {
            let causes = "Roost reads only metastore.type etcd, with the shipped etcd.kvSubPath and etcd.metaSubPath";
            report.refusals.add(format!("there is no key {}/{path}: {causes}", meta.root_path));
        }
    }
    let mut ids_ms = 0;
    for path in IDS {
        ids_ms = ids_ms.max(bound_ms(meta, path)?.unwrap_or_default());
    }
    // Milliseconds of 64 bits of nanoseconds have 45 bits.
    let next_id = (ids_ms << LOGICAL_BITS).cast_signed();
    let tso_bound_ms = bound_ms(meta, TIMESTAMPS)?.unwrap_or_default();
    records.add(Subject::Counters(Counters { next_id, tso_bound_ms }))?;
    let Some(entry) = meta.get(SERVER_ID)? else { return Ok(()) };
    if worker::counted(&entry.value).is_none() {
        return Err(entry.damaged("it is no number; an export into this etcd may not have ended"));
    }
    records.add(Subject::Key(Key { key: entry.key.into_bytes(), value: entry.value }))
}

/// Returns the first millisecond that an allocator has not used.
fn bound_ms(meta: &Meta<'_>, path: &str) -> Result<Option<u64>> {
    let Some(entry) = meta.get_key(&format!("{}/{path}", meta.root_path))? else { return Ok(None) };
    let bytes = entry.value.as_slice().try_into().map_err(|_| entry.damaged("it is no time of 8 bytes"))?;
    Ok(Some(u64::from_be_bytes(bytes) / NS_PER_MS + 1))
}

pub(super) fn export(view: &View<'_>, target: &mut Target<'_>) -> Result<()> {
    let ids_ms = (view.next_id()?.unsigned_abs() >> LOGICAL_BITS) + 1;
    for path in IDS {
        put_bound(target, path, ids_ms)?;
    }
    put_bound(target, TIMESTAMPS, view.tso_bound_ms()?)?;
    let key = worker::counter_key(&worker::folder(target.root_path));
    let next = keyspace::get(view.as_ref(), &key)?.and_then(|row| worker::counted(&row.value));
    target.put(SERVER_ID, next.unwrap_or(1).to_string().into_bytes())
}

fn put_bound(target: &mut Target<'_>, path: &str, ms: u64) -> Result<()> {
    let key = format!("{}/{path}", target.root_path);
    target.put_key(key.into_bytes(), ms.saturating_mul(NS_PER_MS).to_be_bytes().to_vec())
}
