//! The quarantine that fences off the old cluster's streaming nodes after a restore.
//!
//! These nodes exit only some time after their sessions expire. Until then they append to the WALs and write recovery
//! state without a lease, so their writes look like those of new nodes. A restored cluster therefore assigns no
//! pchannel and rejects writes to the WAL metadata keys until all old nodes must have exited.
//!
//! Migrating from Milvus, or undoing an export to it, starts a short quarantine too, as those keys may be stale.
//!
//! The quarantine is stored as a key in the etcd key space, so it needs no command of its own.

use std::io;
use std::time::Duration;

use prost::Message;
use roost_machine::kv::{Read, Txn};

use super::pchannel;
use crate::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use crate::pb::store::{self, PChannelState, WorkerRole};
use crate::state::cluster::worker;
use crate::state::keyspace::DeleteKeys;
use crate::state::keyspace::woodpecker;
use crate::state::{CommandContext, Rules, keyspace, physical_ms};

/// The prefix of Woodpecker's keys. Milvus 2.6 does not put them below its root path.
pub const WOODPECKER_PREFIX: &str = woodpecker::DEFAULT_PREFIX;
const WOODPECKER_INFIX: &[u8] = b"/woodpecker/";
/// Maximum number of a key's prefixes that are tested for being Woodpecker's prefix.
const MAX_PREFIX_CANDIDATES: usize = 4;
/// The key prefix of the streaming nodes' recovery state, under Milvus' root path.
const RECOVERY_INFIX: &[u8] = b"/streamingnode-meta/";
const CATALOG_INFIX: &str = "/meta/root-coord/";
/// Exists during the quarantine. The value is the quarantine's duration in seconds.
const KEY: &[u8] = b"roost/quarantine";
/// Marks a restored cluster permanently. Once the quarantine has ended, the value is the timestamp of its end.
const RESTORED_KEY: &[u8] = b"roost/restored";
/// How long Kafka and Pulsar are assumed to keep a WAL: as long as Milvus keeps those that it trims itself. Kafka's own
/// default is a week.
pub const BROKER_RETENTION: Duration = Duration::from_hours(72);

/// Milvus' default `common.session.ttl`, used if the backup has no streaming node session.
const DEFAULT_TTL_S: i64 = 15;

/// Returns the prefixes of Woodpecker's keys.
pub fn woodpecker_prefixes(read: &dyn Read) -> io::Result<Vec<String>> {
    match worker::root(read)? {
        Some(root) => Ok(woodpecker::prefixes(read, &root)?.into_iter().collect()),
        None => Ok(vec![WOODPECKER_PREFIX.to_owned()]),
    }
}

fn has_wals(read: &dyn Read) -> io::Result<bool> {
    let is_below_root = worker::root(read)?.map_or(Ok(false), |root| woodpecker::is_under_root(read, &root))?;
    Ok(is_below_root || keyspace::has_prefix(read, WOODPECKER_PREFIX.as_bytes())?)
}

/// Whether Milvus' own coordinator keeps its catalog here, so that Roost is only its etcd.
fn has_catalog_of_milvus(read: &dyn Read) -> io::Result<bool> {
    let Some(root) = worker::root(read)? else { return Ok(false) };
    keyspace::has_prefix(read, format!("{root}{CATALOG_INFIX}").as_bytes())
}

fn has_streamed(read: &dyn Read) -> io::Result<bool> {
    Ok(!pchannel::all(read)?.is_empty() || has_wals(read)?)
}

/// Whether the first streaming node may have come only after this state was backed up.
pub fn precedes_first_channel(read: &dyn Read) -> io::Result<bool> {
    Ok(!has_streamed(read)? && !has_catalog_of_milvus(read)?)
}

/// Begins the quarantine if streaming nodes may have used the cluster. Their sessions must still exist.
pub fn begin(txn: &mut Txn<'_>) -> io::Result<()> {
    if !has_streamed(txn)? && !precedes_first_channel(txn)? {
        return Ok(());
    }
    // A node's keep-alives fail for one TTL, and it then queries its lease for another TTL before it exits.
    let seconds = longest_ttl_s(txn)?.saturating_mul(2).saturating_add(1);
    let put = PutRequest { key: KEY.to_vec(), value: seconds.to_string().into_bytes(), ..PutRequest::default() };
    keyspace::put_all(txn, &mut Vec::new(), 0, vec![put, restore_marker()]).map_err(io::Error::other)
}

/// Begins a zero-length quarantine, during which the leader checks Woodpecker's keys against the WAL files.
pub(crate) fn begin_after_handover(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if !ctx.rules.quarantines_after_handover() || duration(ctx.txn)?.is_some() {
        return Ok(());
    }
    for prefix in woodpecker_prefixes(ctx.txn)? {
        if keyspace::has_prefix(ctx.txn, format!("{prefix}logs/").as_bytes())? {
            let put = PutRequest { key: KEY.to_vec(), value: b"0".to_vec(), ..PutRequest::default() };
            return keyspace::put_all(ctx.txn, ctx.events, ctx.now_ms, vec![put]).map_err(io::Error::other);
        }
    }
    Ok(())
}

/// Whether the quarantine lasts, or one of the channels has a WAL that no node has opened since the restore.
pub(crate) fn awaits_replay(read: &dyn Read, channels: &[store::PChannel]) -> io::Result<bool> {
    let ended_ts = ended_ts(read)?;
    let ended_ms = physical_ms(ended_ts);
    // A restore removes each pchannel's node. That holds even if the backup's clock was ahead.
    let is_unopened = |row: &store::PChannel| {
        row.has_unreplayed_wal(ended_ts)
            || (row.state() != PChannelState::Assigned && (row.node.is_none() || row.last_assigned_ms < ended_ms))
    };
    Ok(duration(read)?.is_some() || (ended_ms > 0 && channels.iter().any(is_unopened)))
}

/// Returns the put that marks this state as restored, meaning that the WALs may be ahead of it.
pub fn restore_marker() -> PutRequest {
    PutRequest { key: RESTORED_KEY.to_vec(), ..PutRequest::default() }
}

/// Whether the restore marker is set and the end of the quarantine is not recorded yet.
pub fn is_restoring(read: &dyn Read) -> io::Result<bool> {
    Ok(keyspace::get(read, RESTORED_KEY)?.is_some_and(|row| row.value.is_empty()))
}

fn longest_ttl_s(read: &dyn Read) -> io::Result<i64> {
    let mut longest = None;
    for node in worker::all(read)?.iter().filter(|worker| worker.role() == WorkerRole::StreamingNode) {
        longest = longest.max(keyspace::lease(read, node.lease)?.map(|lease| lease.granted_ttl_s));
    }
    Ok(longest.unwrap_or(DEFAULT_TTL_S))
}

/// Returns how long a leader must wait before it ends the quarantine, or `None` if there is no quarantine.
pub fn duration(read: &dyn Read) -> io::Result<Option<Duration>> {
    let seconds = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
    Ok(keyspace::get(read, KEY)?.map(|row| Duration::from_secs(seconds(&row.value).unwrap_or_default())))
}

/// Whether the cluster was restored, so that its WALs may contain messages from the old cluster.
pub fn is_restored(read: &dyn Read) -> io::Result<bool> {
    Ok(keyspace::get(read, RESTORED_KEY)?.is_some())
}

/// Returns a timestamp later than every message of the old cluster, or 0 if no quarantine has ended.
pub fn ended_ts(read: &dyn Read) -> io::Result<u64> {
    let timestamp = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
    Ok(keyspace::get(read, RESTORED_KEY)?.and_then(|row| timestamp(&row.value)).unwrap_or(0))
}

/// Returns the put that records when the quarantine ended.
pub fn end_marker(timestamp: u64) -> PutRequest {
    PutRequest { key: RESTORED_KEY.to_vec(), value: timestamp.to_string().into_bytes(), ..PutRequest::default() }
}

/// Whether commands must expect nodes to report replayed WAL messages that are unknown to the restored state.
pub(crate) fn expects_replay(read: &dyn Read) -> io::Result<bool> {
    Ok(is_restored(read)? && Rules::stored_in(read)?.expects_replayed_messages())
}

/// Whether [`blocks_write`] can be true for this key. This cheap check saves most writes a state lookup.
pub fn may_block_write(key: &[u8]) -> bool {
    matches_known_prefix(key) || woodpecker::candidate_prefixes(key).next().is_some()
}

/// Whether a quarantine keeps clients from changing this key now.
pub fn blocks_write(read: &dyn Read, key: &[u8]) -> io::Result<bool> {
    if duration(read)?.is_none() {
        return Ok(false);
    }
    // Woodpecker's key names are common words that a key could repeat any number of times, so bound the lookups.
    let mut prefixes = woodpecker::candidate_prefixes(key).take(MAX_PREFIX_CANDIDATES);
    prefixes.try_fold(matches_known_prefix(key), |found, prefix| Ok(found || woodpecker::uses_prefix(read, prefix)?))
}

fn matches_known_prefix(key: &[u8]) -> bool {
    let has = |prefix: &[u8]| key.windows(prefix.len()).any(|part| part == prefix);
    key == KEY || key.starts_with(WOODPECKER_PREFIX.as_bytes()) || has(WOODPECKER_INFIX) || has(RECOVERY_INFIX)
}

pub fn end_command() -> DeleteKeys {
    let delete = DeleteRangeRequest { key: KEY.to_vec(), ..DeleteRangeRequest::default() };
    DeleteKeys { request: delete.encode_to_vec() }
}
