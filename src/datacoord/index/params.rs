//! Converts a user's index parameters to those of the index that is built. It adds defaults and the server's own
//! choices, and returns errors in the order and the wording of Milvus. Conflicts with existing indexes are checked
//! by `state`.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::config::Index;
use roost_core::error::{Rejection, inserted};
use roost_core::limits::Dialect;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_core::schema;
use roost_core::state::param_key::{DIM, INDEX_TYPE, MAX_LENGTH, METRIC_TYPE, MMAP, WARMUP};
use roost_core::state::vector::has_vectors;
use roost_core::state::{JSON_PATH, Properties};

use super::{automatic, kinds, metric_types, newer, scalar};

pub(crate) type Map = BTreeMap<String, String>;

/// A JSON object with further parameters.
const PARAMS: &str = "params";
const OFFSET_CACHE: &str = "indexoffsetcache.enabled";
/// The usual constants of the BM25 formula. Data nodes replace the average length of documents.
const BM25_DEFAULTS: [(&str, &str); 3] = [("bm25_k1", "1.2"), ("bm25_b", "0.75"), ("bm25_avgdl", "100")];

/// A valid index that may be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexSpec {
    pub(crate) type_params: Properties,
    pub(crate) index_params: Properties,
    pub(crate) user_params: Properties,
    pub(crate) is_auto: bool,
    pub(crate) metric_is_default: bool,
}

/// Returns the field with this name. An undeclared name is a key of the dynamic field.
pub(crate) fn named_field<'a>(schema: &'a CollectionSchema, name: &str) -> Result<&'a FieldSchema, Rejection> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let own = schema.fields.iter().filter(|field| schema::is_users_own(field));
    let declared = own.chain(members).find(|field| field.name == name);
    let dynamic = || schema.fields.iter().find(|field| field.is_dynamic);
    declared
        .or_else(dynamic)
        .ok_or_else(|| Rejection::invalid(format!("cannot create index on non-exist field: {}", inserted(name))))
}

/// Validates and completes the parameters for a field. `asked_field` is the field's name in the request, and
/// `is_3` says whether the rules of Milvus 3.0 apply.
pub(crate) fn complete(
    settings: &Index,
    schema: &CollectionSchema,
    field: &FieldSchema,
    asked_field: &str,
    extra: &[KeyValuePair],
    is_3: bool,
) -> Result<IndexSpec, Rejection> {
    if is_3 {
        newer::check_size(extra.iter().map(|pair| (&pair.key, &pair.value)))?;
    }
    let mut asked = flat(extra)?;
    for key in [scalar::CAST, scalar::CAST_FUNCTION] {
        if let Some(value) = asked.get_mut(key) {
            *value = value.trim().to_uppercase();
        }
    }
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    if let Some(index_type) = asked.get(INDEX_TYPE).filter(|index_type| !index_type.is_empty()) {
        check_mmap(index_type, &asked).map_err(|why| Rejection::invalid(format!("invalid mmap type params: {why}")))?;
        let is_known = kinds::available(index_type, settings, is_3).is_some() || scalar::is_known(index_type);
        if *index_type != kinds::AUTO && !is_known {
            return Err(Rejection::ParameterUnexpected {
                expected: "valid index".to_owned(),
                actual: format!("invalid index type: {index_type}"),
                detail: String::new(),
            });
        }
    }
    check_warmup(&asked, is_3)?;
    let mut wanted = IndexSpec {
        type_params: Vec::new(),
        index_params: Vec::new(),
        user_params: extra.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect(),
        is_auto: false,
        metric_is_default: false,
    };
    if has_vectors(data_type) {
        let of_bm25 = function_of(schema, field).is_some_and(|function| function.r#type() == FunctionType::Bm25);
        if settings.auto_always || is_automatic(&asked) {
            choose(settings, &mut wanted, &mut asked, field, is_3 && of_bm25)?;
        }
        vector(settings, &mut asked, field, of_bm25, is_3)?;
    } else {
        of_scalar(settings, &mut wanted, &mut asked, field, is_3)?;
    }
    if data_type == DataType::Json {
        asked.entry(JSON_PATH.to_owned()).or_insert_with(|| asked_field.to_owned());
    }
    // Parameters of the field's type are not repeated.
    asked.remove(DIM);
    asked.remove(MAX_LENGTH);
    let kept = |pair: &&KeyValuePair| pair.key != MMAP && !asked.contains_key(&pair.key);
    let pair = |pair: &KeyValuePair| (pair.key.clone(), pair.value.clone());
    wanted.type_params = field.type_params.iter().filter(kept).map(pair).collect();
    wanted.index_params = asked.into_iter().collect();
    Ok(wanted)
}

/// Returns all parameters, including those of the JSON object.
fn flat(extra: &[KeyValuePair]) -> Result<Map, Rejection> {
    let mut seen = BTreeSet::new();
    if let Some(pair) = extra.iter().find(|pair| !seen.insert(&pair.key)) {
        let KeyValuePair { key, value } = pair;
        return Err(Rejection::invalid(format!("duplicated index param (key={key}) (value={value}) found")));
    }
    let mut asked = Map::new();
    for KeyValuePair { key, value } in extra {
        if key != PARAMS {
            asked.insert(key.clone(), value.clone());
            continue;
        }
        let inner: Option<BTreeMap<String, serde_json::Value>> = roost_core::schema::embedded_json::parse(value)
            .map_err(|error| Rejection::invalid(format!("unmarshal params failed, {error}")))?;
        for (key, value) in inner.unwrap_or_default() {
            let value = match value {
                serde_json::Value::String(text) => text,
                serde_json::Value::Null => "<nil>".to_owned(),
                // As in Go, 128.0 is the integer 128, but large numbers keep their exponent.
                number if number.is_f64() => number.to_string().trim_end_matches(".0").to_owned(),
                other => other.to_string(),
            };
            asked.insert(key, value);
        }
    }
    Ok(asked)
}

fn is_automatic(asked: &Map) -> bool {
    asked.get(INDEX_TYPE).is_none_or(|index_type| index_type == kinds::AUTO)
}

fn of_scalar(
    settings: &Index,
    wanted: &mut IndexSpec,
    asked: &mut Map,
    field: &FieldSchema,
    is_3: bool,
) -> Result<(), Rejection> {
    if settings.auto_scalar_always || is_automatic(asked) {
        let mut chosen = automatic::of_scalar(settings, field)?;
        if field.data_type() == DataType::Json {
            chosen = scalar::fitting_json(chosen, asked, is_3);
        }
        asked.insert(INDEX_TYPE.to_owned(), chosen.to_owned());
        wanted.is_auto = true;
    }
    let index_type = asked.get(INDEX_TYPE).cloned().unwrap_or_default();
    scalar::complete(&index_type, settings, asked);
    match kinds::named(&index_type) {
        Some(_) => Err(Rejection::invalid(format!("index {index_type} only supports vector data type"))),
        None => scalar::check(&index_type, field, asked, is_3),
    }
}

fn vector(settings: &Index, asked: &mut Map, field: &FieldSchema, of_bm25: bool, is_3: bool) -> Result<(), Rejection> {
    let data_type = field.data_type();
    if of_bm25 {
        let metric = asked.entry(METRIC_TYPE.to_owned()).or_insert_with(|| metric_types::BM25.to_owned());
        if metric != metric_types::BM25 {
            let detail = format!("index metric type of BM25 function output field must be BM25, got {metric}");
            return Err(Rejection::invalid(detail));
        }
        for (key, value) in BM25_DEFAULTS {
            asked.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    let index_type = asked.get(INDEX_TYPE).cloned().unwrap_or_default();
    let kind = kinds::named(&index_type);
    if let Some(kind) = kind {
        kind.complete(settings, asked);
    }
    let Some(metric) = asked.get(METRIC_TYPE) else {
        return Err(invalid_params("metric type not set for vector index"));
    };
    if is_3 && data_type == DataType::ArrayOfVector {
        metric_types::check_lists_at_once(field.element_type(), metric)?;
    }
    metric_types::check_field(field, data_type, of_bm25, metric)?;
    if kind.is_none() && !scalar::is_known(&index_type) {
        return Err(Rejection::invalid(format!("invalid index type: {index_type}")));
    }
    // With a metric between vectors, each vector of a list counts as a row of its own.
    let element = DataType::try_from(field.element_type).unwrap_or_default();
    let (rows, of_lists) = match data_type {
        DataType::ArrayOfVector => (element, metric_types::compares_lists(metric)),
        single => (single, false),
    };
    let Some(kind) = kind.filter(|kind| kind.takes(rows, of_lists)) else {
        let name = data_type.as_str_name();
        return Err(Rejection::invalid(format!("data type {name} can't build with this index {index_type}")));
    };
    kind.check(asked, dimension(field, data_type, asked)?, is_3)?;
    if of_lists { metric_types::check_lists(rows, metric) } else { Ok(()) }
}

/// Lets the server choose the index. The user may only choose the metric type, unless the server always chooses.
/// With `prefers_bm25`, that is the metric unless the user names one.
fn choose(
    settings: &Index,
    wanted: &mut IndexSpec,
    asked: &mut Map,
    field: &FieldSchema,
    prefers_bm25: bool,
) -> Result<(), Rejection> {
    let data_type = field.data_type();
    let metric = asked.get(METRIC_TYPE).cloned();
    let named = usize::from(asked.contains_key(INDEX_TYPE)) + usize::from(metric.is_some());
    if asked.len() > named && !settings.auto_always {
        return Err(Rejection::invalid("only metric type can be passed when use AutoIndex"));
    }
    let element = DataType::try_from(field.element_type).unwrap_or_default();
    let vector = if data_type == DataType::ArrayOfVector { element } else { data_type };
    asked.extend(automatic::of_vectors(settings, vector, metric.as_deref()));
    let usual = if prefers_bm25 { Some(metric_types::BM25.to_owned()) } else { asked.get(METRIC_TYPE).cloned() };
    let usual = usual.unwrap_or_default();
    // Users see the metric between two vectors also if the index compares lists of them.
    let shown = metric.clone().unwrap_or_else(|| usual.clone());
    let used = match &metric {
        Some(metric) => metric.clone(),
        None if data_type == DataType::ArrayOfVector => metric_types::between_lists(&usual),
        None => usual,
    };
    asked.insert(METRIC_TYPE.to_owned(), used);
    if !settings.auto_always {
        wanted.user_params = vec![(INDEX_TYPE.to_owned(), kinds::AUTO.to_owned()), (METRIC_TYPE.to_owned(), shown)];
    }
    wanted.metric_is_default = metric.is_none();
    Ok(())
}

/// Returns the field's dimension, which a request may repeat. Sparse vectors have none.
fn dimension(field: &FieldSchema, data_type: DataType, asked: &Map) -> Result<Option<i32>, Rejection> {
    if data_type == DataType::SparseFloatVector {
        return Ok(None);
    }
    let Some(declared) = field.type_params.iter().find(|pair| pair.key == DIM).map(|pair| &pair.value) else {
        return Err(Rejection::invalid("dimension not found in schema"));
    };
    if let Some(given) = asked.get(DIM).filter(|given| *given != declared) {
        let detail = format!("dimension mismatch, dimension in schema: {declared}, dimension: {given}");
        return Err(Rejection::invalid(detail));
    }
    Ok(declared.parse().ok())
}

fn function_of<'a>(schema: &'a CollectionSchema, field: &FieldSchema) -> Option<&'a FunctionSchema> {
    schema.functions.iter().find(|function| function.output_field_names.contains(&field.name))
}

/// Whether AlterIndex may set this parameter.
pub(crate) fn is_changeable(key: &str) -> bool {
    [MMAP, OFFSET_CACHE, WARMUP].contains(&key)
}

/// Checks that the changeable parameters among `params` fit the index type.
pub(crate) fn check_changeable<'a>(params: impl Iterator<Item = &'a (String, String)>) -> Result<(), Rejection> {
    let params: Map = params.cloned().collect();
    let index_type = params.get(INDEX_TYPE).map(String::as_str).unwrap_or_default();
    check_mmap(index_type, &params).map_err(|why| Rejection::invalid(format!("invalid mmap index params: {why}")))?;
    let Some(value) = params.get(OFFSET_CACHE) else { return Ok(()) };
    let fault = match schema::switch(value) {
        None => format!("invalid {OFFSET_CACHE} value: {value}, expected: true, false"),
        Some(true) if !scalar::is_bitmap(index_type) => format!("only bitmap index support {OFFSET_CACHE} now"),
        Some(_) => return Ok(()),
    };
    let why = Rejection::invalid(fault);
    Err(Rejection::invalid(format!("invalid offset cache index params: {why}")))
}

/// Checks that no key is repeated. `list` is the name of the parameters in Milvus' error.
pub(crate) fn check_unique(params: &[KeyValuePair], list: &str) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    match params.iter().find(|pair| !seen.insert(&pair.key)) {
        Some(pair) => Err(Rejection::invalid(format!("duplicate {} key in {list} params", pair.key))),
        None => Ok(()),
    }
}

fn check_mmap(index_type: &str, params: &Map) -> Result<(), Rejection> {
    let Some(value) = params.get(MMAP) else { return Ok(()) };
    let maps =
        index_type == kinds::AUTO || scalar::maps(index_type) || kinds::named(index_type).is_some_and(|kind| kind.mmap);
    match schema::switch(value) {
        None => Err(Rejection::invalid(format!("invalid {MMAP} value: {value}, expected: true, false"))),
        Some(true) if !maps => Err(Rejection::invalid(format!("index type {index_type} does not support mmap"))),
        Some(_) => Ok(()),
    }
}

/// Checks the policy for loading the index in advance.
pub(crate) fn check_warmup(params: &Map, is_3: bool) -> Result<(), Rejection> {
    let Some(policy) = params.get(WARMUP) else { return Ok(()) };
    schema::check_warmup(policy, if is_3 { Dialect::Milvus3 } else { Dialect::Milvus2 })
        .map_err(|why| Rejection::invalid(format!("invalid warmup params: {why}")))
}

/// Returns Milvus' error for invalid parameters, with this detail.
pub(crate) fn invalid_params(why: impl Into<String>) -> Rejection {
    Rejection::ParameterUnexpected {
        expected: "valid index params".to_owned(),
        actual: "invalid index params".to_owned(),
        detail: why.into(),
    }
}
