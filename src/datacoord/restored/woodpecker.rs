//! Makes Woodpecker's restored keys agree with its files.
//!
//! Woodpecker numbers the segments of a log by its keys alone, and takes a block that exists already for its own
//! earlier attempt. With the keys of a backup it would write into the segments that the old cluster wrote afterwards,
//! acknowledge each row, and store none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures::TryStreamExt;
use prost::Message;
use roost_core::objects::Store;
use roost_core::pb::etcd::api::{PutRequest, RangeRequest};
use roost_core::pb::etcd::kv::KeyValue;
use roost_core::state::keyspace;
use roost_core::state::quarantine::woodpecker_prefixes;
use roost_raft::kv::Read;

/// The folder of the logs, below the root path. In a local store, the root path of the bucket follows.
const FOLDER: &str = "wp";
/// Segments to skip in a log whose files are not visible: four weeks of a quiet log. A reader asks for each of them.
const SEGMENT_MARGIN: i64 = 4096;
/// One more is skipped for each minute since the backup, so that a later restore begins behind an earlier one.
const MS_PER_SEGMENT: u64 = 60_000;
const AGE_MARGIN_MAX: u64 = 1 << 16;
/// More logs than a cluster can create after its backup.
const LOG_MARGIN: i64 = 1 << 20;

/// The state of a segment whose end the next writer finds from its files.
const ACTIVE: i32 = 0;
/// The state of a segment that readers skip.
const TRUNCATED: i32 = 4;

/// The address in the quorums of a Woodpecker that runs inside the streaming nodes.
const EMBEDDED: &str = "127.0.0.1:59456";

/// The numbers of the segments that have files, by log.
pub(super) type StoredSegments = BTreeMap<i64, BTreeSet<i64>>;

/// Why acknowledged writes in a log cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum WalLoss {
    #[error("Roost finds no file of Woodpecker below `wp` in its object store")]
    Invisible,
    #[error("Woodpecker's retention has deleted a part that the backup needs")]
    Expired,
    #[error("Woodpecker runs as a service, and Roost cannot see the segments on its servers' disks")]
    Service,
}

/// A part of Woodpecker's `LogMeta`.
#[derive(Clone, PartialEq, Message)]
struct LogMeta {
    #[prost(int64, tag = "1")]
    log_id: i64,
    #[prost(int64, tag = "8")]
    truncated_segment_id: i64,
}

/// A part of Woodpecker's `SegmentMetadata`.
#[derive(Clone, PartialEq, Message)]
struct SegmentMeta {
    #[prost(int64, tag = "1")]
    number: i64,
    #[prost(int64, tag = "3")]
    quorum_id: i64,
    #[prost(int32, tag = "4")]
    state: i32,
    #[prost(int64, tag = "6")]
    last_entry_id: i64,
    /// An encoded [`Quorum`].
    #[prost(bytes, optional, tag = "9")]
    quorum: Option<Vec<u8>>,
}

/// A part of Woodpecker's `QuorumInfo`.
#[derive(Clone, PartialEq, Message)]
struct Quorum {
    #[prost(string, repeated, tag = "5")]
    nodes: Vec<String>,
}

/// The log of one pchannel, as its keys describe it.
pub(super) struct Log {
    key: String,
    id: i64,
    /// Milvus had saved all writes in earlier segments.
    first_needed: i64,
    /// The values of its segments' keys, by number.
    segments: BTreeMap<i64, Vec<u8>>,
}

pub(super) fn logs(read: &dyn Read) -> io::Result<Vec<Log>> {
    let mut logs = Vec::new();
    for folder in woodpecker_prefixes(read)? {
        logs.extend(logs_in(read, &folder)?);
    }
    Ok(logs)
}

fn logs_in(read: &dyn Read, folder: &str) -> io::Result<Vec<Log>> {
    let prefix = format!("{folder}logs/");
    let range_end = format!("{folder}logs0").into_bytes();
    let all = RangeRequest { key: prefix.clone().into_bytes(), range_end, ..RangeRequest::default() };
    let mut logs = BTreeMap::new();
    // The key of a log sorts before those of its segments.
    for KeyValue { key, value, .. } in keyspace::range(read, &all).map_err(io::Error::other)?.kvs {
        let Ok(key) = String::from_utf8(key) else { continue };
        match key.split_once("/segments/") {
            None if !key.trim_start_matches(&prefix).contains('/') => {
                let Ok(LogMeta { log_id, truncated_segment_id }) = LogMeta::decode(value.as_slice()) else { continue };
                let log = Log { key, id: log_id, first_needed: truncated_segment_id, segments: BTreeMap::new() };
                logs.insert(log.key.clone(), log);
            }
            None => {}
            Some((log, number)) => {
                let (Some(log), Ok(number)) = (logs.get_mut(log), number.parse()) else { continue };
                log.segments.insert(number, value);
            }
        }
    }
    Ok(logs.into_values().collect())
}

/// Returns the writes after which a new log does not get the folder of one that was created after the backup.
/// The ids go on from the time, because an earlier restore of the same backup has used those behind the margin.
pub(super) fn skip_log_ids(read: &dyn Read, now_ms: u64) -> io::Result<Vec<PutRequest>> {
    let least = i64::try_from(now_ms).unwrap_or(0);
    woodpecker_prefixes(read)?.iter().filter_map(|folder| skip_log_ids_in(read, folder, least).transpose()).collect()
}

fn skip_log_ids_in(read: &dyn Read, folder: &str, least: i64) -> io::Result<Option<PutRequest>> {
    let key = format!("{folder}logidgen").into_bytes();
    let last = keyspace::get(read, &key)?.and_then(|row| String::from_utf8(row.value).ok()?.parse::<i64>().ok());
    let value = last.map(|last| last.saturating_add(LOG_MARGIN).max(least).to_string().into_bytes());
    Ok(value.map(|value| PutRequest { key, value, ..PutRequest::default() }))
}

pub(super) async fn segments_in_bucket(store: &Store, logs: &[Log]) -> Result<StoredSegments, String> {
    let mut stored = StoredSegments::new();
    for log in logs {
        let folder = format!("{FOLDER}/{}/", log.id);
        let names = store.entries(&folder).await.map_err(|error| store.explain(&error))?;
        let number = |name: &String| name.strip_prefix(&folder)?.strip_suffix('/')?.parse().ok();
        stored.insert(log.id, names.iter().filter_map(number).collect());
    }
    Ok(stored)
}

/// Only the nodes know the middle of the path, so a file is recognised by its end. A deleted segment leaves its folder.
pub(super) async fn segments_on_disk(store: &Store) -> Result<StoredSegments, String> {
    let files: Vec<_> = store.list(FOLDER).try_collect().await.map_err(|error| store.explain(&error))?;
    let (mut stored, mut folders) = (StoredSegments::new(), BTreeSet::new());
    for (folder, log, segment) in files.iter().filter_map(|file| segment_of(file.location.as_ref())) {
        folders.insert(folder);
        stored.entry(log).or_default().insert(segment);
    }
    match Vec::from_iter(folders).as_slice() {
        [one, other, ..] => Err(format!("both {one} and {other} have some: move away the folder that is not in use")),
        _ => Ok(stored),
    }
}

fn segment_of(file: &str) -> Option<(&str, i64, i64)> {
    let (path, segment) = file.strip_suffix("/data.log")?.rsplit_once('/')?;
    let (folder, log) = path.rsplit_once('/')?;
    Some((folder, log.parse().ok()?, segment.parse().ok()?))
}

impl Log {
    pub(super) fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }

    fn newest_known(&self) -> i64 {
        self.segments.keys().next_back().copied().unwrap_or(-1)
    }

    fn newest_quorum(&self) -> Option<Vec<u8>> {
        self.segments.values().rev().find_map(|value| SegmentMeta::decode(value.as_slice()).ok()?.quorum)
    }

    fn is_on_servers(&self) -> bool {
        let quorum = self.newest_quorum().and_then(|quorum| Quorum::decode(quorum.as_slice()).ok());
        quorum.is_some_and(|quorum| quorum.nodes.iter().any(|node| node != EMBEDDED))
    }

    /// Whether Woodpecker has begun a segment since these keys were current.
    pub(super) fn has_gone_on(&self, stored: &StoredSegments) -> bool {
        stored.get(&self.id).and_then(BTreeSet::last).is_some_and(|newest| *newest > self.newest_known())
    }

    /// Returns the writes after which the next segment is a new one, and readers wait for no deleted file, and what
    /// they give up. They may be interrupted at any point and computed again.
    pub(super) fn reconcile(&self, stored: &StoredSegments, backup_age_ms: u64) -> (Vec<PutRequest>, Option<WalLoss>) {
        let (known, none) = (self.newest_known(), BTreeSet::new());
        let stored = stored.get(&self.id).unwrap_or(&none);
        let skip = |loss| {
            let margin = SEGMENT_MARGIN + (backup_age_ms / MS_PER_SEGMENT).min(AGE_MARGIN_MAX).cast_signed();
            let last = stored.last().map_or(known, |newest| known.max(*newest));
            (vec![self.new_segment(last.saturating_add(margin), TRUNCATED)], Some(loss))
        };
        if self.is_on_servers() {
            return skip(WalLoss::Service);
        }
        // Retention goes by keys, so it leaves the files of segments that an earlier restore has skipped.
        let oldest = stored.iter().find(|number| **number > known || self.segments.contains_key(number));
        let (Some(&oldest), Some(&newest)) = (oldest, stored.last()) else { return skip(WalLoss::Invisible) };
        let deleted = self.segments.range(..oldest);
        let mut puts: Vec<_> = deleted.clone().filter_map(|(number, value)| self.truncated(*number, value)).collect();
        if oldest > known.max(0) {
            // Retention has made a gap. Messages behind it refer to segments of Milvus that began within it.
            puts.push(self.new_segment(newest, TRUNCATED));
            return (puts, Some(WalLoss::Expired));
        }
        let later = stored.iter().filter(|number| **number > known);
        puts.extend(later.map(|number| self.new_segment(*number, ACTIVE)));
        let needed = deleted.filter(|(number, _)| **number >= self.first_needed);
        let mut needed = needed.filter_map(|(_, value)| SegmentMeta::decode(value.as_slice()).ok());
        (puts, needed.any(|meta| meta.state != TRUNCATED && meta.last_entry_id >= 0).then_some(WalLoss::Expired))
    }

    /// Without a quorum, Woodpecker would look for the segment on its own machine.
    fn new_segment(&self, number: i64, state: i32) -> PutRequest {
        let quorum = self.newest_quorum().filter(|_| self.is_on_servers());
        self.put(number, SegmentMeta { number, quorum_id: -1, state, last_entry_id: -1, quorum }.encode_to_vec())
    }

    fn truncated(&self, number: i64, value: &[u8]) -> Option<PutRequest> {
        // The last occurrence of a field counts, so all others stay as they are.
        let state = SegmentMeta { state: TRUNCATED, ..SegmentMeta::default() }.encode_to_vec();
        (SegmentMeta::decode(value).ok()?.state != TRUNCATED).then(|| self.put(number, [value, &state].concat()))
    }

    fn put(&self, number: i64, value: Vec<u8>) -> PutRequest {
        PutRequest { key: format!("{}/segments/{number}", self.key).into_bytes(), value, ..PutRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::objects::testing::with_every_store;

    use super::*;

    const COMPLETED: i32 = 2;

    /// Reconciles a backup with segments 3 and 4. Returns the number and state of each segment that is written.
    fn written(stored: &[i64], first_needed: i64, node: &str) -> (Vec<(i64, i32)>, Option<WalLoss>) {
        let quorum = Some(Quorum { nodes: vec![node.to_owned()] }.encode_to_vec());
        let value = |number, state| {
            SegmentMeta { number, quorum_id: -1, state, last_entry_id: 7, quorum: quorum.clone() }.encode_to_vec()
        };
        let segments = BTreeMap::from([(3, value(3, COMPLETED)), (4, value(4, ACTIVE))]);
        let log = Log { key: "woodpecker/logs/a".into(), id: 1, first_needed, segments };
        let (puts, loss) = log.reconcile(&[(1, stored.iter().copied().collect())].into(), 7 * MS_PER_SEGMENT);
        let read = |put: &PutRequest| {
            let meta = SegmentMeta::decode(put.value.as_slice()).unwrap();
            assert_eq!(put.key, format!("woodpecker/logs/a/segments/{}", meta.number).into_bytes());
            assert!(node == EMBEDDED || meta.quorum == quorum);
            (meta.number, meta.state)
        };
        (puts.iter().map(read).collect(), loss)
    }

    #[test]
    fn segments_written_after_the_backup_are_replayed() {
        assert_eq!(written(&[3, 4], 3, EMBEDDED), (vec![], None));
        assert_eq!(written(&[3], 3, EMBEDDED), (vec![], None));
        assert_eq!(written(&[2, 3, 4, 5, 6], 3, EMBEDDED), (vec![(5, ACTIVE), (6, ACTIVE)], None));
        assert_eq!(written(&[4, 5], 4, EMBEDDED), (vec![(3, TRUNCATED), (5, ACTIVE)], None));
    }

    #[test]
    fn whatever_is_skipped_is_a_loss_and_no_number_is_used_again() {
        let expired = |puts: &[(i64, i32)]| (puts.to_vec(), Some(WalLoss::Expired));
        assert_eq!(written(&[4, 5], 3, EMBEDDED), expired(&[(3, TRUNCATED), (5, ACTIVE)]));
        assert_eq!(written(&[5, 6], 4, EMBEDDED), expired(&[(3, TRUNCATED), (4, TRUNCATED), (6, TRUNCATED)]));
        assert_eq!(written(&[8, 9], 4, EMBEDDED), expired(&[(3, TRUNCATED), (4, TRUNCATED), (9, TRUNCATED)]));
        assert_eq!(written(&[1, 8, 9], 4, EMBEDDED), expired(&[(3, TRUNCATED), (4, TRUNCATED), (9, TRUNCATED)]));
        let behind = |last: i64, loss| (vec![(last + SEGMENT_MARGIN + 7, TRUNCATED)], Some(loss));
        assert_eq!(written(&[], 3, EMBEDDED), behind(4, WalLoss::Invisible));
        assert_eq!(written(&[3, 4, 5], 3, "woodpecker-0:18080"), behind(5, WalLoss::Service));
    }

    #[tokio::test]
    async fn the_segments_of_a_log_are_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add((0..9).map(|block| format!("{FOLDER}/7/{}/{block}.blk", block / 3)));
            let log = Log { key: String::new(), id: 7, first_needed: 0, segments: BTreeMap::new() };
            let store = Store::connect(&bucket.settings).await.unwrap();
            let expected = StoredSegments::from([(7, [0, 1, 2].into())]);
            assert_eq!(segments_in_bucket(&store, &[log]).await, Ok(expected), "{:?}", bucket.habit);
        })
        .await;
    }
}
