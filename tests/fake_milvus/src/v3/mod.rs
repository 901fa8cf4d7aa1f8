//! Segments of Storage V3. Their files are found only through the manifest version that the coordinator names.
//!
//! - `manifest`: the file format; `text`: long TEXT values; this file: rows, deletes, statistics and commits.

pub mod manifest;
mod text;

use std::collections::BTreeMap;

pub use text::{LongValues, TextSource, has_text};

use manifest::{ColumnGroup, DataFile, Manifest, Pointer};
use roost_platform::objects::files::{SegmentPath, join_root};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::schema::CollectionSchema;

use crate::store::{ROW_BYTES, Row, SimStore, binlog, column_groups, primary_field_id};

pub const V2: i64 = 2;
pub const V3: i64 = 3;
/// The file format of column groups.
pub const FORMAT: &str = "parquet";
/// The kinds of statistics. A manifest has one entry per kind and field.
pub const BLOOM_FILTER: &str = "bloom_filter";
pub const TEXT_INDEX: &str = "text_index";
pub const JSON_STATS: &str = "json_stats";

/// One version of a segment, with the changes that are not committed yet.
pub struct V3Segment<'s> {
    store: &'s SimStore,
    pointer: Pointer,
    /// Relative to the root path.
    dir: String,
    manifest: Manifest,
}

impl<'s> V3Segment<'s> {
    pub fn new(store: &'s SimStore, root: &str, location: SegmentPath) -> Self {
        let dir = format!("insert_log/{location}");
        let pointer = Pointer { ver: 0, base_path: join_root(root, &dir) };
        V3Segment { store, pointer, dir, manifest: Manifest::default() }
    }

    /// Returns `None` for a segment without a manifest.
    pub fn open(store: &'s SimStore, manifest_path: &str) -> Result<Option<Self>, String> {
        if manifest_path.is_empty() {
            return Ok(None);
        }
        let pointer = Pointer::parse(manifest_path)?;
        let dir = store.strip_root(&pointer.base_path).map(str::to_owned);
        let dir = dir.ok_or_else(|| format!("{manifest_path} is outside the root path"))?;
        let name = pointer.file(&dir);
        let manifest = match pointer.ver {
            0 => Manifest::default(),
            _ => Manifest::decode(&store.read_bytes(&name)?).map_err(|error| format!("{name} is damaged: {error}"))?,
        };
        Ok(Some(V3Segment { store, pointer, dir, manifest }))
    }

    pub fn manifest_path(&self) -> String {
        serde_json::to_string(&self.pointer).unwrap_or_default()
    }

    /// Writes the version after the highest one, whose content is ignored. Returns the new manifest path.
    pub fn commit(mut self) -> Result<String, String> {
        let bytes = self.manifest.encode().map_err(|error| error.to_string())?;
        let version = |name: &String| name.strip_prefix("manifest-")?.strip_suffix(".avro")?.parse::<i64>().ok();
        loop {
            let names = self.store.list(&format!("{}/_metadata", self.dir));
            self.pointer.ver = names.iter().filter_map(version).fold(self.pointer.ver, i64::max) + 1;
            if self.store.create(&self.pointer.file(&self.dir), &bytes)? {
                return Ok(self.manifest_path());
            }
        }
    }

    pub fn has_field(&self, field_id: i64) -> bool {
        self.manifest.column_groups.iter().any(|group| group.columns.contains(&field_id.to_string()))
    }

    /// Fails unless every column group has all rows, and every long value is in its file.
    pub fn rows(&self) -> Result<Vec<Row>, String> {
        let mut groups = Vec::new();
        for group in &self.manifest.column_groups {
            groups.push(self.read("_data", group.files.iter().map(|file| &file.path))?);
        }
        if groups.windows(2).any(|pair| pair[0].len() != pair[1].len()) {
            return Err(format!("{}: the groups of columns differ in length", self.dir));
        }
        LongValues::default().add(self)?;
        Ok(groups.into_iter().next().unwrap_or_default())
    }

    pub fn deletes(&self) -> Result<Vec<Row>, String> {
        let logs = &self.manifest.delta_logs;
        let deletes = self.read("_delta", logs.iter().filter(|log| log.r#type == 0).map(|log| &log.path))?;
        if deletes.len() != logs.iter().map(|log| log.num_entries).sum::<usize>() {
            return Err(format!("{} has a wrong type or count of deletes", self.manifest_path()));
        }
        Ok(deletes)
    }

    /// Returns the content of statistics, which must exist. A bloom filter has all rows.
    pub fn statistics(&self, kind: &str, field_id: i64) -> Result<Vec<Row>, String> {
        let key = format!("{kind}.{field_id}");
        let entry = self.manifest.stats.get(&key).ok_or_else(|| format!("{} lacks {key}", self.manifest_path()))?;
        self.read("_stats", &entry.paths)
    }

    fn read<'p>(&self, folder: &str, paths: impl IntoIterator<Item = &'p String>) -> Result<Vec<Row>, String> {
        let read = |path| self.store.read_rows(&format!("{}/{folder}/{path}", self.dir));
        Ok(paths.into_iter().map(read).collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Writes rows and their bloom filter. Returns the summaries for the coordinator, whose log ids name no files.
    pub fn append(
        &mut self,
        schema: &CollectionSchema,
        rows: &[Row],
        texts: TextSource<'_>,
        mut next_id: impl FnMut() -> i64,
    ) -> Vec<FieldBinlog> {
        self.add_statistics(BLOOM_FILTER, primary_field_id(schema), &next_id().to_string(), rows);
        let mut summaries = Vec::new();
        for (field_id, child_fields) in column_groups(schema) {
            let id = next_id();
            let path = format!("{field_id}_{id}.{FORMAT}");
            let mut properties = BTreeMap::new();
            let cells = if text::text_fields(schema).any(|text_field| text_field == field_id) {
                properties.insert(text::FIELD_PROPERTY.to_owned(), field_id.to_string());
                &self.write_long_values(field_id, id, rows, texts)
            } else {
                rows
            };
            self.store.put_relative(&format!("{}/_data/{path}", self.dir), cells);
            let file = DataFile { path, start_index: 0, end_index: rows.len(), properties };
            let columns = Vec::from_iter(child_fields.iter().map(i64::to_string));
            let groups = &mut self.manifest.column_groups;
            match groups.iter_mut().find(|group| group.columns == columns) {
                Some(group) => group.files.push(file),
                None => groups.push(ColumnGroup { columns, files: vec![file], format: FORMAT.to_owned() }),
            }
            let binlogs = vec![binlog(id, rows, self.store.row_bytes)];
            summaries.push(FieldBinlog { field_id, binlogs, child_fields, format: FORMAT.to_owned() });
        }
        summaries
    }

    /// Returns the file's full path.
    pub fn add_statistics(&mut self, kind: &str, field_id: i64, file: &str, rows: &[Row]) -> String {
        let key = format!("{kind}.{field_id}");
        let path = format!("{key}/{file}");
        self.store.put_relative(&format!("{}/_stats/{path}", self.dir), rows);
        self.manifest.stats.entry(key).or_default().paths.push(path.clone());
        format!("{}/_stats/{path}", self.pointer.base_path)
    }

    /// The deletes take effect only once the coordinator has added the file to the manifest.
    pub fn write_deletes(&self, log_id: i64, deletes: &[Row]) -> FieldBinlog {
        self.store.put_relative(&format!("{}/_delta/{log_id}", self.dir), deletes);
        let log_path = format!("{}/_delta/{log_id}", self.pointer.base_path);
        FieldBinlog {
            binlogs: vec![Binlog { log_path, ..binlog(log_id, deletes, ROW_BYTES) }],
            ..FieldBinlog::default()
        }
    }
}
