//! Reconciles the restored metadata of Woodpecker (Milvus' WAL) with its files.
//!
//! Woodpecker numbers WAL segments from its metadata alone, and treats an existing block as its own earlier write. With
//! metadata from a backup, it would write into segments that the old cluster created later, acknowledging every row but
//! storing none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures::TryStreamExt;
use prost::Message;
use roost_platform::objects::StorageClient;
use roost_raft::kv::Read;
use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::state::keyspace;
use roost_state_machine::state::streaming::quarantine::woodpecker_prefixes;

/// Where the WALs are stored under the root path. In a local store, the bucket's root path comes after this name.
const WAL_DIR: &str = "wp";
/// Segment numbers to skip if Roost cannot see a WAL's files: as many as an idle WAL uses in four weeks. A larger gap
/// would slow down readers, which probe each number.
const SEGMENT_MARGIN: i64 = 4096;
/// One more number is skipped per minute since the backup, so that a later restore starts past an earlier one.
const MS_PER_SEGMENT: u64 = 60_000;
const AGE_MARGIN_MAX: u64 = 1 << 16;
/// Exceeds the number of WALs that a cluster can create after its backup.
const LOG_ID_MARGIN: i64 = 1 << 20;

/// The state of an open segment. The next writer recovers its end from the files.
const ACTIVE: i32 = 0;
/// The state of a segment that readers skip.
const TRUNCATED: i32 = 4;

/// The quorum address of a Woodpecker that is embedded in the streaming nodes.
const EMBEDDED_ADDRESS: &str = "127.0.0.1:59456";

/// The numbers of the segments that have files, by Woodpecker log id.
pub(super) type StoredSegments = BTreeMap<i64, BTreeSet<i64>>;

/// Why acknowledged writes in a WAL cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum WalLoss {
    #[error("Roost finds no file of Woodpecker below `wp` in its object store")]
    Invisible,
    #[error("Woodpecker's retention has deleted a part that the backup needs")]
    Expired,
    #[error("Woodpecker runs as a service, and Roost cannot see the segments on its servers' disks")]
    Service,
}

/// A subset of Woodpecker's `LogMeta`.
#[derive(Clone, PartialEq, Message)]
struct LogMeta {
    #[prost(int64, tag = "1")]
    log_id: i64,
    #[prost(int64, tag = "8")]
    truncated_segment_id: i64,
}

/// A subset of Woodpecker's `SegmentMetadata`.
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

/// A subset of Woodpecker's `QuorumInfo`.
#[derive(Clone, PartialEq, Message)]
struct Quorum {
    #[prost(string, repeated, tag = "5")]
    nodes: Vec<String>,
}

/// The WAL of one pchannel (a "log" in Woodpecker), as its metadata describes it.
pub(super) struct Wal {
    key: String,
    id: i64,
    /// The first segment to replay. Milvus had flushed all writes in earlier segments.
    first_needed: i64,
    /// Encoded [`SegmentMeta`] values, by segment number.
    segments: BTreeMap<i64, Vec<u8>>,
}

pub(super) fn read_wals(read: &dyn Read) -> io::Result<Vec<Wal>> {
    let mut wals = Vec::new();
    for root in woodpecker_prefixes(read)? {
        wals.extend(wals_under(read, &root)?);
    }
    Ok(wals)
}

fn wals_under(read: &dyn Read, root: &str) -> io::Result<Vec<Wal>> {
    let prefix = format!("{root}logs/");
    let range_end = format!("{root}logs0").into_bytes();
    let range = RangeRequest { key: prefix.clone().into_bytes(), range_end, ..RangeRequest::default() };
    let mut wals = BTreeMap::new();
    // A WAL's key sorts before the keys of its segments.
    for KeyValue { key, value, .. } in keyspace::range(read, &range).map_err(io::Error::other)?.kvs {
        let Ok(key) = String::from_utf8(key) else { continue };
        match key.split_once("/segments/") {
            None if !key.trim_start_matches(&prefix).contains('/') => {
                let Ok(LogMeta { log_id, truncated_segment_id }) = LogMeta::decode(value.as_slice()) else { continue };
                let wal = Wal { key, id: log_id, first_needed: truncated_segment_id, segments: BTreeMap::new() };
                wals.insert(wal.key.clone(), wal);
            }
            None => {}
            Some((wal, number)) => {
                let (Some(wal), Ok(number)) = (wals.get_mut(wal), number.parse()) else { continue };
                wal.segments.insert(number, value);
            }
        }
    }
    Ok(wals.into_values().collect())
}

/// Returns the puts that advance the log id generator, so that no new WAL reuses the path of one created after the
/// backup. Ids start at `now_ms` or above, as a fixed margin would repeat the ids of an earlier restore of this backup.
pub(super) fn skip_log_ids(read: &dyn Read, now_ms: u64) -> io::Result<Vec<PutRequest>> {
    let min_id = i64::try_from(now_ms).unwrap_or(0);
    woodpecker_prefixes(read)?.iter().filter_map(|root| skip_log_ids_in(read, root, min_id).transpose()).collect()
}

fn skip_log_ids_in(read: &dyn Read, root: &str, min_id: i64) -> io::Result<Option<PutRequest>> {
    let key = format!("{root}logidgen").into_bytes();
    let last = keyspace::get(read, &key)?.and_then(|row| String::from_utf8(row.value).ok()?.parse::<i64>().ok());
    let value = last.map(|last| last.saturating_add(LOG_ID_MARGIN).max(min_id).to_string().into_bytes());
    Ok(value.map(|value| PutRequest { key, value, ..PutRequest::default() }))
}

pub(super) async fn segments_in_bucket(store: &StorageClient, wals: &[Wal]) -> Result<StoredSegments, String> {
    let mut stored = StoredSegments::new();
    for wal in wals {
        let prefix = format!("{WAL_DIR}/{}/", wal.id);
        let names = store.list_dir(&prefix).await.map_err(|error| store.format_error(&error))?;
        let number = |name: &String| name.strip_prefix(&prefix)?.strip_suffix('/')?.parse().ok();
        stored.insert(wal.id, names.iter().filter_map(number).collect());
    }
    Ok(stored)
}

/// Matches files by suffix, as only nodes know the middle of the path. Directories are ignored: they outlive segments.
pub(super) async fn segments_on_disk(store: &StorageClient) -> Result<StoredSegments, String> {
    let files: Vec<_> = store.list(WAL_DIR).try_collect().await.map_err(|error| store.format_error(&error))?;
    let mut stored = StoredSegments::new();
    let mut dirs = BTreeSet::new();
    for (dir, wal, segment) in files.iter().filter_map(|file| parse_segment_path(file.location.as_ref())) {
        dirs.insert(dir);
        stored.entry(wal).or_default().insert(segment);
    }
    match Vec::from_iter(dirs).as_slice() {
        [first, second, ..] => {
            Err(format!("both {first} and {second} contain WAL files: move the unused directory away"))
        }
        _ => Ok(stored),
    }
}

fn parse_segment_path(file: &str) -> Option<(&str, i64, i64)> {
    let (path, segment) = file.strip_suffix("/data.log")?.rsplit_once('/')?;
    let (dir, wal) = path.rsplit_once('/')?;
    Some((dir, wal.parse().ok()?, segment.parse().ok()?))
}

impl Wal {
    pub(super) fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }

    fn last_segment(&self) -> i64 {
        self.segments.keys().next_back().copied().unwrap_or(-1)
    }

    fn newest_quorum(&self) -> Option<Vec<u8>> {
        self.segments.values().rev().find_map(|value| SegmentMeta::decode(value.as_slice()).ok()?.quorum)
    }

    fn is_service_mode(&self) -> bool {
        let quorum = self.newest_quorum().and_then(|quorum| Quorum::decode(quorum.as_slice()).ok());
        quorum.is_some_and(|quorum| quorum.nodes.iter().any(|node| node != EMBEDDED_ADDRESS))
    }

    /// Whether the files contain a segment that is newer than the metadata.
    pub(super) fn has_newer_segments(&self, stored: &StoredSegments) -> bool {
        stored.get(&self.id).and_then(BTreeSet::last).is_some_and(|newest| *newest > self.last_segment())
    }

    /// Returns the puts that make the next segment number an unused one and keep readers from waiting for deleted
    /// files, along with any resulting data loss. The puts may be interrupted at any point and recomputed.
    pub(super) fn reconcile(&self, stored: &StoredSegments, backup_age_ms: u64) -> (Vec<PutRequest>, Option<WalLoss>) {
        let last_known = self.last_segment();
        let empty = BTreeSet::new();
        let stored = stored.get(&self.id).unwrap_or(&empty);
        let skip = |loss| {
            let margin = SEGMENT_MARGIN + (backup_age_ms / MS_PER_SEGMENT).min(AGE_MARGIN_MAX).cast_signed();
            let last = stored.last().map_or(last_known, |newest| last_known.max(*newest));
            (vec![self.new_segment(last.saturating_add(margin), TRUNCATED)], Some(loss))
        };
        if self.is_service_mode() {
            return skip(WalLoss::Service);
        }
        // Retention follows the metadata, so it leaves behind the files of segments that an earlier restore skipped.
        let oldest = stored.iter().find(|number| **number > last_known || self.segments.contains_key(number));
        let (Some(&oldest), Some(&newest)) = (oldest, stored.last()) else { return skip(WalLoss::Invisible) };
        let deleted = self.segments.range(..oldest);
        let mut puts: Vec<_> =
            deleted.clone().filter_map(|(number, value)| self.mark_truncated(*number, value)).collect();
        if oldest > last_known.max(0) {
            // Retention has left a gap. Later messages refer to Milvus segments that were created within the gap.
            puts.push(self.new_segment(newest, TRUNCATED));
            return (puts, Some(WalLoss::Expired));
        }
        let newer = stored.iter().filter(|number| **number > last_known);
        puts.extend(newer.map(|number| self.new_segment(*number, ACTIVE)));
        let needed = deleted.filter(|(number, _)| **number >= self.first_needed);
        let mut needed = needed.filter_map(|(_, value)| SegmentMeta::decode(value.as_slice()).ok());
        (puts, needed.any(|meta| meta.state != TRUNCATED && meta.last_entry_id >= 0).then_some(WalLoss::Expired))
    }

    /// Copies the quorum in service mode, because Woodpecker would otherwise look for the segment locally.
    fn new_segment(&self, number: i64, state: i32) -> PutRequest {
        let quorum = self.newest_quorum().filter(|_| self.is_service_mode());
        self.put(number, SegmentMeta { number, quorum_id: -1, state, last_entry_id: -1, quorum }.encode_to_vec())
    }

    fn mark_truncated(&self, number: i64, value: &[u8]) -> Option<PutRequest> {
        // In protobuf the last occurrence of a field wins, so appending the state preserves all other fields.
        let state = SegmentMeta { state: TRUNCATED, ..SegmentMeta::default() }.encode_to_vec();
        (SegmentMeta::decode(value).ok()?.state != TRUNCATED).then(|| self.put(number, [value, &state].concat()))
    }

    fn put(&self, number: i64, value: Vec<u8>) -> PutRequest {
        PutRequest { key: format!("{}/segments/{number}", self.key).into_bytes(), value, ..PutRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use roost_platform::objects::testing::with_every_store;

    use super::*;

    const COMPLETED: i32 = 2;

    /// Reconciles a backup with segments 3 and 4. Returns the number and state of each segment that is written.
    fn reconcile_backup(stored: &[i64], first_needed: i64, node: &str) -> (Vec<(i64, i32)>, Option<WalLoss>) {
        let quorum = Some(Quorum { nodes: vec![node.to_owned()] }.encode_to_vec());
        let value = |number, state| {
            SegmentMeta { number, quorum_id: -1, state, last_entry_id: 7, quorum: quorum.clone() }.encode_to_vec()
        };
        let segments = BTreeMap::from([(3, value(3, COMPLETED)), (4, value(4, ACTIVE))]);
        let wal = Wal { key: "woodpecker/logs/a".into(), id: 1, first_needed, segments };
        let (puts, loss) = wal.reconcile(&[(1, stored.iter().copied().collect())].into(), 7 * MS_PER_SEGMENT);
        let read = |put: &PutRequest| {
            let meta = SegmentMeta::decode(put.value.as_slice()).unwrap();
            assert_eq!(put.key, format!("woodpecker/logs/a/segments/{}", meta.number).into_bytes());
            assert!(node == EMBEDDED_ADDRESS || meta.quorum == quorum);
            (meta.number, meta.state)
        };
        (puts.iter().map(read).collect(), loss)
    }

    #[test]
    fn segments_written_after_the_backup_are_replayed() {
        assert_eq!(reconcile_backup(&[3, 4], 3, EMBEDDED_ADDRESS), (vec![], None));
        assert_eq!(reconcile_backup(&[3], 3, EMBEDDED_ADDRESS), (vec![], None));
        assert_eq!(reconcile_backup(&[2, 3, 4, 5, 6], 3, EMBEDDED_ADDRESS), (vec![(5, ACTIVE), (6, ACTIVE)], None));
        assert_eq!(reconcile_backup(&[4, 5], 4, EMBEDDED_ADDRESS), (vec![(3, TRUNCATED), (5, ACTIVE)], None));
    }

    #[test]
    fn whatever_is_skipped_is_a_loss_and_no_number_is_used_again() {
        let expired = |puts: &[(i64, i32)]| (puts.to_vec(), Some(WalLoss::Expired));
        assert_eq!(reconcile_backup(&[4, 5], 3, EMBEDDED_ADDRESS), expired(&[(3, TRUNCATED), (5, ACTIVE)]));
        assert_eq!(
            reconcile_backup(&[5, 6], 4, EMBEDDED_ADDRESS),
            expired(&[(3, TRUNCATED), (4, TRUNCATED), (6, TRUNCATED)])
        );
        assert_eq!(
            reconcile_backup(&[8, 9], 4, EMBEDDED_ADDRESS),
            expired(&[(3, TRUNCATED), (4, TRUNCATED), (9, TRUNCATED)])
        );
        assert_eq!(
            reconcile_backup(&[1, 8, 9], 4, EMBEDDED_ADDRESS),
            expired(&[(3, TRUNCATED), (4, TRUNCATED), (9, TRUNCATED)])
        );
        let skipped = |last: i64, loss| (vec![(last + SEGMENT_MARGIN + 7, TRUNCATED)], Some(loss));
        assert_eq!(reconcile_backup(&[], 3, EMBEDDED_ADDRESS), skipped(4, WalLoss::Invisible));
        assert_eq!(reconcile_backup(&[3, 4, 5], 3, "woodpecker-0:18080"), skipped(5, WalLoss::Service));
    }

    #[tokio::test]
    async fn wal_segments_are_found_in_every_store() {
        with_every_store(async |bucket| {
            bucket.add((0..9).map(|block| format!("{WAL_DIR}/7/{}/{block}.blk", block / 3)));
            let wal = Wal { key: String::new(), id: 7, first_needed: 0, segments: BTreeMap::new() };
            let store = StorageClient::connect(&bucket.settings).await.unwrap();
            let expected = StoredSegments::from([(7, [0, 1, 2].into())]);
            assert_eq!(segments_in_bucket(&store, &[wal]).await, Ok(expected), "{:?}", bucket.quirk);
        })
        .await;
    }
}
