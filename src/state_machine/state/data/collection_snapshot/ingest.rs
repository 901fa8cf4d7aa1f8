//! The leader reads a snapshot's segments from untrusted files, in batches: those of a bundle, or of a snapshot that
//! Milvus took before a migration, which then becomes an ordinary snapshot.

use std::collections::BTreeSet;
use std::fmt;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::create::MAX_SNAPSHOTS;
use super::lifecycle::MAX_PINS;
use super::rows::{save, save_job};
use super::validate::{are_distinct, decode, define, require};
use super::{
    DATA_GROUP, DEFINITIONS, JOBS, L0_GROUP, NAMES, PINS, SNAPSHOT_SEGMENTS, SNAPSHOTS, SnapshotOutcome, capture,
};
use crate::error::Rejection;
use crate::pb::common::SegmentLevel;
use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};
use crate::state::catalog::collection::dialect;
use crate::state::cluster::id;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::data::task::TaskView;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::tables::{COLLECTIONS, SEGMENTS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Adds segments to a snapshot that is being read. Known ones are skipped, so a new leader can begin again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngestBatch {
    pub id: i64,
    /// An encoded `SnapshotBatch`.
    #[serde(with = "serde_bytes")]
    pub batch: Vec<u8>,
    pub is_last: bool,
}

impl Apply for IngestBatch {
    const NAME: &'static str = "ingest_collection_snapshot";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let row = SNAPSHOTS.get(ctx.txn, &self.id)?.filter(store::CollectionSnapshot::is_reading);
        let Some(mut row) = row else { return Ok(SnapshotOutcome::Gone) };
        let batch: store::SnapshotBatch = decode(&self.batch)?;
        let mut definition = DEFINITIONS.get_or_default(ctx.txn, &row.id)?;
        if definition.collection.is_none() {
            definition = batch.definition.unwrap_or_default();
            define(ctx, &mut row, &definition)?;
        }
        let collection = definition.collection.unwrap_or_default();
        let schema = collection.decoded_schema()?;
        let mut size = row.size.unwrap_or_default();
        for mut member in batch.segments {
            let segment = member.segment.clone().unwrap_or_default();
            check_segment(&row, &collection.vchannels, &segment)?;
            require(are_distinct(member.indexes.iter().map(|index| index.index_id)), "a segment has an index twice")?;
            require(are_distinct(member.indexes.iter().map(|index| index.build_id)), "a segment has a build twice")?;
            if row.bundle.is_none() {
                match_records(ctx.txn, &segment, &mut member)?;
            } else if segment.has_manifest() {
                use_feature(ctx, Feature::StorageV3)?;
            }
            if row.bundle.is_some() && ctx.rules.derives_used_features() {
                dialect::use_features(ctx, &dialect::segment_features(&schema, &member))?;
            }
            let known = |group| SNAPSHOT_SEGMENTS.get(ctx.txn, &(row.id, group, segment.id));
            if known(L0_GROUP)?.is_none() && known(DATA_GROUP)?.is_none() {
                capture::add_member(ctx.txn, &row, &member, &mut size);
            }
        }
        row.size = Some(size);
        if self.is_last {
            row.set_state(CollectionSnapshotState::Ready);
        }
        if self.is_last && row.bundle.is_some() {
            let job = JOBS.require(ctx.txn, &row.collection_id)?;
            save_job(ctx, &store::RestoreJob { stage: RestoreStage::Planning.into(), segments: size.segments, ..job })?;
        }
        save(ctx, &row)?;
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for IngestBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ingest snapshot id={} last={}", self.id, self.is_last)
    }
}

fn check_segment(
    row: &store::CollectionSnapshot,
    vchannels: &[String],
    segment: &store::Segment,
) -> Result<(), Rejection> {
    let id = segment.id;
    require((1..i64::MAX).contains(&id) && segment.rows >= 0, &format!("segment {id} has a wrong id or size"))?;
    require(vchannels.contains(&segment.vchannel), &format!("segment {id} belongs to no shard"))?;
    let is_for_all = segment.partition_id == -1 && segment.level() == SegmentLevel::L0;
    let has_partition = is_for_all || row.partitions.binary_search(&segment.partition_id).is_ok();
    require(has_partition, &format!("segment {id} belongs to no partition"))
}

/// A hold protects only files that have a record. An index without one is left out, and is built after a restore.
fn match_records(
    read: &dyn Read,
    segment: &store::Segment,
    member: &mut store::SnapshotSegment,
) -> Result<(), ApplyError> {
    let id = segment.id;
    let record = SEGMENTS.get(read, &id)?;
    require(record.is_some(), &format!("segment {id} has no record"))?;
    if let Some((copy, record)) = member.segment.as_mut().zip(record) {
        // Milvus leaves it out of its snapshots, and earlier deletes would then hit imported rows.
        copy.commit_ts = copy.commit_ts.max(record.commit_ts);
    }
    require(member.moved_files.is_empty(), &format!("segment {id} has files outside its directories"))?;
    let key = |index: &store::SegmentIndex| (index.index_id, index.build_id, index.version);
    let recorded: BTreeSet<_> = TaskView::new(read).indexes(id)?.iter().map(key).collect();
    member.indexes.retain(|index| recorded.contains(&key(index)));
    Ok(())
}

/// Writes what Milvus' etcd has of a snapshot.
pub(crate) fn insert_migrated(
    ctx: &mut CommandContext<'_, '_>,
    row: store::CollectionSnapshot,
) -> Result<(), ApplyError> {
    let state = CollectionSnapshotState::Reading.into();
    let row = store::CollectionSnapshot { state, size: None, bundle: None, ..row };
    require((1..=MAX_NAME_BYTES).contains(&row.name.len()), "its name is empty or too long")?;
    require(row.id < id::next(ctx.txn)? && SNAPSHOTS.get(ctx.txn, &row.id)?.is_none(), "its id is not its own")?;
    require(NAMES.get(ctx.txn, &(row.collection_id, row.name.clone()))?.is_none(), "its name is taken")?;
    let others = NAMES.page(ctx.txn, &row.collection_id, None, MAX_SNAPSHOTS)?.len();
    require(others < MAX_SNAPSHOTS && row.pins.len() <= MAX_PINS, "there are too many snapshots or pins")?;
    require(!row.pins.is_empty() || COLLECTIONS.get(ctx.txn, &row.collection_id)?.is_some(), "it has no collection")?;
    for pin in &row.pins {
        require(!pin.of_restore && PINS.get(ctx.txn, &pin.id)?.is_none(), "a pin is not its own")?;
    }
    DEFINITIONS.put(ctx.txn, &row.id, &store::SnapshotDefinition::default());
    Ok(save(ctx, &row)?)
}
