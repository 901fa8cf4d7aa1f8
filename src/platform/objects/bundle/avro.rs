//! The Avro encoding of a segment's description. Milvus writes one record without a header, so the schema follows from
//! the format version. From 3.0.4 on, the file has a header with its schema.

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{AvroResult, Reader, Schema, types};
use serde_json::{Value, json};

use crate::objects::manifest::limit_avro_allocations;

/// The newest format without a header, which every Milvus 3.0 reads.
pub const FORMAT_VERSION: i32 = 4;
const HEADER_MAGIC: &[u8] = b"Obj\x01";

pub(super) fn encode(record: Value) -> Result<Vec<u8>, String> {
    // The first use of the library fixes the limit.
    limit_avro_allocations();
    let write = || {
        let schema = schema(FORMAT_VERSION)?;
        let record = types::Value::try_from(record)?.resolve(&schema)?;
        GenericDatumWriter::builder(&schema).build()?.write_value_to_vec(record)
    };
    write().map_err(|error| error.to_string())
}

pub(super) fn decode(mut bytes: &[u8], version: i32) -> Result<Value, String> {
    limit_avro_allocations();
    let describe = |error: apache_avro::Error| error.to_string();
    let (record, has_more) = if bytes.starts_with(HEADER_MAGIC) {
        let mut reader = Reader::new(bytes).map_err(describe)?;
        (reader.next().ok_or("it has no record")?, reader.next().is_some())
    } else if version <= FORMAT_VERSION {
        let schema = schema(version).map_err(describe)?;
        let reader = GenericDatumReader::builder(&schema).build().map_err(describe)?;
        (reader.read_value(&mut bytes), !bytes.is_empty())
    } else {
        return Err(format!("the format version {version} is too new"));
    };
    let record = record.and_then(Value::try_from).map_err(describe)?;
    if has_more { Err("it has more than one record".to_owned()) } else { Ok(record) }
}

/// Each field is `name:type`, or only the name of a long. `[type]` is an array. The order is that of the bytes.
fn fields_of(record: &str) -> Option<&'static str> {
    Some(match record {
        "Segment" => {
            "segment_id partition_id segment_level channel_name:string num_of_rows start_position:Position \
             dml_position:Position storage_version is_sorted:boolean commit_timestamp binlog_files:[Group] \
             deltalog_files:[Group] statslog_files:[Group] bm25_statslog_files:[Group] index_files:[Index] \
             text_index_files:[TextEntry] json_key_index_files:[JsonEntry]"
        }
        "Position" => "channel_name:string msg_id:bytes msg_group:string timestamp",
        "Group" => "field_id child_fields:[long] format:string binlogs:[Log]",
        "Log" => "entries_num timestamp_from timestamp_to log_path:string log_size log_id memory_size",
        "Index" => {
            "segment_id field_id index_id build_id index_name:string index_params:[Pair] index_file_paths:[string] \
             serialized_size index_version num_rows current_index_version:int mem_size \
             current_scalar_index_version:int index_store_path_version:int"
        }
        "Pair" => "key:string value:string",
        "TextEntry" => "field_id stats:Text",
        "Text" => "field_id version files:[string] log_size memory_size build_id",
        "JsonEntry" => "field_id stats:Json",
        "Json" => "field_id version files:[string] log_size memory_size build_id json_key_stats_data_format",
        _ => return None,
    })
}

fn first_version(field: &str) -> i32 {
    match field {
        "index_store_path_version" => 2,
        "commit_timestamp" => 3,
        "child_fields" | "format" => 4,
        _ => i32::MIN,
    }
}

pub(super) fn schema(version: i32) -> AvroResult<Schema> {
    Schema::parse_str(&type_of("Segment", "segment", version).to_string())
}

/// `name` differs for each use of a record, because a schema may define a name only once.
fn type_of(kind: &str, name: &str, version: i32) -> Value {
    if let Some(items) = kind.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return json!({"type": "array", "items": type_of(items, name, version)});
    }
    let Some(fields) = fields_of(kind) else { return kind.into() };
    let fields = fields.split(' ').map(|field| field.split_once(':').unwrap_or((field, "long")));
    let fields: Value = fields
        .filter(|(field, _)| first_version(field) <= version)
        .map(|(field, kind)| json!({"name": field, "type": type_of(kind, &format!("{name}_{field}"), version)}))
        .collect();
    json!({"type": "record", "name": name, "fields": fields})
}
