//! Allocates field ids. Binlogs keep the columns of a dropped field, so ids are never reused: the `max_field_id`
//! property records the highest id so far.

use std::collections::BTreeSet;
use std::io;

use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::data::FieldBinlog;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::View;
use crate::state::catalog::param_key::MAX_FIELD_ID;
use crate::state::catalog::system_field::FIRST_USER_ID;
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::quarantine;

pub(super) struct FieldIdAllocator {
    highest: i64,
}

impl FieldIdAllocator {
    /// Starts above the schema's field ids and above the `max_field_id` property.
    pub fn new(schema: &CollectionSchema, properties: &[store::Property]) -> Self {
        let recorded = recorded_highest(properties);
        FieldIdAllocator { highest: all(schema).into_iter().chain(recorded).fold(FIRST_USER_ID - 1, i64::max) }
    }

    pub fn alloc(&mut self) -> Result<i64, Rejection> {
        let exhausted = || Rejection::invalid(format!("no field id is left above {MAX_FIELD_ID}"));
        self.highest = self.highest.checked_add(1).ok_or_else(exhausted)?;
        Ok(self.highest)
    }

    /// Stores the highest id in `properties`, keeping them sorted.
    pub fn record(&self, properties: &mut Vec<store::Property>) {
        properties.retain(|property| property.key != MAX_FIELD_ID);
        let index = properties.partition_point(|property| property.key.as_str() < MAX_FIELD_ID);
        properties.insert(index, store::Property { key: MAX_FIELD_ID.to_owned(), value: self.highest.to_string() });
    }
}

/// Returns the ids of all fields, struct fields and their members.
pub(crate) fn all(schema: &CollectionSchema) -> BTreeSet<i64> {
    let parents = &schema.struct_array_fields;
    let fields = schema.fields.iter().chain(parents.iter().flat_map(|parent| &parent.fields));
    fields.map(|field| field.field_id).chain(parents.iter().map(|parent| parent.field_id)).collect()
}

/// Whether the ids up to the recorded highest one have a gap. They are contiguous unless a field was dropped.
pub fn has_dropped_field(schema: &CollectionSchema, properties: &[store::Property]) -> bool {
    let ids = all(schema);
    recorded_highest(properties).is_some_and(|highest| (FIRST_USER_ID..=highest).any(|id| !ids.contains(&id)))
}

fn recorded_highest(properties: &[store::Property]) -> Option<i64> {
    properties.iter().find(|property| property.key == MAX_FIELD_ID)?.value.parse().ok()
}

/// Rejects adding a field while a segment already has a column with the next field id. A restored cluster replays such
/// segments from its WALs if a field was added after the backup. Sorting a segment drops the column. The id cannot be
/// skipped, because Milvus 2.6 nodes allow no gaps between ids.
pub fn check_next_id_unused(view: &View<'_>, row: &store::Collection) -> io::Result<Result<(), Rejection>> {
    if !quarantine::is_restored(view.as_ref())? {
        return Ok(Ok(()));
    }
    if is_being_replayed(view, row)? {
        let reason = "rows from after the restored backup may not be saved yet; flush the collection, and try again";
        return Ok(Err(Rejection::invalid(reason)));
    }
    let highest = FieldIdAllocator::new(&row.decoded_schema()?, &row.properties).highest;
    let is_unknown = |group: &FieldBinlog| group.child_fields.iter().chain([&group.field_id]).any(|id| *id > highest);
    let segments = view.segments().by_collection(row.id, None)?;
    for segment in segments.iter().filter(|s| !s.sorted && s.state() != SegmentState::Dropped) {
        if view.segments().files(segment.id)?.binlogs.iter().any(is_unknown) {
            return Ok(Err(Rejection::invalid(format!(
                "segment {} has a field that was added after the restored backup; flush the collection, and try again \
                 when the segment is sorted",
                segment.id
            ))));
        }
    }
    Ok(Ok(()))
}

/// Whether a WAL may hold unflushed writes of the old cluster, which can write until the post-restore quarantine ends.
fn is_being_replayed(view: &View<'_>, row: &store::Collection) -> io::Result<bool> {
    let in_quarantine = quarantine::duration(view.as_ref())?.is_some();
    let ended_ts = if in_quarantine { u64::MAX } else { quarantine::ended_ts(view.as_ref())? };
    for vchannel in &row.vchannels {
        if view.segments().checkpoint(vchannel)?.is_some_and(|checkpoint| checkpoint.timestamp < ended_ts) {
            return Ok(true);
        }
        // The flush at the end of the old WAL has moved the checkpoint past what the next one holds.
        if view.pchannel(to_pchannel(vchannel))?.is_some_and(|pchannel| pchannel.has_unreplayed_wal(ended_ts)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rejects setting or deleting the reserved `max_field_id` property.
pub fn check_not_reserved<'k>(mut set: impl Iterator<Item = &'k String>, delete: &[String]) -> Result<(), Rejection> {
    let verb = match () {
        () if set.any(|key| key == MAX_FIELD_ID) => "alter",
        () if delete.iter().any(|key| key == MAX_FIELD_ID) => "delete",
        () => return Ok(()),
    };
    Err(Rejection::invalid(format!("cannot {verb} reserved collection property {MAX_FIELD_ID}")))
}
