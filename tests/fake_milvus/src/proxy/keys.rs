//! Primary keys. The simulated WALs, files and nodes support only integer keys, so they store a hash of a VARCHAR key.
//! The string itself is kept with the other fields of its row.

use std::hash::{DefaultHasher, Hasher};

use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::schema::i_ds::IdField;
use roost_state_machine::pb::schema::{DataType, FieldSchema, IDs, LongArray, StringArray};
use serde_json::Value;

use super::output::missing_field;
use crate::fields::FieldStore;
use crate::store::Row;

/// Returns the integer that represents a key. A million strings collide with a probability of 1 in 30 million.
pub fn stored_key(key: &Value) -> Option<i64> {
    let Some(text) = key.as_str() else { return key.as_i64() };
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    Some(hasher.finish().cast_signed())
}

/// Maps stored keys back to the primary keys that clients see.
pub struct ClientKeys<'a> {
    pub primary: &'a FieldSchema,
    pub fields: &'a FieldStore,
}

impl ClientKeys<'_> {
    pub fn sort_key(&self, row: &Row) -> (Option<String>, i64) {
        (self.text(row), row.key)
    }

    pub fn ids(&self, rows: &[Row]) -> Result<IDs, Status> {
        let ids = if self.is_varchar() {
            let texts = rows.iter().map(|row| self.text(row).ok_or_else(|| missing_field(&self.primary.name, row)));
            IdField::StrId(StringArray { data: texts.collect::<Result<_, _>>()? })
        } else {
            IdField::IntId(LongArray { data: rows.iter().map(|row| row.key).collect() })
        };
        Ok(IDs { id_field: Some(ids) })
    }

    fn is_varchar(&self) -> bool {
        self.primary.data_type() == DataType::VarChar
    }

    fn text(&self, row: &Row) -> Option<String> {
        let row_ref = self.is_varchar().then(|| self.fields.find(row.id))??;
        row_ref.value(self.primary).as_str().map(str::to_owned)
    }
}
