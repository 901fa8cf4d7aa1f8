//! Builds manifests for tests. Their schema has a field and a section that Roost does not know, as a later one may.

use apache_avro::types::Value;
use apache_avro::{Schema, Writer};
use serde_json::json;

/// Returns the file of a manifest with these sections. The others are empty.
pub fn manifest_bytes(sections: serde_json::Value) -> Vec<u8> {
    let field = |name: &str, kind| json!({"name": name, "type": kind});
    let array = |items| json!({"type": "array", "items": items});
    let record = |name: &str, fields| json!({"type": "record", "name": name, "fields": fields});
    let list = |name: &str, fields| json!({"name": name, "type": array(record(name, fields)), "default": []});
    let path = field("path", json!("string"));
    let checksum = json!({"name": "checksum", "type": "long", "default": 0});
    let statistics = record("statistics", json!([field("paths", array(json!("string")))]));
    let all = json!([
        list("column_groups", json!([list("files", json!([path]))])),
        list("delta_logs", json!([path, field("type", json!("int")), field("num_entries", json!("long")), checksum])),
        {"name": "stats", "type": {"type": "map", "values": statistics}, "default": {}},
        list("lob_files", json!([path])),
        list("blobs", json!([path])),
    ]);
    let schema = Schema::parse_str(&record("manifest", all).to_string()).unwrap();
    let mut writer = Writer::new(&schema, Vec::new()).unwrap();
    writer.append_value(Value::try_from(sections).unwrap().resolve(&schema).unwrap()).unwrap();
    writer.into_inner().unwrap()
}
