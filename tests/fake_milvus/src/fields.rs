//! Stores the field values of all rows, once per process. The simulated WALs, files and nodes hold only keys, time
//! ticks and row ids, which is enough to detect coordinator bugs. The values of a dropped collection are kept until the
//! memory is needed, because the collection may be undropped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use roost_state_machine::pb::schema::{FieldData, FieldSchema};
use serde_json::Value;

use super::columns::{empty_column, push_default, value_at};

/// The maximum size of all fields in the process.
const FIELD_BYTES_MAX: usize = 256 << 20;

/// The field values of all rows, indexed by row id.
#[derive(Default)]
pub struct FieldStore {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The key is the first row id of the batch.
    batches: BTreeMap<i64, Arc<RowBatch>>,
    bytes: usize,
    dropped: BTreeSet<i64>,
}

impl State {
    fn free_dropped(&mut self) {
        let dropped = std::mem::take(&mut self.dropped);
        self.batches.retain(|_, batch| !dropped.contains(&batch.collection_id));
        self.bytes = self.batches.values().map(|batch| batch.bytes).sum();
    }
}

/// Rows that were written together.
pub struct RowBatch {
    collection_id: i64,
    ids: Range<i64>,
    columns: Vec<FieldData>,
    bytes: usize,
}

/// The position of one row in its batch.
#[derive(Clone)]
pub struct RowRef {
    batch: Arc<RowBatch>,
    pub index: usize,
}

impl RowRef {
    /// Returns the column of a field; `None` if the field was added after the row.
    pub fn column(&self, field_id: i64) -> Option<&FieldData> {
        self.batch.columns.iter().find(|column| column.field_id == field_id)
    }

    /// Returns the value of a scalar field. A row that is older than the field has its default value, or null.
    pub fn value(&self, field: &FieldSchema) -> Value {
        if let Some(column) = self.column(field.field_id) {
            return value_at(column, self.index);
        }
        let (Some(mut column), Some(default)) = (empty_column(field), &field.default_value) else { return Value::Null };
        if push_default(&mut column, default) { value_at(&column, 0) } else { Value::Null }
    }
}

impl FieldStore {
    /// Stores the columns of rows with these ids. Returns false if they would exceed the maximum size.
    #[must_use]
    pub fn put(&self, collection_id: i64, ids: Range<i64>, columns: Vec<FieldData>) -> bool {
        // The structures around the values outweigh them in small batches.
        let overhead = size_of::<RowBatch>() + columns.capacity() * size_of::<FieldData>();
        let bytes = overhead + columns.iter().map(Message::encoded_len).sum::<usize>();
        let mut state = self.state.lock();
        if state.bytes + bytes > FIELD_BYTES_MAX {
            state.free_dropped();
        }
        if state.bytes + bytes > FIELD_BYTES_MAX {
            return false;
        }
        state.bytes += bytes;
        state.batches.insert(ids.start, Arc::new(RowBatch { collection_id, ids, columns, bytes }));
        true
    }

    pub fn find(&self, row_id: i64) -> Option<RowRef> {
        let state = self.state.lock();
        let (first, batch) = state.batches.range(..=row_id).next_back()?;
        let index = usize::try_from(row_id - first).ok()?;
        batch.ids.contains(&row_id).then(|| RowRef { batch: batch.clone(), index })
    }

    /// Allows the deletion of a dropped collection's fields.
    pub fn mark_dropped(&self, collection_id: i64) {
        self.state.lock().dropped.insert(collection_id);
    }

    /// Keeps the fields of a collection that was undropped.
    pub fn unmark_dropped(&self, collection_id: i64) {
        self.state.lock().dropped.remove(&collection_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(bytes: usize) -> Vec<FieldData> {
        vec![FieldData { field_id: 101, field_name: "x".repeat(bytes), ..FieldData::default() }]
    }

    #[test]
    fn a_row_is_found_by_its_id_also_after_a_drop() {
        let fields = FieldStore::default();
        assert!(fields.put(1, 10..13, column(1)) && fields.put(2, 20..21, column(1)));
        assert_eq!(fields.find(12).unwrap().index, 2);
        assert!(fields.find(12).unwrap().column(101).is_some() && fields.find(12).unwrap().column(102).is_none());
        assert!(fields.find(9).is_none() && fields.find(13).is_none() && fields.find(0).is_none());
        fields.mark_dropped(1);
        assert!(fields.find(12).is_some() && fields.find(20).is_some());
    }

    #[test]
    fn drop_frees_capacity() {
        let fields = FieldStore::default();
        assert!(fields.put(1, 0..1, column(FIELD_BYTES_MAX - 1000)));
        assert!(!fields.put(2, 1..2, column(1000)) && fields.find(1).is_none());
        fields.mark_dropped(1);
        fields.unmark_dropped(1);
        assert!(!fields.put(2, 1..2, column(1000)));
        fields.mark_dropped(1);
        assert!(fields.put(2, 1..2, column(1000)) && fields.find(0).is_none());
    }
}
