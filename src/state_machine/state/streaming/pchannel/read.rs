//! Read-only queries over the pchannel tables.

use std::io;

use roost_machine::kv::Read;

use crate::pb::store;
use crate::state::cluster::worker;
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_PCHANNEL_TERMS, MAX_PCHANNELS, test_scaled};
use crate::state::engine::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING, STREAMING};

pub(crate) fn find(read: &dyn Read, name: &str) -> io::Result<Option<store::PChannel>> {
    if name.len() > MAX_NAME_BYTES { Ok(None) } else { PCHANNEL_ROWS.get(read, &name.to_owned()) }
}

/// Returns all pchannels, ordered by name.
pub(crate) fn all(read: &dyn Read) -> io::Result<Vec<store::PChannel>> {
    PCHANNEL_ROWS.rows(read, &(), None, MAX_PCHANNELS)
}

/// Returns the pchannels that are being assigned, ordered by name.
pub(crate) fn assigning(read: &dyn Read) -> io::Result<Vec<store::PChannel>> {
    let names = PCHANNELS_ASSIGNING.page(read, &(), None, MAX_PCHANNELS)?;
    let row = |name| PCHANNEL_ROWS.require(read, &name);
    names.into_iter().map(|(name, _)| row(name)).collect()
}

/// Returns the latest terms of a pchannel, oldest first.
pub(crate) fn terms(read: &dyn Read, name: &str) -> io::Result<Vec<store::PChannelTerm>> {
    if name.len() > MAX_NAME_BYTES {
        return Ok(Vec::new());
    }
    let limit = usize::try_from(test_scaled(MAX_PCHANNEL_TERMS)).unwrap_or(usize::MAX);
    let name = crate::state::engine::table::KeyName::from(name.to_owned());
    PCHANNEL_TERMS.rows(read, &name, None, limit)
}

pub(crate) fn streaming_meta(read: &dyn Read) -> io::Result<store::Streaming> {
    STREAMING.get_or_default(read, &())
}

/// Returns the number of pchannels that carry collections.
pub(crate) fn count(read: &dyn Read) -> io::Result<u16> {
    Ok(streaming_meta(read)?.pchannel_count())
}

/// Whether a node may have fetched the collection list of any of these pchannels since `since_ms` on the replicated
/// clock. A node fetches the list only when it opens a WAL that was never open before.
pub(crate) fn may_have_fetched_collections(read: &dyn Read, names: &[String], since_ms: u64) -> io::Result<bool> {
    for name in names {
        let Some(row) = find(read, name)? else { continue };
        let was_open = row.last_assigned_ms > 0 && row.last_assigned_ms < since_ms;
        if row.state() != store::PChannelState::Uninitialized && !was_open {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the version of the published assignments, a sum of monotonic revisions. It increases with every change to
/// pchannels, nodes or anything else that is published with them.
pub(crate) fn version(read: &dyn Read) -> io::Result<u64> {
    Ok(streaming_meta(read)?.revision.saturating_add(worker::meta(read)?.revision))
}

/// Returns the streaming node with this server id, if it is alive.
pub(super) fn streaming_node(read: &dyn Read, id: i64) -> io::Result<Option<store::Worker>> {
    worker::find(read, id, store::WorkerRole::StreamingNode)
}
