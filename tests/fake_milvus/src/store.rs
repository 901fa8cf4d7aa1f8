//! The object store of the simulated nodes. Files have Milvus' paths, but contain only row keys, ids and time ticks.
//! They are kept in memory, or in a directory from which the coordinator's garbage collection can delete them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use roost_platform::objects::files::{BinlogKind, SegmentPath};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::schema::{CollectionSchema, DataType};

/// An inserted row or a delete: a primary key and the time tick of the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    pub time_tick: u64,
    pub key: i64,
    /// Milvus' RowID, by which the other fields are looked up; 0 if the row has no other fields.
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

/// Raises the time ticks of imported rows to the commit timestamp of their import, if there is one.
pub fn with_commit_ts(mut rows: Vec<Row>, commit_ts: u64) -> Vec<Row> {
    for row in rows.iter_mut() {
        row.time_tick = row.time_tick.max(commit_ts);
    }
    rows
}

/// The default size of a row in one binlog, and the size of a delete.
pub const ROW_BYTES: i64 = 16;
/// The ids of Milvus' RowID and Timestamp fields.
const SYSTEM_FIELDS: [i64; 2] = [0, 1];
/// The column group of the scalar fields other than the primary key and the system fields.
const SCALAR_GROUP: i64 = 1;
/// The prefixes under the root path in which simulated nodes store files.
const PREFIXES: [&str; 7] =
    ["insert_log/", "stats_log/", "delta_log/", "index_files/", "text_log/", "json_stats/", "part_stats/"];

pub struct SimStore {
    /// The size that a row is said to have in each of its binlogs.
    pub row_bytes: i64,
    /// The nodes' configured root path. If `None`, any root path is accepted.
    root: Option<String>,
    /// The directory that holds the files. If `None`, they are kept in memory.
    dir: Option<PathBuf>,
    /// Files by their path relative to the root.
    memory: Mutex<BTreeMap<String, Vec<u8>>>,
}

/// The new files of a segment.
pub struct SegmentFiles {
    pub inserts: Vec<FieldBinlog>,
    pub stats: Vec<FieldBinlog>,
}

impl Default for SimStore {
    fn default() -> Self {
        SimStore::new(None, None, ROW_BYTES)
    }
}

impl SimStore {
    pub fn new(root: Option<String>, dir: Option<PathBuf>, row_bytes: i64) -> Self {
        SimStore { row_bytes, root, dir, memory: Mutex::default() }
    }

    /// Writes a file by its full path. A file outside the root path is discarded.
    pub fn put(&self, path: &str, rows: &[Row]) {
        match self.strip_root(path) {
            Some(name) => self.put_relative(name, rows),
            None => tracing::error!(path, "a file is outside the root path, so its readers will fail"),
        }
    }

    pub fn root(&self) -> &str {
        self.root.as_deref().unwrap_or_default()
    }

    /// Writes a file by its relative path.
    pub fn put_text(&self, name: &str, text: &str) {
        let Some(file) = self.dir.as_ref().map(|dir| dir.join(name)) else {
            self.memory.lock().insert(name.to_owned(), text.into());
            return;
        };
        if let Err(error) = create_parent(&file).and_then(|()| fs::write(&file, text)) {
            tracing::error!(name, %error, "a file was not written, so its readers will fail");
        }
    }

    /// Writes a file by its relative path. Returns false if it exists already.
    pub fn create(&self, name: &str, bytes: &[u8]) -> Result<bool, String> {
        let Some(file) = self.dir.as_ref().map(|dir| dir.join(name)) else {
            let mut memory = self.memory.lock();
            return Ok(!memory.contains_key(name) && memory.insert(name.to_owned(), bytes.to_vec()).is_none());
        };
        match create_parent(&file).and_then(|()| fs::File::create_new(&file)?.write_all(bytes)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(format!("writing {name}: {error}")),
            result => Ok(result.is_ok()),
        }
    }

    /// Returns the file names in a folder, which is relative to the root path.
    pub fn list(&self, folder: &str) -> Vec<String> {
        let Some(dir) = &self.dir else {
            let memory = self.memory.lock();
            let prefix = format!("{folder}/");
            let names = memory.range(prefix.clone()..).map_while(|(name, _)| name.strip_prefix(&prefix));
            return names.map(str::to_owned).collect();
        };
        let entries = fs::read_dir(dir.join(folder)).into_iter().flatten();
        entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
    }

    /// Reads a file by its full path.
    pub fn open(&self, path: &str) -> Option<Vec<Row>> {
        self.read_rows(self.strip_root(path)?).ok()
    }

    /// `name` is relative to the root path.
    pub fn exists(&self, name: &str) -> bool {
        match &self.dir {
            Some(dir) => dir.join(name).is_file(),
            None => self.memory.lock().contains_key(name),
        }
    }

    /// Whether a task with this root path finds the files of the other nodes.
    pub fn has_root(&self, root: &str) -> bool {
        self.root.as_ref().is_none_or(|expected| expected == root.trim_end_matches('/'))
    }

    pub fn put_relative(&self, name: &str, rows: &[Row]) {
        self.put_text(name, &rows.iter().copied().map(Row::to_line).collect::<String>());
    }

    /// `name` is relative to the root path.
    pub fn read_bytes(&self, name: &str) -> Result<Vec<u8>, String> {
        let bytes = match &self.dir {
            Some(dir) => fs::read(dir.join(name)).ok(),
            None => self.memory.lock().get(name).cloned(),
        };
        bytes.ok_or_else(|| format!("there is no file {name}"))
    }

    /// `name` is relative to the root path.
    pub fn read_rows(&self, name: &str) -> Result<Vec<Row>, String> {
        let rows: Option<_> = String::from_utf8_lossy(&self.read_bytes(name)?).lines().map(Row::from_line).collect();
        rows.ok_or_else(|| format!("{name} is damaged"))
    }

    /// Returns `None` for a path outside the root path or the known prefixes.
    pub fn strip_root<'p>(&self, path: &'p str) -> Option<&'p str> {
        let start = PREFIXES.iter().filter_map(|prefix| path.rfind(prefix)).max()?;
        let (root, name) = path.split_at_checked(start)?;
        let root_matches = match self.root.as_deref() {
            None => true,
            Some("") => root.is_empty(),
            Some(expected) => root.strip_suffix('/') == Some(expected),
        };
        root_matches.then_some(name)
    }

    /// Reads a segment's binlogs by log id. The error names the missing file.
    pub fn read(&self, kind: BinlogKind, location: SegmentPath, groups: &[FieldBinlog]) -> Result<Vec<Row>, String> {
        let mut rows = Vec::new();
        for group in groups {
            for binlog in &group.binlogs {
                let name = binlog_path(kind, location, group.field_id, binlog.log_id);
                rows.extend(self.read_rows(&name)?);
            }
        }
        Ok(rows)
    }

    /// Writes rows as Milvus does: a statslog for the primary keys, and one binlog per column group.
    pub fn write(
        &self,
        location: SegmentPath,
        schema: &CollectionSchema,
        rows: &[Row],
        mut log_id: impl FnMut() -> i64,
    ) -> SegmentFiles {
        let stats = vec![self.write_binlog(BinlogKind::Stats, location, primary_field_id(schema), log_id(), rows)];
        let mut inserts = Vec::new();
        for (group, child_fields) in column_groups(schema) {
            inserts.push(FieldBinlog {
                child_fields,
                ..self.write_binlog(BinlogKind::Insert, location, group, log_id(), rows)
            });
        }
        SegmentFiles { inserts, stats }
    }

    /// Writes one binlog, and returns the entry to report to the coordinator.
    pub fn write_binlog(
        &self,
        kind: BinlogKind,
        location: SegmentPath,
        field_id: i64,
        log_id: i64,
        rows: &[Row],
    ) -> FieldBinlog {
        self.put_relative(&binlog_path(kind, location, field_id, log_id), rows);
        let row_bytes = if matches!(kind, BinlogKind::Insert) { self.row_bytes } else { ROW_BYTES };
        FieldBinlog { field_id, binlogs: vec![binlog(log_id, rows, row_bytes)], ..FieldBinlog::default() }
    }
}

/// Returns Milvus' path of a binlog. Roost's function is deliberately not used, so that tests catch errors in it.
fn binlog_path(kind: BinlogKind, location: SegmentPath, field_id: i64, log_id: i64) -> String {
    let segment = format!("{}/{}/{}", location.collection_id, location.partition_id, location.segment_id);
    match kind {
        BinlogKind::Insert => format!("insert_log/{segment}/{field_id}/{log_id}"),
        BinlogKind::Stats => format!("stats_log/{segment}/{field_id}/{log_id}"),
        BinlogKind::Bm25 => format!("bm25_stats/{segment}/{field_id}/{log_id}"),
        BinlogKind::Deltas => format!("delta_log/{segment}/{log_id}"),
    }
}

fn create_parent(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)
}

pub fn binlog(log_id: i64, rows: &[Row], row_bytes: i64) -> Binlog {
    let count = i64::try_from(rows.len()).unwrap_or(i64::MAX);
    let ticks = || rows.iter().map(|row| row.time_tick);
    Binlog {
        entries_num: count,
        timestamp_from: ticks().min().unwrap_or_default(),
        timestamp_to: ticks().max().unwrap_or_default(),
        log_size: count * row_bytes,
        memory_size: count * row_bytes,
        log_id,
        ..Binlog::default()
    }
}

pub fn primary_field_id(schema: &CollectionSchema) -> i64 {
    schema.fields.iter().find(|field| field.is_primary_key).map_or(100, |field| field.field_id)
}

/// Returns each group's id and fields. Writers compute the outputs of functions, so these are included.
pub fn column_groups(schema: &CollectionSchema) -> Vec<(i64, Vec<i64>)> {
    let key = primary_field_id(schema);
    let mut groups = vec![(0, [&[key], SYSTEM_FIELDS.as_slice()].concat())];
    let others = schema.fields.iter().filter(|field| field.field_id != key && !SYSTEM_FIELDS.contains(&field.field_id));
    let (wide, scalars): (Vec<_>, Vec<_>) = others.partition(|field| has_own_group(field.data_type()));
    if !scalars.is_empty() {
        groups.push((SCALAR_GROUP, scalars.iter().map(|field| field.field_id).collect()));
    }
    groups.extend(wide.iter().map(|field| (field.field_id, vec![field.field_id])));
    groups
}

fn has_own_group(data_type: DataType) -> bool {
    data_type == DataType::Text
        || (DataType::BinaryVector as i32..DataType::ArrayOfStruct as i32).contains(&(data_type as i32))
}
