//! Primary keys. The simulated logs, files and nodes know only integers, so a VARCHAR key is a hash there. The text
//! itself is kept with the other fields of its row.

use std::hash::{DefaultHasher, Hasher};

use serde_json::Value;

use super::output::lost;
use crate::fields::Fields;
use crate::store::Row;
use roost_core::pb::common::Status;
use roost_core::pb::schema::i_ds::IdField;
use roost_core::pb::schema::{DataType, FieldSchema, IDs, LongArray, StringArray};

/// Returns the integer that stands for a key. Among a million texts, two share one with a chance of 1 in 30 million.
pub fn stored(key: &Value) -> Option<i64> {
    let Some(text) = key.as_str() else { return key.as_i64() };
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    Some(hasher.finish().cast_signed())
}

/// The keys of a collection's rows, as clients know them.
pub struct ClientKeys<'a> {
    pub primary: &'a FieldSchema,
    pub fields: &'a Fields,
}

impl ClientKeys<'_> {
    /// Returns what orders rows by their keys.
    pub fn rank(&self, row: &Row) -> (Option<String>, i64) {
        (self.text(row), row.key)
    }

    pub fn ids(&self, rows: &[Row]) -> Result<IDs, Status> {
        let ids = if self.are_texts() {
            let texts = rows.iter().map(|row| self.text(row).ok_or_else(|| lost(&self.primary.name, row)));
            IdField::StrId(StringArray { data: texts.collect::<Result<_, _>>()? })
        } else {
            IdField::IntId(LongArray { data: rows.iter().map(|row| row.key).collect() })
        };
        Ok(IDs { id_field: Some(ids) })
    }

    fn are_texts(&self) -> bool {
        self.primary.data_type() == DataType::VarChar
    }

    fn text(&self, row: &Row) -> Option<String> {
        let place = self.are_texts().then(|| self.fields.find(row.id))??;
        place.value(self.primary).as_str().map(str::to_owned)
    }
}
