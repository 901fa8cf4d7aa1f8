//! Locates the etcd keys of the Woodpecker WAL. Milvus 2.6 uses a fixed prefix, while new Milvus 3.0 clusters use
//! `<root path>/<woodpecker.meta.prefix>/`. Only the nodes know that setting, so the prefix is inferred from the keys.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Bound, ControlFlow};

use roost_machine::kv::{KeyRange, Read, Space};

use crate::pb::etcd::api::request_op::Request;
use crate::pb::etcd::api::{PutRequest, TxnRequest};
use crate::state::keyspace;
use crate::state::streaming::pchannel;

/// The fixed prefix of Milvus 2.6, and the default prefix of 3.0.
pub const DEFAULT_PREFIX: &str = "woodpecker/";
/// The key of the log id counter, which Woodpecker creates before any WAL.
const LOG_ID_KEY: &str = "logidgen";
/// The top-level names that Woodpecker uses under its prefix.
const TOP_LEVEL_NAMES: [&str; 12] = [
    "cleaning",
    "conditionwrite",
    "instance",
    LOG_ID_KEY,
    "logs",
    "logs-deleted",
    "logstores",
    "marking",
    "quorumidgen",
    "quorums",
    "readers",
    "version",
];

/// Returns the put that initializes the log id counter, if `txn` is Woodpecker's initialization transaction.
pub fn first_log_id(txn: &mut TxnRequest) -> Option<&mut PutRequest> {
    let [_instance, _version, logs, quorums] = txn.success.as_mut_slice() else { return None };
    let (Some(Request::RequestPut(logs)), Some(Request::RequestPut(quorums))) = (&mut logs.request, &quorums.request)
    else {
        return None;
    };
    let prefix = logs.key.strip_suffix(LOG_ID_KEY.as_bytes())?;
    (quorums.key.strip_prefix(prefix)? == b"quorumidgen" && logs.value == b"0").then_some(logs)
}

/// Returns the prefixes that Milvus 2.6 and 3.0 use by default.
pub fn default_prefixes(root_path: &str) -> BTreeSet<String> {
    [DEFAULT_PREFIX.to_owned(), format!("{root_path}/{DEFAULT_PREFIX}")].into()
}

/// Returns the Woodpecker prefix that this key reveals, if any. Ignores users and aliases named like the counter.
pub fn infer_prefix<'k>(key: &'k [u8], root_path: &str, pchannels: &BTreeSet<String>) -> Option<&'k str> {
    let key = str::from_utf8(key).ok()?;
    let path = key.strip_prefix(root_path)?.strip_prefix('/')?;
    let (_, name) = key.rsplit_once('/')?;
    let parent = key.strip_suffix(name)?;
    if pchannels.contains(name) {
        return parent.strip_suffix("logs/").filter(|prefix| prefix.ends_with('/'));
    }
    (name == LOG_ID_KEY && !path.starts_with("meta/root-coord/")).then_some(parent)
}

/// Whether a key under `prefix` is Woodpecker's. If its prefix setting is empty, it shares `prefix` with Milvus.
pub fn owns_key(prefix: &str, root_path: &str, key: &[u8]) -> bool {
    let is_shared = matches!(prefix.strip_prefix(root_path), Some("/" | "/meta/" | "/kv/"));
    key.strip_prefix(prefix.as_bytes()).is_some_and(|path| !is_shared || is_entry(path))
}

fn is_entry(path: &[u8]) -> bool {
    let first = path.split(|byte| *byte == b'/').next().unwrap_or_default();
    TOP_LEVEL_NAMES.iter().any(|entry| entry.as_bytes() == first)
}

/// Returns each prefix of `key` that is followed by one of Woodpecker's top-level names.
pub(crate) fn candidate_prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let splits = slashes.filter_map(move |(index, _)| key.split_at_checked(index + 1));
    splits.filter(|(_, path)| is_entry(path)).map(|(prefix, _)| prefix)
}

pub(crate) fn uses_prefix(read: &dyn Read, prefix: &[u8]) -> io::Result<bool> {
    let logs = pchannel::all(read)?.into_iter().map(|row| format!("logs/{}", row.name));
    for path in [LOG_ID_KEY.to_owned()].into_iter().chain(logs) {
        if keyspace::get(read, &[prefix, path.as_bytes()].concat())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns all prefixes under which the cluster with this root path may have Woodpecker keys.
pub fn prefixes(read: &dyn Read, root_path: &str) -> io::Result<BTreeSet<String>> {
    let mut prefixes = default_prefixes(root_path);
    prefixes.extend(scan_prefixes(read, root_path, usize::MAX)?);
    Ok(prefixes)
}

/// Whether Woodpecker has keys under this root path, where Milvus 2.6 nodes do not look for them.
pub fn is_under_root(read: &dyn Read, root_path: &str) -> io::Result<bool> {
    Ok(has_default_under_root(read, root_path)? || !scan_prefixes(read, root_path, 1)?.is_empty())
}

/// Like [`is_under_root`], but checks only the default prefix.
pub(crate) fn has_default_under_root(read: &dyn Read, root_path: &str) -> io::Result<bool> {
    keyspace::has_prefix(read, format!("{root_path}/{DEFAULT_PREFIX}").as_bytes())
}

/// Finds Woodpecker prefixes, stopping at `limit`. Skips streaming node keys, which grow with the collection count.
fn scan_prefixes(read: &dyn Read, root_path: &str, limit: usize) -> io::Result<BTreeSet<String>> {
    let pchannels = pchannel::all(read)?.into_iter().map(|row| row.name).collect();
    let mut prefixes = BTreeSet::new();
    // `0` is the byte after `/`, so it is the exclusive end of a prefix range.
    for bounds in [["/", "/meta/streamingnode-meta/"], ["/meta/streamingnode-meta0", "0"]] {
        let [from, to] = bounds.map(|path| format!("{root_path}{path}"));
        let range = KeyRange { from: Bound::Included(from.as_bytes()), to: Bound::Excluded(to.as_bytes()) };
        read.scan(Space::KEYS, range, false, &mut |key, _| {
            prefixes.extend(infer_prefix(key, root_path, &pchannels).map(str::to_owned));
            Ok(if prefixes.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    Ok(prefixes)
}
