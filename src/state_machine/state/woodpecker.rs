//! Where Woodpecker keeps its keys. Under Milvus 2.6 that is a fixed folder. Milvus 3.0 begins new clusters in
//! `<root path>/<woodpecker.meta.prefix>/`. Only the nodes know that setting, so a folder is recognised by its keys.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Bound, ControlFlow};

use roost_raft::kv::{KeyRange, Read, Space};

use super::{keyspace, pchannel};
use crate::pb::etcd::api::request_op::Request;
use crate::pb::etcd::api::{PutRequest, TxnRequest};

/// The first apply version that notices logs under another prefix than the default.
pub(super) const ANY_PREFIX_SINCE: u32 = 11;
/// The folder of Milvus 2.6, and the default prefix of 3.0.
pub const USUAL: &str = "woodpecker/";
/// The counter of log ids, which Woodpecker creates before any log.
const COUNTER: &str = "logidgen";
/// What Woodpecker has in its folder.
const ENTRIES: [&str; 12] = [
    "cleaning",
    "conditionwrite",
    "instance",
    COUNTER,
    "logs",
    "logs-deleted",
    "logstores",
    "marking",
    "quorumidgen",
    "quorums",
    "readers",
    "version",
];

/// Returns the write of the first log id, if this is the transaction with which Woodpecker creates its keys.
pub fn first_log_id(txn: &mut TxnRequest) -> Option<&mut PutRequest> {
    let [_instance, _version, logs, quorums] = txn.success.as_mut_slice() else { return None };
    let (Some(Request::RequestPut(logs)), Some(Request::RequestPut(quorums))) = (&mut logs.request, &quorums.request)
    else {
        return None;
    };
    let folder = logs.key.strip_suffix(COUNTER.as_bytes())?;
    (quorums.key.strip_prefix(folder)? == b"quorumidgen" && logs.value == b"0").then_some(logs)
}

/// Returns the folders that are Woodpecker's by their names.
pub fn usual_folders(root_path: &str) -> BTreeSet<String> {
    [USUAL.to_owned(), format!("{root_path}/{USUAL}")].into()
}

/// Returns the folder that this key shows to be Woodpecker's. Users and aliases may be named like the counter.
pub fn folder_shown_by<'k>(key: &'k [u8], root_path: &str, pchannels: &BTreeSet<String>) -> Option<&'k str> {
    let key = str::from_utf8(key).ok()?;
    let path = key.strip_prefix(root_path)?.strip_prefix('/')?;
    let (_, name) = key.rsplit_once('/')?;
    let parent = key.strip_suffix(name)?;
    if pchannels.contains(name) {
        return parent.strip_suffix("logs/").filter(|folder| folder.ends_with('/'));
    }
    (name == COUNTER && !path.starts_with("meta/root-coord/")).then_some(parent)
}

/// Whether a key is one of Woodpecker's in this folder. With an empty prefix, it shares the folder with Milvus.
pub fn holds(folder: &str, root_path: &str, key: &[u8]) -> bool {
    let is_shared = matches!(folder.strip_prefix(root_path), Some("/" | "/meta/" | "/kv/"));
    key.strip_prefix(folder.as_bytes()).is_some_and(|path| !is_shared || is_entry(path))
}

fn is_entry(path: &[u8]) -> bool {
    let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
    ENTRIES.iter().any(|entry| entry.as_bytes() == first)
}

/// Returns the folders in which Woodpecker would write such a key.
pub(super) fn possible_folders(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let splits = slashes.filter_map(move |(place, _)| key.split_at_checked(place + 1));
    splits.filter(|(_, path)| is_entry(path)).map(|(folder, _)| folder)
}

/// Whether Woodpecker uses this folder.
pub(super) fn uses(read: &dyn Read, folder: &[u8]) -> io::Result<bool> {
    let logs = pchannel::all(read)?.into_iter().map(|row| format!("logs/{}", row.name));
    for path in [COUNTER.to_owned()].into_iter().chain(logs) {
        if keyspace::get(read, &[folder, path.as_bytes()].concat())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns all folders in which the cluster with this root path may have keys of Woodpecker.
pub fn folders(read: &dyn Read, root_path: &str) -> io::Result<BTreeSet<String>> {
    let mut folders = usual_folders(root_path);
    folders.extend(found_below(read, root_path, usize::MAX)?);
    Ok(folders)
}

/// Whether Woodpecker has keys below this root path, where nodes of Milvus 2.6 do not look.
pub fn is_below(read: &dyn Read, root_path: &str) -> io::Result<bool> {
    Ok(is_below_as_usual(read, root_path)? || !found_below(read, root_path, 1)?.is_empty())
}

/// The same for the default prefix alone.
pub(super) fn is_below_as_usual(read: &dyn Read, root_path: &str) -> io::Result<bool> {
    keyspace::has_below(read, format!("{root_path}/{USUAL}").as_bytes())
}

/// Stops early once it has `enough`. It skips the keys of streaming nodes, which grow with the collections.
fn found_below(read: &dyn Read, root_path: &str, enough: usize) -> io::Result<BTreeSet<String>> {
    let pchannels = pchannel::all(read)?.into_iter().map(|row| row.name).collect();
    let mut found = BTreeSet::new();
    // `0` follows the slash.
    for bounds in [["/", "/meta/streamingnode-meta/"], ["/meta/streamingnode-meta0", "0"]] {
        let [from, to] = bounds.map(|path| format!("{root_path}{path}"));
        let range = KeyRange { from: Bound::Included(from.as_bytes()), to: Bound::Excluded(to.as_bytes()) };
        read.scan(Space::KEYS, range, false, &mut |key, _| {
            found.extend(folder_shown_by(key, root_path, &pchannels).map(str::to_owned));
            Ok(if found.len() < enough { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(found)
}
