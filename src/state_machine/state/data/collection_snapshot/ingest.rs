//! Snapshots that the leader reads from files, in batches. That of a bundle is hidden, and lives only for its restore.
//! One that Milvus took before a migration becomes an ordinary snapshot.
//!
//! The files are untrusted, so everything that a later step relies on is checked here.

use std::collections::BTreeSet;

use prost::Message;
use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::create::{self, MAX_SNAPSHOTS};
use super::lifecycle::MAX_PINS;
use super::{
    BundleAddress, DATA_GROUP, DEFINITIONS, JOBS, L0_GROUP, NAMES, PINS, RestoreSnapshot, SNAPSHOT_SEGMENTS, SNAPSHOTS,
    SnapshotReply, SnapshotResult, save, save_job,
};
use crate::error::Rejection;
use crate::pb::common::SegmentLevel;
use crate::pb::schema::CollectionSchema;
use crate::pb::store::{self, CollectionSnapshotState, RestoreStage};
use crate::state::catalog::collection::dialect::{self, DERIVED_FEATURES_SINCE};
use crate::state::catalog::collection::field_ids::has_dropped_field;
use crate::state::catalog::{index_kind, memory, schema};
use crate::state::cluster::id;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::data::task::TaskView;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::limits::{MAX_INDEXES, MAX_NAME_BYTES};
use crate::state::engine::tables::{COLLECTIONS, SEGMENTS};

/// Creates a collection from a bundle's definition. The job then waits for the bundle's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreBundle {
    /// The bundle's metadata file.
    pub address: BundleAddress,
    pub files_dir: String,
    /// An encoded `SnapshotDefinition`.
    #[serde(with = "serde_bytes")]
    pub definition: Vec<u8>,
    /// Its collection id and name are those in the bundle.
    pub restore: RestoreSnapshot,
}

/// Adds segments to a snapshot that is being read. Known ones are skipped, so a new leader can begin again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngestBatch {
    pub id: i64,
    /// An encoded `SnapshotBatch`.
    #[serde(with = "serde_bytes")]
    pub batch: Vec<u8>,
    pub is_last: bool,
}

fn require(condition: bool, problem: &str) -> Result<(), Rejection> {
    if condition { Ok(()) } else { Err(Rejection::invalid(format!("invalid snapshot: {problem}"))) }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Rejection> {
    M::decode(bytes).map_err(|error| Rejection::invalid(format!("invalid snapshot: {error}")))
}

fn are_distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.into_iter().all(|item| seen.insert(item))
}

impl RestoreBundle {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        use_feature(ctx, Feature::Snapshots)?;
        require(self.restore.name.len() <= MAX_NAME_BYTES, "its name is too long")?;
        let definition: store::SnapshotDefinition = decode(&self.definition)?;
        let BundleAddress { uri, spec } = self.address.clone();
        let mut row = store::CollectionSnapshot {
            id: id::alloc(ctx, 1)?,
            name: self.restore.name.clone(),
            state: CollectionSnapshotState::Reading.into(),
            created_ms: ctx.now_ms,
            bundle: Some(store::BundleSource { uri, spec, files_dir: self.files_dir.clone() }),
            ..store::CollectionSnapshot::default()
        };
        let schema = define(ctx, &mut row, &definition)?;
        let is_gapped = definition.collection.as_ref().is_some_and(|old| has_dropped_field(&schema, &old.properties));
        if is_gapped && ctx.apply_version >= DERIVED_FEATURES_SINCE {
            use_feature(ctx, Feature::DropField)?;
        }
        for index in &definition.indexes {
            if let Some(field) = schema::find_field(&schema, index.field_id) {
                index_kind::check_and_record_use(ctx, field, index)?;
            }
        }
        self.restore.begin(ctx, row, definition)
    }
}

/// Checks and writes a definition, and returns its schema. The rest is checked when a collection is created from it.
fn define(
    ctx: &mut CommandContext<'_, '_>,
    row: &mut store::CollectionSnapshot,
    definition: &store::SnapshotDefinition,
) -> Result<CollectionSchema, Rejection> {
    let store::SnapshotDefinition { collection, partitions, indexes } = definition;
    let collection = collection.clone().unwrap_or_default();
    let schema = schema::check(&collection.schema, &collection.name)?;
    let has_channels = collection.vchannels.len() == collection.shards as usize && are_distinct(&collection.vchannels);
    require(has_channels, "it does not have one channel for each shard")?;
    row.partitions = partitions.iter().map(|partition| partition.id).collect();
    row.indexes = indexes.iter().map(|index| index.id).collect();
    let are_ids = |ids: &[i64]| [0].iter().chain(ids).is_sorted_by(|first, second| first < second);
    require(are_ids(&row.partitions) && are_ids(&row.indexes), "a partition or an index has no id of its own")?;
    require(indexes.len() <= MAX_INDEXES, "it has too many indexes")?;
    memory::INDEXES.check(indexes.iter().map(memory::index_size).sum())?;
    for index in indexes {
        require((1..=MAX_NAME_BYTES).contains(&index.name.len()), "the name of an index is empty or too long")?;
        require(schema::find_field(&schema, index.field_id).is_some(), "an index has no field")?;
    }
    require(are_distinct(indexes.iter().map(|index| &index.name)), "two indexes have the same name")?;
    require(are_distinct(indexes.iter().map(|index| (index.field_id, index.json_path()))), "a field has two indexes")?;
    DEFINITIONS.put(ctx.txn, &row.id, definition);
    Ok(schema)
}

impl IngestBatch {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> SnapshotResult {
        let row = SNAPSHOTS.get(ctx.txn, &self.id)?.filter(store::CollectionSnapshot::is_reading);
        let Some(mut row) = row else { return Ok(SnapshotReply::Gone) };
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
            if row.bundle.is_some() && ctx.apply_version >= DERIVED_FEATURES_SINCE {
                dialect::use_features(ctx, &dialect::segment_features(&schema, &member))?;
            }
            let known = |group| SNAPSHOT_SEGMENTS.get(ctx.txn, &(row.id, group, segment.id));
            if known(L0_GROUP)?.is_none() && known(DATA_GROUP)?.is_none() {
                create::add_member(ctx.txn, &row, &member, &mut size);
            }
        }
        row.size = Some(size);
        if self.is_last {
            row.set_state(CollectionSnapshotState::Ready);
        }
        if self.is_last && row.bundle.is_some() {
            let job = JOBS.get(ctx.txn, &row.collection_id)?.ok_or_else(|| JOBS.missing(&row.collection_id))?;
            save_job(ctx, &store::RestoreJob { stage: RestoreStage::Planning.into(), segments: size.segments, ..job })?;
        }
        save(ctx, &row)?;
        Ok(SnapshotReply::Done)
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
