//! Long TEXT values, which lie in the partition's LOB files. A row stands for its own value there. In the field's
//! column group, a row's `id` is the number of its LOB file.

use std::collections::{BTreeMap, BTreeSet};

use roost_state_machine::pb::schema::{CollectionSchema, DataType};

use super::V3Segment;
use super::manifest::{LobFile, lob_name};
use crate::store::Row;

/// Marks a data file of references, and names their field.
pub(super) const FIELD_PROPERTY: &str = "text_field";
/// The reference of a value that is short or null.
const INLINE: i64 = 0;
/// Files hold no real values, so the key decides: the value is short if the key is a multiple of this.
const SHORT_EVERY: i64 = 5;
const VALUE_BYTES: usize = 64 << 10;

/// Where the values of written rows come from.
#[derive(Clone, Copy)]
pub enum TextSource<'v> {
    Client,
    /// A field's files are rewritten if at least this share of their values is unused, and otherwise shared.
    Compaction {
        inputs: &'v LongValues,
        hole_ratio: f64,
    },
}

/// The long values of some segments.
#[derive(Default)]
pub struct LongValues {
    /// The number of each value's file, by field and key.
    references: BTreeMap<(i64, i64), i64>,
    files: BTreeMap<String, LobFile>,
}

impl LongValues {
    /// Fails unless each reference of the segment leads to the row's value.
    pub fn add(&mut self, segment: &V3Segment<'_>) -> Result<(), String> {
        let mut keys_by_path = BTreeMap::new();
        for file in &segment.manifest.lob_files {
            let values = segment.store.read_rows(&lob_name(&segment.dir, &file.path))?;
            keys_by_path.insert(file.path.clone(), BTreeSet::from_iter(values.iter().map(|row| row.key)));
            self.files.insert(file.path.clone(), file.clone());
        }
        for file in segment.manifest.column_groups.iter().flat_map(|group| &group.files) {
            let Some(Ok(field_id)) = file.properties.get(FIELD_PROPERTY).map(|id| id.parse()) else { continue };
            for row in segment.read("_data", [&file.path])?.into_iter().filter(|row| row.id != INLINE) {
                let path = lob_path(field_id, row.id);
                if !keys_by_path.get(&path).is_some_and(|keys| keys.contains(&row.key)) {
                    return Err(format!("{}: the text of row {} is not in {path}", segment.dir, row.key));
                }
                self.references.insert((field_id, row.key), row.id);
            }
        }
        Ok(())
    }
}

impl V3Segment<'_> {
    /// Returns names relative to the root path.
    pub fn lob_names(&self) -> Vec<String> {
        self.manifest.lob_files.iter().map(|file| lob_name(&self.dir, &file.path)).collect()
    }

    /// Returns the references of `rows`. A new file gets `number`.
    pub(super) fn write_long_values(
        &mut self,
        field_id: i64,
        number: i64,
        rows: &[Row],
        source: TextSource<'_>,
    ) -> Vec<Row> {
        let file_of = |key: i64| match source {
            TextSource::Client => (key % SHORT_EVERY != 0).then_some(number),
            TextSource::Compaction { inputs, .. } => inputs.references.get(&(field_id, key)).copied(),
        };
        let mut cells = Vec::from_iter(rows.iter().map(|row| Row { id: file_of(row.key).unwrap_or(INLINE), ..*row }));
        let long = Vec::from_iter(cells.iter().filter(|row| row.id != INLINE).copied());
        if long.is_empty() {
            return cells;
        }
        if let TextSource::Compaction { inputs, hole_ratio } = source {
            let files = inputs.files.values().filter(|file| file.field_id == field_id);
            let total: usize = files.clone().map(|file| file.total_rows).sum();
            if (total.saturating_sub(long.len()) as f64) < total as f64 * hole_ratio {
                for file in files {
                    let valid_rows = long.iter().filter(|row| lob_path(field_id, row.id) == file.path).count();
                    self.manifest.lob_files.push(LobFile { valid_rows, ..file.clone() });
                }
                return cells;
            }
        }
        let path = lob_path(field_id, number);
        let count = long.len();
        self.store.put_relative(&lob_name(&self.dir, &path), &long);
        let file_size_bytes = count * VALUE_BYTES;
        self.manifest.lob_files.push(LobFile { path, field_id, total_rows: count, valid_rows: count, file_size_bytes });
        for row in cells.iter_mut().filter(|row| row.id != INLINE) {
            row.id = number;
        }
        cells
    }
}

fn lob_path(field_id: i64, number: i64) -> String {
    format!("{field_id}/_data/{number:x}.vx")
}

pub(super) fn text_fields(schema: &CollectionSchema) -> impl Iterator<Item = i64> {
    schema.fields.iter().filter(|field| field.data_type() == DataType::Text).map(|field| field.field_id)
}

pub fn has_text(schema: &CollectionSchema) -> bool {
    text_fields(schema).next().is_some()
}
