//! Index types of scalar fields: the fields and parameters that each supports.

use roost_config::IndexConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::{DataType, FieldSchema};

use super::rules::ParamMap;

pub(crate) const CAST_TYPE: &str = "json_cast_type";
pub(crate) const CAST_FUNCTION: &str = "json_cast_function";
/// A bitmap or another index type, depending on the field's cardinality. Users cannot request it directly.
const HYBRID: &str = "HYBRID";
const BITMAP: &str = "BITMAP";
pub(crate) const INVERTED: &str = "INVERTED";
const NGRAM: &str = "NGRAM";
const RTREE: &str = "RTREE";
const STL_SORT: &str = "STL_SORT";

/// The number of distinct values up to which a hybrid index is a bitmap.
const CARDINALITY: &str = "bitmap_cardinality_limit";
const CARDINALITY_MAX: i64 = 1000;
const CAST_TYPES: [&str; 7] = ["BOOL", "DOUBLE", "VARCHAR", "ARRAY_BOOL", "ARRAY_DOUBLE", "ARRAY_VARCHAR", "JSON"];

/// Whether users may request this type. "Asceneding" (sic) is Milvus' alias for `STL_SORT`.
pub(crate) fn is_known(index_type: &str) -> bool {
    matches!(index_type, INVERTED | STL_SORT | "Asceneding" | "TRIE" | "Trie" | "marisa-trie" | BITMAP | RTREE | NGRAM)
}

pub(crate) fn supports_mmap(index_type: &str) -> bool {
    matches!(index_type, INVERTED | BITMAP | HYBRID | "Trie" | NGRAM)
}

pub(crate) fn is_bitmap(index_type: &str) -> bool {
    index_type == BITMAP
}

/// Adds the parameters that data nodes require to build an index of this type.
pub(crate) fn fill_defaults(index_type: &str, settings: &IndexConfig, params: &mut ParamMap) {
    if index_type == HYBRID {
        params.entry(CARDINALITY.to_owned()).or_insert_with(|| settings.bitmap_cardinality_limit.to_string());
        params.insert("hybrid_low_cardinality_index_type".to_owned(), settings.hybrid_low_type.clone());
        params.insert("hybrid_high_cardinality_index_type".to_owned(), settings.hybrid_high_type.clone());
    }
}

/// Returns the JSON cast types of an index type that gained JSON support in Milvus 3.0. INVERTED supports more.
fn v3_cast_types(index_type: &str) -> Option<&'static [&'static str]> {
    match index_type {
        STL_SORT => Some(&["DOUBLE", "VARCHAR"]),
        BITMAP => Some(&["BOOL", "VARCHAR"]),
        HYBRID => Some(&["BOOL", "DOUBLE", "VARCHAR"]),
        _ => None,
    }
}

/// Returns the AUTOINDEX type for a JSON path: `auto_type`, or INVERTED if that does not support the cast type.
pub(crate) fn json_index_type<'t>(auto_type: &'t str, params: &ParamMap, is_v3: bool) -> &'t str {
    let cast = params.get(CAST_TYPE).map(String::as_str).unwrap_or_default();
    if v3_cast_types(auto_type).is_some_and(|casts| !is_v3 || !casts.contains(&cast)) { INVERTED } else { auto_type }
}

/// Checks whether the field supports this index with these parameters.
pub(crate) fn check(index_type: &str, field: &FieldSchema, params: &ParamMap, is_v3: bool) -> Result<(), Rejection> {
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    let name = data_type.as_str_name();
    if let Some(casts) = v3_cast_types(index_type).filter(|_| is_v3 && data_type == DataType::Json) {
        let cast = required_cast(params)?;
        if !casts.contains(&cast) {
            return Err(Rejection::invalid(format!("json_cast_type {cast} is not supported for {index_type} index")));
        }
        return if index_type == HYBRID { check_cardinality(params) } else { Ok(()) };
    }
    // The sub-fields of a struct are named `struct[field]`.
    let is_sub_field = data_type == DataType::Array && field.name.contains('[');
    match index_type {
        STL_SORT if is_v3 && is_sub_field && is_sortable(field.element_type()) => Ok(()),
        STL_SORT if is_v3 && is_sub_field => Err(Rejection::invalid(format!(
            "STL_SORT are only supported on numeric, varchar or timestamptz field, got struct sub-field of {}",
            field.element_type().as_str_name()
        ))),
        INVERTED if !supports_inverted(data_type) => {
            Err(Rejection::invalid(format!("INVERTED are not supported on {name} field")))
        }
        INVERTED if data_type == DataType::Json => check_cast(params),
        STL_SORT | "Asceneding" if !is_sortable(data_type) => Err(Rejection::invalid(format!(
            "STL_SORT are only supported on numeric, varchar or timestamptz field, got {name}"
        ))),
        "TRIE" | "Trie" | "marisa-trie" if !is_text(data_type) => {
            Err(Rejection::invalid("TRIE are only supported on varchar field"))
        }
        BITMAP => check_bitmap(field, data_type),
        RTREE if data_type != DataType::Geometry => {
            Err(Rejection::invalid(format!("RTREE index can only be built on geometry field, got {name}")))
        }
        NGRAM => check_ngram(data_type, params),
        HYBRID if !supports_inverted(data_type) || data_type == DataType::Json => {
            Err(Rejection::invalid("hybrid index are only supported on bool, int, float, string and array field"))
        }
        HYBRID => check_cardinality(params),
        INVERTED | STL_SORT | "Asceneding" | "TRIE" | "Trie" | "marisa-trie" | RTREE => Ok(()),
        other => Err(Rejection::invalid(format!("invalid index type: {other}"))),
    }
}

fn is_number(data_type: DataType) -> bool {
    use DataType::*;
    matches!(data_type, Int8 | Int16 | Int32 | Int64 | Float | Double)
}

fn is_text(data_type: DataType) -> bool {
    matches!(data_type, DataType::VarChar | DataType::String)
}

fn supports_inverted(data_type: DataType) -> bool {
    is_number(data_type) || is_text(data_type) || matches!(data_type, DataType::Bool | DataType::Array | DataType::Json)
}

fn is_sortable(data_type: DataType) -> bool {
    is_number(data_type) || is_text(data_type) || data_type == DataType::Timestamptz
}

/// Bitmaps need few distinct values, so they do not support floating-point numbers.
fn check_bitmap(field: &FieldSchema, data_type: DataType) -> Result<(), Rejection> {
    let is_discrete = |data_type: DataType| {
        let is_float = matches!(data_type, DataType::Float | DataType::Double);
        (is_number(data_type) && !is_float) || is_text(data_type) || data_type == DataType::Bool
    };
    let element = DataType::try_from(field.element_type).unwrap_or_default();
    let error = match data_type {
        _ if field.is_primary_key => "create bitmap index on primary key not supported",
        DataType::Array if !is_discrete(element) => {
            "bitmap index are only supported on bool, int, string for array field"
        }
        DataType::Array => return Ok(()),
        other if !is_discrete(other) => "bitmap index are only supported on bool, int, string and array field",
        _ => return Ok(()),
    };
    Err(Rejection::invalid(error))
}

fn check_cardinality(params: &ParamMap) -> Result<(), Rejection> {
    match params.get(CARDINALITY).and_then(|limit| limit.parse::<i64>().ok()) {
        Some(1..=CARDINALITY_MAX) => Ok(()),
        _ => Err(Rejection::invalid(format!(
            "failed to check bitmap cardinality limit, should be larger than 0 and smaller than {CARDINALITY_MAX}"
        ))),
    }
}

fn required_cast(params: &ParamMap) -> Result<&str, Rejection> {
    params.get(CAST_TYPE).map(String::as_str).ok_or_else(|| Rejection::ParameterAbsent {
        param: CAST_TYPE.to_owned(),
        detail: "json index must specify cast type".to_owned(),
    })
}

/// Checks the type that the values at a JSON path are converted to.
fn check_cast(params: &ParamMap) -> Result<(), Rejection> {
    let cast = required_cast(params)?;
    if !CAST_TYPES.contains(&cast) {
        return Err(Rejection::invalid(format!("json_cast_type {cast} is not supported")));
    }
    match params.get(CAST_FUNCTION).map(String::as_str) {
        None => Ok(()),
        Some("STRING_TO_DOUBLE") if cast == "DOUBLE" => Ok(()),
        Some(function @ "STRING_TO_DOUBLE") => {
            Err(Rejection::invalid(format!("json_cast_function {function} is not supported for json_cast_type {cast}")))
        }
        Some(function) => Err(Rejection::invalid(format!("json_cast_function {function} is not supported"))),
    }
}

fn check_ngram(data_type: DataType, params: &ParamMap) -> Result<(), Rejection> {
    if !is_text(data_type) && data_type != DataType::Json {
        return Err(Rejection::invalid("ngram index can only be created on VARCHAR or JSON field"));
    }
    if data_type == DataType::Json {
        match params.get(CAST_TYPE).map(String::as_str) {
            None => return Err(Rejection::missing("JSON field with ngram index must specify json_cast_type")),
            Some("VARCHAR") => {}
            Some(cast) => {
                let detail = format!("JSON field with ngram index only supports VARCHAR cast type, got: {cast}");
                return Err(Rejection::invalid(detail));
            }
        }
    }
    let (Some(min), Some(max)) = (params.get("min_gram"), params.get("max_gram")) else {
        return Err(Rejection::missing("Ngram index must specify both min_gram and max_gram"));
    };
    let parse = |key: &str, value: &str| {
        let detail = format!("{key} for Ngram index must be an integer, got: {value}");
        value.parse::<i64>().map_err(|_| Rejection::invalid(detail))
    };
    let min = parse("min_gram", min)?;
    let max = parse("max_gram", max)?;
    if min <= 0 || max <= 0 || min > max {
        return Err(Rejection::invalid(format!(
            "invalid min_gram or max_gram value for Ngram index, min_gram: {min}, max_gram: {max}"
        )));
    }
    Ok(())
}
