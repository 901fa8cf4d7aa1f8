//! The Avro manifest of a segment. Roost's codec is deliberately not used, so that tests catch errors in it.

use std::collections::BTreeMap;
use std::error::Error;

use apache_avro::{Reader, Schema, Writer, types};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// What nodes and coordinators exchange as a "manifest path", in JSON.
#[derive(Serialize, Deserialize)]
pub struct Pointer {
    /// Version 0 has no file.
    pub ver: i64,
    pub base_path: String,
}

impl Pointer {
    pub fn parse(text: &str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|error| format!("the manifest path {text:?} is invalid: {error}"))
    }

    /// `dir` is the segment's directory.
    pub fn file(&self, dir: &str) -> String {
        format!("{dir}/_metadata/manifest-{}.avro", self.ver)
    }
}

/// All paths are relative, so a copy of the files is valid under other ids.
#[derive(Default, Serialize, Deserialize)]
pub struct Manifest {
    pub column_groups: Vec<ColumnGroup>,
    pub delta_logs: Vec<DeltaLog>,
    pub stats: BTreeMap<String, Statistics>,
    pub indexes: Vec<Value>,
    pub lob_files: Vec<LobFile>,
}

#[derive(Serialize, Deserialize)]
pub struct ColumnGroup {
    /// Field ids.
    pub columns: Vec<String>,
    pub files: Vec<DataFile>,
    pub format: String,
}

#[derive(Serialize, Deserialize)]
pub struct DataFile {
    pub path: String,
    pub start_index: usize,
    pub end_index: usize,
    pub properties: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
pub struct DeltaLog {
    pub path: String,
    /// 0: the entries are primary keys.
    pub r#type: i32,
    pub num_entries: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Statistics {
    pub paths: Vec<String>,
    pub metadata: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct LobFile {
    pub path: String,
    pub field_id: i64,
    pub total_rows: usize,
    pub valid_rows: usize,
    pub file_size_bytes: usize,
}

impl Manifest {
    pub fn decode(bytes: &[u8]) -> Result<Self, Box<dyn Error>> {
        let record = Reader::new(bytes)?.next().ok_or("it has no record")??;
        Ok(serde_json::from_value(Value::try_from(record)?)?)
    }

    pub fn encode(&self) -> Result<Vec<u8>, Box<dyn Error>> {
        let schema = Schema::parse_str(&schema().to_string())?;
        let mut writer = Writer::new(&schema, Vec::new())?;
        writer.append_value(types::Value::try_from(serde_json::to_value(self)?)?.resolve(&schema)?)?;
        Ok(writer.into_inner()?)
    }

    /// Returns the names of all listed files. `dir` is the segment's directory.
    pub fn files(&self, dir: &str) -> Vec<String> {
        let data = self.column_groups.iter().flat_map(|group| &group.files);
        let mut names = Vec::from_iter(data.map(|file| format!("{dir}/_data/{}", file.path)));
        names.extend(self.delta_logs.iter().map(|log| format!("{dir}/_delta/{}", log.path)));
        names.extend(self.stats.values().flat_map(|stats| &stats.paths).map(|path| format!("{dir}/_stats/{path}")));
        names.extend(self.lob_files.iter().map(|file| lob_name(dir, &file.path)));
        names
    }
}

/// LOB files lie beside the segment's directory `dir`.
pub(super) fn lob_name(dir: &str, path: &str) -> String {
    format!("{}/lobs/{path}", dir.rsplit_once('/').unwrap_or_default().0)
}

fn schema() -> Value {
    let record = |name: &str, fields: &[(&str, &Value)]| {
        let fields = Vec::from_iter(fields.iter().map(|(name, kind)| json!({ "name": name, "type": kind })));
        json!({ "type": "record", "name": name, "namespace": "milvus_storage", "fields": fields })
    };
    let array = |items: &Value| json!({ "type": "array", "items": items });
    let map = |values: &Value| json!({ "type": "map", "values": values });
    let text = &json!("string");
    let long = &json!("long");
    let path = ("path", text);
    let properties = ("properties", &map(text));
    let file = record("ColumnGroupFile", &[path, ("start_index", long), ("end_index", long), properties]);
    let group = record("ColumnGroup", &[("columns", &array(text)), ("files", &array(&file)), ("format", text)]);
    let delta = record("DeltaLog", &[path, ("type", &json!("int")), ("num_entries", long)]);
    let stats = record("Statistics", &[("paths", &array(text)), ("metadata", &map(text))]);
    let index = record("Index", &[("column_name", text), ("index_type", text), path, properties]);
    let lob = [path, ("field_id", long), ("total_rows", long), ("valid_rows", long), ("file_size_bytes", long)];
    let sections = [
        ("column_groups", &array(&group)),
        ("delta_logs", &array(&delta)),
        ("stats", &map(&stats)),
        ("indexes", &array(&index)),
        ("lob_files", &array(&record("LobFileInfo", &lob))),
    ];
    record("Manifest", &sections)
}
