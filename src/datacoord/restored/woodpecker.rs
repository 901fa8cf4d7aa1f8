//! Makes Woodpecker's restored keys agree with its files.
//!
//! Woodpecker numbers the segments of a log by its keys alone, and takes a block that exists already for its own
//! earlier attempt. With the keys of a backup it would write into the segments that the old cluster wrote afterwards,
//! acknowledge each row, and store none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use roost_core::objects::Store;
use roost_core::pb::etcd::api::{PutRequest, RangeRequest};
use roost_core::pb::etcd::kv::KeyValue;
use roost_core::state::keyspace;
use roost_core::state::quarantine::woodpecker_prefixes;
use roost_raft::kv::Read;

/// The folder of the logs, below the root path.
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

/// The part of Woodpecker's `LogMeta` that names its folder.
#[derive(Clone, PartialEq, Message)]
struct LogMeta {
    #[prost(int64, tag = "1")]
    log_id: i64,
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
}

/// The log of one pchannel, as its keys describe it.
pub(super) struct Log {
    key: String,
    pub id: i64,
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
                let Ok(LogMeta { log_id }) = LogMeta::decode(value.as_slice()) else { continue };
                logs.insert(key.clone(), Log { key, id: log_id, segments: BTreeMap::new() });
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

impl Log {
    /// Returns the numbers of the segments that have files.
    pub(super) async fn stored_segments(&self, store: &Store) -> Result<BTreeSet<i64>, String> {
        let folder = format!("{FOLDER}/{}/", self.id);
        let names = store.entries(&folder).await.map_err(|error| store.explain(&error))?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(&folder)?.strip_suffix('/')?.parse().ok()).collect())
    }

    /// Returns the writes after which the next segment is a new one, and readers wait for no deleted file. They may be
    /// interrupted at any point and computed again.
    pub(super) fn reconcile(&self, stored: &BTreeSet<i64>, backup_age_ms: u64) -> Vec<PutRequest> {
        let known = self.segments.keys().next_back().copied().unwrap_or(-1);
        let (Some(&oldest), Some(&newest)) = (stored.first(), stored.last()) else {
            tracing::warn!(log = self.key, "the object store has no file of this log; skipping segment numbers");
            let margin = SEGMENT_MARGIN + (backup_age_ms / MS_PER_SEGMENT).min(AGE_MARGIN_MAX).cast_signed();
            return vec![self.new_segment(known.saturating_add(margin), TRUNCATED)];
        };
        let deleted = self.segments.range(..oldest);
        let mut puts: Vec<_> = deleted.filter_map(|(number, value)| self.truncated(*number, value)).collect();
        if oldest > known.max(0) {
            // Retention has made a gap. Messages behind it refer to segments of Milvus that began within it.
            tracing::warn!(log = self.key, "the log no longer reaches back to the backup; it is not replayed");
            puts.push(self.new_segment(newest, TRUNCATED));
        } else {
            let later = stored.iter().filter(|number| **number > known);
            puts.extend(later.map(|number| self.new_segment(*number, ACTIVE)));
        }
        puts
    }

    fn new_segment(&self, number: i64, state: i32) -> PutRequest {
        self.put(number, SegmentMeta { number, quorum_id: -1, state, last_entry_id: -1 }.encode_to_vec())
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

    /// Returns the number and state of each segment that is written, for a backup with segments 3 and 4.
    fn written(stored: &[i64]) -> Vec<(i64, i32)> {
        let value = |number, state| SegmentMeta { number, quorum_id: -1, state, last_entry_id: 7 }.encode_to_vec();
        let segments = BTreeMap::from([(3, value(3, COMPLETED)), (4, value(4, ACTIVE))]);
        let log = Log { key: "woodpecker/logs/a".into(), id: 1, segments };
        let puts = log.reconcile(&stored.iter().copied().collect(), 7 * MS_PER_SEGMENT);
        let read = |put: &PutRequest| {
            let meta = SegmentMeta::decode(put.value.as_slice()).unwrap();
            assert_eq!(put.key, format!("woodpecker/logs/a/segments/{}", meta.number).into_bytes());
            (meta.number, meta.state)
        };
        puts.iter().map(read).collect()
    }

    #[test]
    fn segments_written_after_the_backup_are_replayed() {
        assert_eq!(written(&[3, 4]), []);
        assert_eq!(written(&[3]), []);
        assert_eq!(written(&[2, 3, 4, 5, 6]), [(5, ACTIVE), (6, ACTIVE)]);
    }

    #[test]
    fn deleted_segments_are_not_read_and_no_number_is_used_again() {
        assert_eq!(written(&[4, 5]), [(3, TRUNCATED), (5, ACTIVE)]);
        assert_eq!(written(&[5, 6]), [(3, TRUNCATED), (4, TRUNCATED), (6, TRUNCATED)]);
        assert_eq!(written(&[8, 9]), [(3, TRUNCATED), (4, TRUNCATED), (9, TRUNCATED)]);
        assert_eq!(written(&[]), [(4 + SEGMENT_MARGIN + 7, TRUNCATED)]);
    }

    #[tokio::test]
    async fn the_segments_of_a_log_are_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add((0..9).map(|block| format!("{FOLDER}/7/{}/{block}.blk", block / 3)));
            let log = Log { key: String::new(), id: 7, segments: BTreeMap::new() };
            let store = Store::connect(&bucket.settings).await.unwrap();
            assert_eq!(log.stored_segments(&store).await, Ok([0, 1, 2].into()), "{:?}", bucket.habit);
        })
        .await;
    }
}
