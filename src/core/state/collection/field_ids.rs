//! The ids of fields. Files keep the columns of a dropped field, so its id is never used again: the property
//! `max_field_id` keeps the highest.

use std::collections::BTreeSet;

use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::param_key::MAX_FIELD_ID;
use crate::state::system_field::FIRST_USER_ID;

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

/// Rejects a change of the property that keeps the highest id.
pub fn check_unreserved<'k>(mut set: impl Iterator<Item = &'k String>, delete: &[String]) -> Result<(), Rejection> {
    let verb = match () {
        () if set.any(|key| key == MAX_FIELD_ID) => "alter",
        () if delete.iter().any(|key| key == MAX_FIELD_ID) => "delete",
        () => return Ok(()),
    };
    Err(Rejection::invalid(format!("cannot {verb} reserved collection property {MAX_FIELD_ID}")))
}
