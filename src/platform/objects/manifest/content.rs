//! The content of a manifest: an Avro container with one record.
//!
//! Milvus adds fields from release to release. So a manifest stays a generic value, and is written with its own schema.

use std::collections::HashMap;

use apache_avro::types::Value;
use apache_avro::{Reader, Schema, Writer};

use super::LOB_DIR;

/// The type of a delta log whose entries are primary keys.
const BY_PRIMARY_KEY: i32 = 0;
/// The section `indexes` is not among them: Milvus 3.0.0 leaves it empty, so the layout of its files is unknown.
const KNOWN_SECTIONS: [&str; 4] = ["column_groups", "delta_logs", "stats", "lob_files"];

#[derive(Clone, Debug)]
pub struct Manifest {
    schema: Schema,
    sections: Vec<(String, Value)>,
}

impl Manifest {
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        limit_avro_allocations();
        let mut reader = Reader::new(bytes).map_err(|error| error.to_string())?;
        let schema = reader.writer_schema().clone();
        match (reader.next().transpose().map_err(|error| error.to_string())?, reader.next()) {
            (Some(Value::Record(sections)), None) => Ok(Manifest { schema, sections }),
            _ => Err("it does not have exactly one record".to_owned()),
        }
    }

    pub fn encode(self) -> Result<Vec<u8>, String> {
        let write = || {
            // An added item gets the defaults of the fields that Roost does not know.
            let record = Value::Record(self.sections).resolve(&self.schema)?;
            let mut writer = Writer::new(&self.schema, Vec::new())?;
            writer.append_value(record)?;
            writer.into_inner()
        };
        write().map_err(|error| error.to_string())
    }

    /// Adds the deletes that a node has written to `_delta/<log id>`.
    pub fn add_delta_log(&mut self, log_id: i64, entries: i64) -> Result<(), String> {
        let Some(Value::Array(logs)) = self.section_mut("delta_logs") else { return Err(lacks("delta_logs")) };
        logs.push(Value::Record(vec![
            ("path".to_owned(), Value::String(log_id.to_string())),
            ("type".to_owned(), Value::Int(BY_PRIMARY_KEY)),
            ("num_entries".to_owned(), Value::Long(entries)),
        ]));
        Ok(())
    }

    /// Adds the statistics by which `result` differs from `base`.
    pub fn add_statistics(&mut self, base: &Manifest, result: &Manifest) -> Result<(), String> {
        let old = base.statistics()?;
        let added = result.statistics()?.iter().filter(|(key, value)| old.get(*key) != Some(value));
        let Some(Value::Map(statistics)) = self.section_mut("stats") else { return Err(lacks("stats")) };
        statistics.extend(added.map(|(key, value)| (key.clone(), value.clone())));
        Ok(())
    }

    /// Returns the sorted names of all listed files. `dir` is the segment's directory. Fails if the list may be
    /// incomplete, because callers delete or leave behind what it lacks.
    pub fn files(&self, dir: &str) -> Result<Vec<String>, String> {
        self.check_sections()?;
        let mut names = Vec::new();
        for group in items(&self.sections, "column_groups")? {
            add_paths(&mut names, &format!("{dir}/_data"), items(fields(group), "files")?)?;
        }
        add_paths(&mut names, &format!("{dir}/_delta"), items(&self.sections, "delta_logs")?)?;
        for statistics in self.statistics()?.values() {
            add_paths(&mut names, &format!("{dir}/_stats"), items(fields(statistics), "paths")?)?;
        }
        if field(&self.sections, "lob_files").is_some() {
            let (partition_dir, _) = dir.rsplit_once('/').unwrap_or_default();
            add_paths(&mut names, &format!("{partition_dir}/{LOB_DIR}"), items(&self.sections, "lob_files")?)?;
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// An unknown section with items may name files.
    fn check_sections(&self) -> Result<(), String> {
        let has_items = |value: &Value| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Map(items) => !items.is_empty(),
            _ => false,
        };
        match self.sections.iter().find(|(name, value)| !KNOWN_SECTIONS.contains(&name.as_str()) && has_items(value)) {
            Some((name, _)) => Err(format!("Roost does not know its section {name:?}")),
            None => Ok(()),
        }
    }

    fn statistics(&self) -> Result<&HashMap<String, Value>, String> {
        match field(&self.sections, "stats") {
            Some(Value::Map(statistics)) => Ok(statistics),
            _ => Err(lacks("stats")),
        }
    }

    fn section_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.sections.iter_mut().find(|(key, _)| key == name).map(|(_, value)| value)
    }
}

/// A few bytes can declare an array of any length, and the library's own limit is 512 MiB.
pub(in crate::objects) fn limit_avro_allocations() {
    apache_avro::util::max_allocation_bytes(16 << 20);
}

/// Each item is a path relative to `dir`, or a record with such a `path`.
fn add_paths(names: &mut Vec<String>, dir: &str, items: &[Value]) -> Result<(), String> {
    for item in items {
        let Value::String(path) = field(fields(item), "path").unwrap_or(item) else { return Err(lacks("path")) };
        if path.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(format!("the path {path:?} leaves {dir}"));
        }
        names.push(format!("{dir}/{path}"));
    }
    Ok(())
}

fn fields(value: &Value) -> &[(String, Value)] {
    if let Value::Record(fields) = value { fields } else { &[] }
}

fn field<'v>(fields: &'v [(String, Value)], name: &str) -> Option<&'v Value> {
    fields.iter().find(|(key, _)| key == name).map(|(_, value)| value)
}

fn items<'v>(fields: &'v [(String, Value)], name: &str) -> Result<&'v [Value], String> {
    match field(fields, name) {
        Some(Value::Array(items)) => Ok(items),
        _ => Err(lacks(name)),
    }
}

fn lacks(name: &str) -> String {
    format!("it has no field {name} of the expected type")
}
