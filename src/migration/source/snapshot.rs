//! Reads the keys of etcd v3 from an `etcdctl snapshot save` file, or from a member's database file.
//!
//! etcd's `key` bucket holds every change since the last compaction, in revision order. A lease expiry is an ordinary
//! deletion, so keys with an unexpired lease are present, just as etcd's clients saw them.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use prost::Message;
use roost_state_machine::pb::etcd::kv::KeyValue;
use sha2::{Digest, Sha256};

use super::bolt::{self, BoltDb, Element, damaged};
use super::{KeySorter, SortedKeys};

/// A database's size is a multiple of this value. etcd detects an appended checksum by the remainder.
const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;
const READ_BYTES: u64 = 1 << 20;
/// The magic bytes of files that are easily mistaken for an etcd snapshot, with the error message for each.
const OTHER_FILES: [(&[u8], &str); 6] = [
    (b"ROOSTSN", "it is a snapshot of Roost, not of etcd: `roostctl snapshot restore` reads it"),
    (b"\x1f\x8b", "it is compressed with gzip: unpack it first"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd: unpack it first"),
    (b"\xfd7zXZ", "it is compressed with xz: unpack it first"),
    (b"BZh", "it is compressed with bzip2: unpack it first"),
    (b"PK\x03\x04", "it is a zip archive: unpack it first"),
];
const USAGE_HINT: &str = "name a file of `etcdctl snapshot save`, or member/snap/db of a stopped etcd";

pub struct EtcdSnapshot {
    pub keys: SortedKeys,
    /// The revision of the latest change.
    pub revision: i64,
    /// False for a member's database file.
    pub has_checksum: bool,
}

impl EtcdSnapshot {
    /// Reads the keys that pass `filter`, which is called once per change. Errors do not include the path.
    pub fn read(path: &Path, filter: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<Self> {
        // Opening a pipe would wait for its writer.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other(format!("it is not a regular file: {USAGE_HINT}")));
        }
        let file = &File::open(path)?;
        check_magic(file)?;
        let bytes = file.metadata()?.len();
        let database = BoltDb::open(file, bytes)?;
        let has_checksum = match bytes % SECTOR_BYTES {
            0 => false,
            CHECKSUM_BYTES => true,
            _ => return Err(damaged("its end is neither a page nor a whole checksum")),
        };
        std::thread::scope(|scope| {
            let check = move || if has_checksum { verify_checksum(file, bytes - CHECKSUM_BYTES) } else { Ok(()) };
            let verifier = std::thread::Builder::new().spawn_scoped(scope, check)?;
            let result = read_latest(&database, filter);
            // Report a checksum mismatch first, because it explains any read error.
            verifier.join().map_err(|_| io::Error::other("its checksum could not be computed"))??;
            let (keys, revision) = result?;
            Ok(EtcdSnapshot { keys, revision, has_checksum })
        })
    }
}

fn check_magic(file: &File) -> io::Result<()> {
    let mut start = Vec::new();
    file.take(bolt::META_BYTES as u64).read_to_end(&mut start)?;
    if bolt::has_magic(&start) {
        return Ok(());
    }
    Err(io::Error::other(match OTHER_FILES.iter().find(|(magic, _)| start.starts_with(magic)) {
        Some((_, message)) => (*message).to_owned(),
        None if start.is_empty() => "it is empty".to_owned(),
        None => format!("it is not an etcd snapshot: {USAGE_HINT}"),
    }))
}

fn verify_checksum(file: &File, content_bytes: u64) -> io::Result<()> {
    let mut hasher = Sha256::new();
    let mut buffer = Vec::new();
    for position in (0..content_bytes).step_by(READ_BYTES as usize) {
        buffer.resize(READ_BYTES.min(content_bytes - position) as usize, 0);
        file.read_exact_at(&mut buffer, position)?;
        hasher.update(&buffer);
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut stored, content_bytes)?;
    if *hasher.finalize() != stored {
        return Err(damaged("it does not match the SHA-256 at its end"));
    }
    Ok(())
}

/// Returns the last value of each key that is not deleted, and the latest revision.
fn read_latest(database: &BoltDb<'_>, filter: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<(SortedKeys, i64)> {
    let mut sorter = KeySorter::new()?;
    let mut latest = 0;
    let mut row = KeyValue::default();
    let has_bucket = database.for_each(b"key", &mut |Element { key, value, .. }| {
        let (revision, deleted) = parse_revision(key).ok_or_else(|| damaged("a change has no revision"))?;
        latest = revision;
        row.clear();
        if row.merge(value).is_err() || row.key.is_empty() || !deleted && row.mod_revision != revision {
            return Err(damaged(format_args!("the change of revision {revision} cannot be read")));
        }
        if !filter(&row.key) {
            return Ok(());
        }
        if deleted { sorter.delete(&row.key) } else { sorter.put(&row.key, &row.value) }
    })?;
    if !has_bucket {
        return Err(io::Error::other(format!("it is a bbolt database, but not one of etcd: {USAGE_HINT}")));
    }
    Ok((sorter.finish()?, latest))
}

/// Parses `<main revision>_<sub revision>[t]`. Returns the main revision and whether the tombstone mark `t` is set.
fn parse_revision(key: &[u8]) -> Option<(i64, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let deleted = match rest.strip_prefix(b"_")?.get(8..)? {
        b"" => false,
        b"t" => true,
        _ => return None,
    };
    Some((i64::from_be_bytes(*revision), deleted))
}
