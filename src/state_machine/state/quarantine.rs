//! The quarantine with which a restored cluster begins.
//!
//! Streaming nodes of the old cluster end only some time after their sessions. Until then they append to Milvus' logs,
//! and write their recovery state without a lease, so nothing tells their writes from those of new nodes. A restored
//! cluster therefore assigns no pchannel and keeps these keys as the backup has them, until no such node can be left.
//!
//! An import and an undone export begin a short one too, because Milvus may have run since these keys were current.
//!
//! The quarantine is a key of the etcd API, so that it needs no command and works at every apply version.

use std::io;
use std::time::Duration;

use prost::Message;
use roost_raft::kv::{Read, Txn};

use super::context::CommandContext;
use super::keyspace::{self, KeyspaceCommand};
use super::{Command, pchannel, woodpecker, worker};
use crate::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use crate::pb::store::{self, WorkerRole};

/// The first apply version that allows for what the logs hold beyond a restored backup.
const REPLAY_SINCE: u32 = 11;
/// The first apply version in which imports and undone exports begin a quarantine.
const HANDOVER_SINCE: u32 = 12;
/// The prefix of Woodpecker's keys. Milvus 2.6 does not put them below its root path.
pub const WOODPECKER: &str = woodpecker::USUAL;
const WOODPECKER_BELOW_ROOT: &[u8] = b"/woodpecker/";
/// How many beginnings of a key are tried as Woodpecker's folder.
const FOLDERS_TRIED: usize = 4;
/// The folder of the streaming nodes' recovery state, below Milvus' root path.
const RECOVERY_STATE: &[u8] = b"/streamingnode-meta/";
/// Its value is the length of the quarantine in seconds.
const KEY: &[u8] = b"roost/quarantine";
/// It stays after the quarantine. Its value is then the timestamp of that end.
const RESTORED: &[u8] = b"roost/restored";
/// Followed by the name of a vchannel whose log has the drop of its collection, or of one of its partitions.
pub const CLOSED: &str = "roost/closed/";
/// Milvus' shipped `common.session.ttl`, for a backup without a session of a streaming node.
const SHIPPED_TTL_S: i64 = 15;

/// Returns the prefixes of Woodpecker's keys.
pub fn woodpecker_prefixes(read: &dyn Read) -> io::Result<Vec<String>> {
    match worker::root(read)? {
        Some(root) => Ok(woodpecker::folders(read, &root)?.into_iter().collect()),
        None => Ok(vec![WOODPECKER.to_owned()]),
    }
}

fn has_logs(read: &dyn Read) -> io::Result<bool> {
    let is_below_root = worker::root(read)?.map_or(Ok(false), |root| woodpecker::is_below(read, &root))?;
    Ok(is_below_root || keyspace::has_below(read, WOODPECKER.as_bytes())?)
}

/// Begins the quarantine if streaming nodes have ever used the cluster. Their sessions must still exist.
pub fn begin(txn: &mut Txn<'_>) -> io::Result<()> {
    if pchannel::all(txn)?.is_empty() && !has_logs(txn)? {
        return Ok(());
    }
    // A node misses its keep-alives for one TTL, and then asks for its lease for another one before it ends.
    let seconds = longest_ttl_s(txn)?.saturating_mul(2).saturating_add(1);
    let put = PutRequest { key: KEY.to_vec(), value: seconds.to_string().into_bytes(), ..PutRequest::default() };
    keyspace::put_all(txn, &mut Vec::new(), 0, vec![put, record_restore()]).map_err(io::Error::other)
}

/// Begins a quarantine without a wait, in which the leader compares Woodpecker's keys with its files.
pub(super) fn begin_after_handover(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if ctx.apply_version < HANDOVER_SINCE || length(ctx.txn)?.is_some() {
        return Ok(());
    }
    for folder in woodpecker_prefixes(ctx.txn)? {
        if keyspace::has_below(ctx.txn, format!("{folder}logs/").as_bytes())? {
            let put = PutRequest { key: KEY.to_vec(), value: b"0".to_vec(), ..PutRequest::default() };
            return keyspace::put_all(ctx.txn, ctx.events, ctx.now_ms, vec![put]).map_err(io::Error::other);
        }
    }
    Ok(())
}

/// Returns the write which says that the WALs have gone on since this state.
pub fn record_restore() -> PutRequest {
    PutRequest { key: RESTORED.to_vec(), ..PutRequest::default() }
}

/// Whether that is recorded, and the end is not.
pub fn is_restoring(read: &dyn Read) -> io::Result<bool> {
    Ok(keyspace::get(read, RESTORED)?.is_some_and(|row| row.value.is_empty()))
}

fn longest_ttl_s(read: &dyn Read) -> io::Result<i64> {
    let mut longest = None;
    for node in worker::all(read)?.iter().filter(|worker| worker.role() == WorkerRole::StreamingNode) {
        longest = longest.max(keyspace::lease(read, node.lease)?.map(|lease| lease.granted_ttl_s));
    }
    Ok(longest.unwrap_or(SHIPPED_TTL_S))
}

/// Returns for how long a leader must wait before it ends the quarantine, or `None` if there is none.
pub fn length(read: &dyn Read) -> io::Result<Option<Duration>> {
    let seconds = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
    Ok(keyspace::get(read, KEY)?.map(|row| Duration::from_secs(seconds(&row.value).unwrap_or_default())))
}

/// Whether the cluster began with a quarantine, so that its logs may hold messages of another one.
pub fn is_restored(read: &dyn Read) -> io::Result<bool> {
    Ok(keyspace::get(read, RESTORED)?.is_some())
}

/// Returns a timestamp above those of all messages of the old cluster. It is 0 during the quarantine, and without one.
pub fn ended_ts(read: &dyn Read) -> io::Result<u64> {
    let timestamp = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
    Ok(keyspace::get(read, RESTORED)?.and_then(|row| timestamp(&row.value)).unwrap_or(0))
}

/// Returns the write that records the end.
pub fn record_end(timestamp: u64) -> PutRequest {
    PutRequest { key: RESTORED.to_vec(), value: timestamp.to_string().into_bytes(), ..PutRequest::default() }
}

/// Whether the vchannel's log has a drop from after the restored backup.
pub(super) fn is_closed(read: &dyn Read, vchannel: &str) -> io::Result<bool> {
    Ok(allows_for_replay(read)? && keyspace::get(read, format!("{CLOSED}{vchannel}").as_bytes())?.is_some())
}

/// Whether streaming nodes may refuse all messages about this collection.
pub(super) fn has_closed_vchannel(read: &dyn Read, row: &store::Collection) -> io::Result<bool> {
    row.vchannels.iter().try_fold(false, |found, vchannel| Ok(found || is_closed(read, vchannel)?))
}

/// Whether commands must expect reports about messages that the tables do not know.
pub(super) fn allows_for_replay(read: &dyn Read) -> io::Result<bool> {
    Ok(is_restored(read)? && roost_raft::system::apply_version(read)? >= REPLAY_SINCE)
}

/// Whether [`forbids`] can be true for this key. Most writes are spared a look at the state.
pub fn may_cover(key: &[u8]) -> bool {
    is_covered_by_name(key) || woodpecker::possible_folders(key).next().is_some()
}

/// Whether a quarantine keeps clients from changing this key now.
pub fn forbids(read: &dyn Read, key: &[u8]) -> io::Result<bool> {
    if length(read)?.is_none() {
        return Ok(false);
    }
    // The entries of Woodpecker have common names, and a key could repeat them without end.
    let mut folders = woodpecker::possible_folders(key).take(FOLDERS_TRIED);
    folders.try_fold(is_covered_by_name(key), |found, folder| Ok(found || woodpecker::uses(read, folder)?))
}

fn is_covered_by_name(key: &[u8]) -> bool {
    let has = |folder: &[u8]| key.windows(folder.len()).any(|part| part == folder);
    key == KEY || key.starts_with(WOODPECKER.as_bytes()) || has(WOODPECKER_BELOW_ROOT) || has(RECOVERY_STATE)
}

/// Returns the command that ends the quarantine.
pub fn end() -> Command {
    let delete = DeleteRangeRequest { key: KEY.to_vec(), ..DeleteRangeRequest::default() };
    Command::Keyspace(KeyspaceCommand::DeleteRange(delete.encode_to_vec()))
}
