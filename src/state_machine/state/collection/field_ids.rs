//! The ids of fields. Files keep the columns of a dropped field, so its id is never used again: the property
//! `max_field_id` keeps the highest.

use std::collections::BTreeSet;
use std::io;

use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::data::FieldBinlog;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::param_key::MAX_FIELD_ID;
use crate::state::system_field::FIRST_USER_ID;
use crate::state::{View, quarantine};

/// The ids that new fields may take.
pub(super) struct FieldIds {
    highest: i64,
}

impl FieldIds {
    /// Begins above the fields of the schema, and above the highest id that the properties record.
    pub fn after(schema: &CollectionSchema, properties: &[store::Property]) -> Self {
        let recorded = properties.iter().find(|property| property.key == MAX_FIELD_ID);
        let recorded = recorded.and_then(|property| property.value.parse().ok());
        FieldIds { highest: all(schema).into_iter().chain(recorded).fold(FIRST_USER_ID - 1, i64::max) }
    }

    pub fn take(&mut self) -> Result<i64, Rejection> {
        let used_up = || Rejection::invalid(format!("no field id is left above {MAX_FIELD_ID}"));
        self.highest = self.highest.checked_add(1).ok_or_else(used_up)?;
        Ok(self.highest)
    }

    /// Writes the highest id into sorted properties.
    pub fn record(&self, properties: &mut Vec<store::Property>) {
        properties.retain(|property| property.key != MAX_FIELD_ID);
        let place = properties.partition_point(|property| property.key.as_str() < MAX_FIELD_ID);
        properties.insert(place, store::Property { key: MAX_FIELD_ID.to_owned(), value: self.highest.to_string() });
    }
}

/// Returns the ids of all fields, struct fields and their members.
pub(in crate::state) fn all(schema: &CollectionSchema) -> BTreeSet<i64> {
    let parents = &schema.struct_array_fields;
    let fields = schema.fields.iter().chain(parents.iter().flat_map(|parent| &parent.fields));
    fields.map(|field| field.field_id).chain(parents.iter().map(|parent| parent.field_id)).collect()
}

/// Rejects a new field while a segment has a column with its id. A restored cluster gets such segments from its logs,
/// if a field was added after the backup. Their sort drops the column. Nodes of 2.6 allow no gap between ids.
pub fn check_next_is_free(view: &View<'_>, row: &store::Collection) -> io::Result<Result<(), Rejection>> {
    if !quarantine::is_restored(view.as_ref())? {
        return Ok(Ok(()));
    }
    if is_being_replayed(view, row)? {
        let why = "rows from after the restored backup may not be saved yet; flush the collection, and try again";
        return Ok(Err(Rejection::invalid(why)));
    }
    let highest = FieldIds::after(&row.decoded_schema()?, &row.properties).highest;
    let is_unknown = |group: &FieldBinlog| group.child_fields.iter().chain([&group.field_id]).any(|id| *id > highest);
    let segments = view.segments().of_collection(row.id, None)?;
    for segment in segments.iter().filter(|one| !one.sorted && one.state() != SegmentState::Dropped) {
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

fn is_being_replayed(view: &View<'_>, row: &store::Collection) -> io::Result<bool> {
    let is_waiting = quarantine::length(view.as_ref())?.is_some();
    let ended_ts = if is_waiting { u64::MAX } else { quarantine::ended_ts(view.as_ref())? };
    for vchannel in &row.vchannels {
        if view.segments().checkpoint(vchannel)?.is_some_and(|saved| saved.timestamp < ended_ts) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rejects a change of the property that keeps the highest id.
pub fn check_unreserved<'k>(mut set: impl Iterator<Item = &'k String>, delete: &[String]) -> Result<(), Rejection> {
    let verb = match () {
        () if set.any(|key| key == MAX_FIELD_ID) => "alter",
        () if delete.iter().any(|key| key == MAX_FIELD_ID) => "delete",
        () => return Ok(()),
    };
    Err(Rejection::invalid(format!("cannot {verb} reserved collection property {MAX_FIELD_ID}")))
}
