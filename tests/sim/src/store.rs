//! The object store of the simulated nodes: what they saved of segments, found by the names that the coordinator gives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use roost::pb::data::{Binlog, FieldBinlog};
use roost::pb::schema::{CollectionSchema, DataType};

/// A row is a key and when it was written; a delete the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    pub time_tick: u64,
    pub key: i64,
    /// Milvus' RowID, which identifies the other fields of the row; 0: the row has none.
    pub id: i64,
}

/// Milvus' fields for the row's number and time.
const SYSTEM_FIELDS: [i64; 2] = [0, 1];
/// The column group of all scalars but those of the first.
const SCALARS: i64 = 1;

/// Rows by segment and log.
type Logs = BTreeMap<(i64, i64), Arc<Vec<Row>>>;

/// Files by their names below the root path.
#[derive(Default)]
pub struct Store {
    logs: Mutex<Logs>,
    indexes: Mutex<BTreeSet<String>>,
}

impl Store {
    pub fn put(&self, segment_id: i64, log_id: i64, rows: Arc<Vec<Row>>) {
        self.logs.lock().insert((segment_id, log_id), rows);
    }

    pub fn get(&self, segment_id: i64, log_id: i64) -> Option<Arc<Vec<Row>>> {
        self.logs.lock().get(&(segment_id, log_id)).cloned()
    }

    /// The keys in all files of a segment. As in Milvus' statistics, some may not be there.
    pub fn keys(&self, segment_id: i64) -> BTreeSet<i64> {
        let logs = self.logs.lock();
        let own = logs.range((segment_id, i64::MIN)..=(segment_id, i64::MAX));
        own.flat_map(|(_, rows)| rows.iter().map(|row| row.key)).collect()
    }

    /// What a path names: `…/<kind>/<collection>/<partition>/<segment>/[<field>/]<log>`.
    pub fn open(&self, path: &str) -> Option<Arc<Vec<Row>>> {
        let parts: Vec<&str> = path.split('/').collect();
        let kind = parts.iter().rposition(|part| matches!(*part, "insert_log" | "delta_log"))?;
        let segment_id = parts.get(kind + 3)?.parse().ok()?;
        self.get(segment_id, parts.last()?.parse().ok()?)
    }

    pub fn put_index(&self, path: String) {
        self.indexes.lock().insert(path);
    }

    pub fn has_index(&self, path: &str) -> bool {
        self.indexes.lock().contains(path)
    }

    /// Writes rows as Milvus' nodes do, one log for each group of columns.
    pub fn write(
        &self,
        segment_id: i64,
        schema: &CollectionSchema,
        rows: &Arc<Vec<Row>>,
        mut log_id: impl FnMut() -> i64,
    ) -> Vec<FieldBinlog> {
        let mut groups = Vec::new();
        for (group, fields) in column_groups(schema) {
            let log = log_id();
            self.put(segment_id, log, rows.clone());
            groups.push(FieldBinlog { field_id: group, binlogs: vec![binlog(log, rows)], child_fields: fields });
        }
        groups
    }
}

/// The entry of a log in a list.
pub fn binlog(log_id: i64, rows: &[Row]) -> Binlog {
    let count = i64::try_from(rows.len()).unwrap_or(i64::MAX);
    let ticks = || rows.iter().map(|row| row.time_tick);
    Binlog {
        entries_num: count,
        timestamp_from: ticks().min().unwrap_or_default(),
        timestamp_to: ticks().max().unwrap_or_default(),
        log_size: count * 16,
        memory_size: count * 16,
        log_id,
        ..Binlog::default()
    }
}

/// The primary key's field.
pub fn primary_key(schema: &CollectionSchema) -> i64 {
    schema.fields.iter().find(|field| field.is_primary_key).map_or(100, |field| field.field_id)
}

fn column_groups(schema: &CollectionSchema) -> Vec<(i64, Vec<i64>)> {
    let key = primary_key(schema);
    let mut groups = vec![(0, [&[key], SYSTEM_FIELDS.as_slice()].concat())];
    let own = schema.fields.iter().filter(|field| field.field_id != key && !SYSTEM_FIELDS.contains(&field.field_id));
    let (vectors, scalars): (Vec<_>, Vec<_>) = own.partition(|field| is_vector(field.data_type()));
    if !scalars.is_empty() {
        groups.push((SCALARS, scalars.iter().map(|field| field.field_id).collect()));
    }
    groups.extend(vectors.iter().map(|field| (field.field_id, vec![field.field_id])));
    groups
}

fn is_vector(data_type: DataType) -> bool {
    (DataType::BinaryVector as i32..DataType::ArrayOfStruct as i32).contains(&(data_type as i32))
}
