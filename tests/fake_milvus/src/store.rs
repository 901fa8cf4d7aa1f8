//! The object store of the simulated nodes. Files have Milvus' names, but contain only the keys and times of rows.
//! They are in memory, or in a folder from which the coordinator's garbage collection can delete them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use roost_core::objects::files::{Kind, Place};
use roost_core::pb::data::{Binlog, FieldBinlog};
use roost_core::pb::schema::{CollectionSchema, DataType};

/// A row is a key and when it was written; a delete the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    pub time_tick: u64,
    pub key: i64,
    /// Milvus' RowID, which identifies the other fields of the row; 0: the row has none.
    pub id: i64,
}

impl Row {
    fn to_line(self) -> String {
        format!("{} {} {}\n", self.time_tick, self.key, self.id)
    }

    fn from_line(line: &str) -> Option<Self> {
        let (time_tick, rest) = line.split_once(' ')?;
        let (key, id) = rest.split_once(' ')?;
        Some(Row { time_tick: time_tick.parse().ok()?, key: key.parse().ok()?, id: id.parse().ok()? })
    }
}

/// Gives rows the time at which their import was committed, if they have one.
pub fn committed(mut rows: Vec<Row>, commit_ts: u64) -> Vec<Row> {
    rows.iter_mut().for_each(|row| row.time_tick = row.time_tick.max(commit_ts));
    rows
}

/// Milvus' fields for the row's number and time.
const SYSTEM_FIELDS: [i64; 2] = [0, 1];
/// The column group of all scalars but those of the first.
const SCALARS: i64 = 1;
/// The folders below the root path in which simulated nodes have files.
const FOLDERS: [&str; 7] =
    ["insert_log/", "stats_log/", "delta_log/", "index_files/", "text_log/", "json_stats/", "part_stats/"];

#[derive(Default)]
pub struct Store {
    /// The nodes' own root path. Without it, every root path in a name is taken for theirs.
    root: Option<String>,
    /// The files are here, or else in memory.
    folder: Option<PathBuf>,
    /// Files by their names below the root path.
    memory: Mutex<BTreeMap<String, Vec<Row>>>,
}

/// The new files of a segment.
pub struct Written {
    pub inserts: Vec<FieldBinlog>,
    pub stats: Vec<FieldBinlog>,
}

impl Store {
    pub fn new(root: Option<String>, folder: Option<PathBuf>) -> Self {
        Store { root, folder, memory: Mutex::default() }
    }

    /// Writes a file by its full name. One outside the root path is lost for the nodes.
    pub fn put(&self, path: &str, rows: &[Row]) {
        match self.below_root(path) {
            Some(name) => self.put_below(name, rows),
            None => tracing::error!(path, "a file is outside the root path, so its readers will fail"),
        }
    }

    /// Writes a file that Roost reads itself, by its name below the root path. In memory it stays empty.
    pub fn put_text(&self, name: &str, text: &str) {
        self.put_below(name, &[]);
        if let Some(Err(error)) = self.folder.as_ref().map(|folder| fs::write(folder.join(name), text)) {
            tracing::error!(name, %error, "a file was not written, so its readers will fail");
        }
    }

    /// Reads a file by its full name.
    pub fn open(&self, path: &str) -> Option<Vec<Row>> {
        self.open_below(self.below_root(path)?)
    }

    /// Whether a file exists, by its name below the root path.
    pub fn has(&self, name: &str) -> bool {
        match &self.folder {
            Some(folder) => folder.join(name).is_file(),
            None => self.memory.lock().contains_key(name),
        }
    }

    /// Whether a task with this root path finds the files of the other nodes.
    pub fn has_root(&self, root: &str) -> bool {
        self.root.as_ref().is_none_or(|own| own == root.trim_end_matches('/'))
    }

    fn put_below(&self, name: &str, rows: &[Row]) {
        let Some(folder) = &self.folder else {
            self.memory.lock().insert(name.to_owned(), rows.to_vec());
            return;
        };
        if let Err(error) = write_file(&folder.join(name), rows) {
            tracing::error!(name, %error, "a file was not written, so its readers will fail");
        }
    }

    fn open_below(&self, name: &str) -> Option<Vec<Row>> {
        match &self.folder {
            Some(folder) => fs::read_to_string(folder.join(name)).ok()?.lines().map(Row::from_line).collect(),
            None => self.memory.lock().get(name).cloned(),
        }
    }

    /// Removes the root path. Returns `None` for a path outside it, or outside the known folders.
    fn below_root<'p>(&self, path: &'p str) -> Option<&'p str> {
        let start = FOLDERS.iter().filter_map(|folder| path.rfind(folder)).max()?;
        let (root, name) = path.split_at_checked(start)?;
        let is_own = match self.root.as_deref() {
            None => true,
            Some("") => root.is_empty(),
            Some(own) => root.strip_suffix('/') == Some(own),
        };
        is_own.then_some(name)
    }

    /// Reads logs of a segment by their numbers. The error names a missing file.
    pub fn read(&self, kind: Kind, place: Place, groups: &[FieldBinlog]) -> Result<Vec<Row>, String> {
        let mut rows = Vec::new();
        for group in groups {
            for log in &group.binlogs {
                let name = name(kind, place, group.field_id, log.log_id);
                rows.extend(self.open_below(&name).ok_or_else(|| format!("there is no file {name}"))?);
            }
        }
        Ok(rows)
    }

    /// Writes rows as Milvus' nodes do: the statistics of their keys, and one log for each group of columns.
    pub fn write(
        &self,
        place: Place,
        schema: &CollectionSchema,
        rows: &[Row],
        mut log_id: impl FnMut() -> i64,
    ) -> Written {
        let stats = vec![self.write_log(Kind::Stats, place, primary_key(schema), log_id(), rows)];
        let mut inserts = Vec::new();
        for (group, child_fields) in column_groups(schema) {
            inserts.push(FieldBinlog { child_fields, ..self.write_log(Kind::Insert, place, group, log_id(), rows) });
        }
        Written { inserts, stats }
    }

    /// Writes one log, and returns its entry for the coordinator.
    pub fn write_log(&self, kind: Kind, place: Place, field_id: i64, log_id: i64, rows: &[Row]) -> FieldBinlog {
        self.put_below(&name(kind, place, field_id, log_id), rows);
        FieldBinlog { field_id, binlogs: vec![binlog(log_id, rows)], ..FieldBinlog::default() }
    }
}

/// Returns Milvus' name of a log. Roost's function is not used, so that tests notice an error in it.
fn name(kind: Kind, place: Place, field_id: i64, log_id: i64) -> String {
    let segment = format!("{}/{}/{}", place.collection_id, place.partition_id, place.segment_id);
    match kind {
        Kind::Insert => format!("insert_log/{segment}/{field_id}/{log_id}"),
        Kind::Stats => format!("stats_log/{segment}/{field_id}/{log_id}"),
        Kind::Bm25 => format!("bm25_stats/{segment}/{field_id}/{log_id}"),
        Kind::Deltas => format!("delta_log/{segment}/{log_id}"),
    }
}

fn write_file(file: &Path, rows: &[Row]) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(file, rows.iter().copied().map(Row::to_line).collect::<String>())
}

/// The entry of a log in a list.
fn binlog(log_id: i64, rows: &[Row]) -> Binlog {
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
fn primary_key(schema: &CollectionSchema) -> i64 {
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
