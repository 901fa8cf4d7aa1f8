//! Reads the segments of a bundle, or of a snapshot that Milvus took before a migration, and commits them in batches.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use prost::Message;
use roost_platform::objects::StorageClient;
use roost_platform::objects::bundle::{SnapshotFiles, SnapshotReader};
use roost_platform::objects::copier::CopyError;
use roost_platform::objects::files::index_prefix;
use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::store::{self, SnapshotBatch, SnapshotSegment};
use roost_state_machine::state::data::collection_snapshot::{IngestBatch, SnapshotView};
use roost_state_machine::state::engine::limits::MAX_ENTRY_BYTES;
use roost_state_machine::state::physical_ms;

use super::attempts::{CONCURRENT_FILES, JobSlot, commit, refused, retry_file};
use super::location;
use crate::context::TermContext;

const BATCH_BYTES: usize = 256 << 10;
/// Maximum size of a definition, and of a segment's records. One Raft entry may have both.
pub(super) const RECORD_BYTES_MAX: usize = MAX_ENTRY_BYTES / 3;
/// How long a restore waits for this cluster's clock to reach the bundle's newest row.
const CLOCK_WAIT_MAX_MS: u64 = 10 * 60 * 1000;
/// Timestamps follow the clock with a delay.
const CLOCK_MARGIN_MS: u64 = 1000;

pub(super) async fn run(ctx: &TermContext, id: i64, slot: JobSlot<'_>) -> Result<(), CopyError> {
    let row = SnapshotView::new(ctx.leader.view()?.as_ref()).get(id)?;
    let Some(row) = row.filter(|row| row.is_reading()) else { return Ok(()) };
    let config = ctx.config.get();
    let (settings, files) = match &row.bundle {
        Some(bundle) => location::of_metadata(&config, &bundle.uri, &bundle.spec).map_err(refused)?,
        None => (config.object_storage.clone(), SnapshotFiles { collection_id: row.collection_id, id }),
    };
    let reader = SnapshotReader::open(StorageClient::connect_for_copies(&settings).await?, files).await?;
    let send = |batch: SnapshotBatch, is_last| commit(ctx, IngestBatch { id, batch: batch.encode_to_vec(), is_last });
    let mut batch = SnapshotBatch { definition: Some(reader.definition.clone()), segments: Vec::new() };
    let mut ids = BTreeSet::new();
    let mut newest_ts = 0;
    let mut batch_bytes = 0;
    let root = config.object_storage.root();
    for names in reader.segments.chunks(CONCURRENT_FILES) {
        let reads: Vec<_> = names.iter().map(|name| retry_file(|| reader.segment(name, root))).collect();
        for mut member in try_join_all(reads).await? {
            let segment_id = member.segment.as_ref().map_or(0, |segment| segment.id);
            let bytes = member.encoded_len();
            if !ids.insert(segment_id) || bytes > RECORD_BYTES_MAX {
                return Err(CopyError::Permanent(format!(
                    "segment {segment_id} is listed twice or has too many files"
                )));
            }
            if row.bundle.is_none() {
                drop_moved_indexes(&mut member);
            }
            newest_ts = newest_ts.max(newest_timestamp(&member));
            batch.segments.extend(is_needed(&member, &reader.definition).then_some(member));
            batch_bytes += bytes;
            if batch_bytes >= BATCH_BYTES {
                send(std::mem::take(&mut batch), false).await?;
                batch_bytes = 0;
            }
        }
    }
    if !reader.segment_ids.is_empty() && !ids.iter().eq(&reader.segment_ids) {
        return Err(CopyError::Permanent("the snapshot's segment ids do not match its manifests".to_owned()));
    }
    drop(slot);
    if row.bundle.is_some() {
        wait_for_clock(ctx, row.collection_id, newest_ts).await?;
    }
    send(batch, true).await
}

/// Milvus also lists segments without files, and the deletes of a partition that was just dropped.
fn is_needed(member: &SnapshotSegment, definition: &store::SnapshotDefinition) -> bool {
    let (Some(segment), Some(files)) = (&member.segment, &member.files) else { return false };
    if segment.level() != SegmentLevel::L0 {
        return files.binlogs.iter().any(|group| !group.binlogs.is_empty());
    }
    segment.partition_id <= 0 || definition.partitions.iter().any(|partition| partition.id == segment.partition_id)
}

/// Within the cluster, Roost finds index files only below `index_files`. A restore builds the others again.
fn drop_moved_indexes(member: &mut SnapshotSegment) {
    member.indexes.retain(|index| {
        let dir = format!("{}/", index_prefix("", index));
        member.moved_files.extract_if(.., |name, _| name.starts_with(&dir)).count() == 0
    });
}

fn newest_timestamp(member: &SnapshotSegment) -> u64 {
    let groups = member.files.iter().flat_map(|files| files.binlogs.iter().chain(&files.deltalogs));
    let logs = groups.flat_map(|group| &group.binlogs).map(|log| log.timestamp_to).filter(|ts| *ts != u64::MAX);
    let positions = member.segment.iter().flat_map(|segment| [segment.begin_ts(), segment.end_ts().unwrap_or(0)]);
    logs.chain(positions).max().unwrap_or(0)
}

/// Queries would not see rows from this cluster's future, and deletes would not apply to them.
async fn wait_for_clock(ctx: &TermContext, collection_id: i64, newest_ts: u64) -> Result<(), CopyError> {
    // Timestamps may be ahead of the clock.
    if ctx.leader.view()?.collection_by_id(collection_id)?.is_none_or(|row| row.created_ts > newest_ts) {
        return Ok(());
    }
    let wait_ms = (physical_ms(newest_ts) + CLOCK_MARGIN_MS).saturating_sub(ctx.leader.now_ms());
    if wait_ms > CLOCK_WAIT_MAX_MS {
        return Err(CopyError::Permanent(format!("its rows are {} s ahead of this cluster's clock", wait_ms / 1000)));
    }
    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    Ok(())
}
