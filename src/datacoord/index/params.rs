//! Turns a user's index parameters into the parameters of the index build, by adding defaults and AUTOINDEX choices.
//! Errors match those of Milvus in order and wording. Conflicts with existing indexes are checked by the state machine.

use std::collections::{BTreeMap, BTreeSet};

use roost_config::IndexConfig;
use roost_milvus::schema;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::MilvusDialect;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::{DIM, INDEX_TYPE, MAX_LENGTH, METRIC_TYPE, MMAP, WARMUP};
use roost_state_machine::state::catalog::vector::has_vectors;
use roost_state_machine::state::{JSON_PATH, Properties};

use super::rules::{ParamMap, invalid_params};
use super::{automatic, metric_types, milvus3, scalar, vector_types};

/// The key whose value is a JSON object with further parameters.
pub(super) const PARAMS: &str = "params";
const OFFSET_CACHE: &str = "indexoffsetcache.enabled";
/// The usual BM25 constants. Data nodes overwrite the average document length.
const BM25_DEFAULTS: [(&str, &str); 3] = [("bm25_k1", "1.2"), ("bm25_b", "0.75"), ("bm25_avgdl", "100")];

/// The validated parameters of an index to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexSpec {
    pub(crate) type_params: Properties,
    pub(crate) index_params: Properties,
    pub(crate) user_params: Properties,
    pub(crate) is_auto: bool,
    pub(crate) metric_is_default: bool,
}

/// Returns the field with this name. An undeclared name is a key of the dynamic field.
pub(crate) fn find_field<'a>(schema: &'a CollectionSchema, name: &str) -> Result<&'a FieldSchema, Rejection> {
    let sub_fields = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let user_fields = schema.fields.iter().filter(|field| schema::is_user_field(field));
    let declared = user_fields.chain(sub_fields).find(|field| field.name == name);
    let dynamic = || schema.fields.iter().find(|field| field.is_dynamic);
    declared
        .or_else(dynamic)
        .ok_or_else(|| Rejection::invalid(format!("cannot create index on non-exist field: {}", trim_for_error(name))))
}

/// Validates the index parameters for a field and fills in defaults. `field_name` is the name used in the request, and
/// `is_v3` selects the rules of Milvus 3.0.
pub(crate) fn build_spec(
    settings: &IndexConfig,
    schema: &CollectionSchema,
    field: &FieldSchema,
    field_name: &str,
    extra: &[KeyValuePair],
    is_v3: bool,
) -> Result<IndexSpec, Rejection> {
    if is_v3 {
        milvus3::check_size(extra.iter().map(|pair| (&pair.key, &pair.value)))?;
    }
    let mut params = flatten(extra)?;
    for key in [scalar::CAST_TYPE, scalar::CAST_FUNCTION] {
        if let Some(value) = params.get_mut(key) {
            *value = value.trim().to_uppercase();
        }
    }
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    if is_v3 && data_type == DataType::Text {
        return Err(Rejection::invalid("TEXT field does not support user-created scalar index"));
    }
    check_index_type(settings, &params, is_v3)?;
    check_warmup(&params, is_v3)?;
    let mut spec = IndexSpec {
        type_params: Vec::new(),
        index_params: Vec::new(),
        user_params: extra.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect(),
        is_auto: false,
        metric_is_default: false,
    };
    if has_vectors(data_type) {
        let is_bm25 = producing_function(schema, field).is_some_and(|function| function.r#type() == FunctionType::Bm25);
        if settings.auto_always || is_automatic(&params) {
            apply_autoindex(settings, &mut spec, &mut params, field, is_v3 && is_bm25)?;
        }
        resolve_vector(settings, &mut params, field, is_bm25, is_v3)?;
    } else {
        resolve_scalar(settings, &mut spec, &mut params, field, is_v3)?;
    }
    if data_type == DataType::Json {
        params.entry(JSON_PATH.to_owned()).or_insert_with(|| field_name.to_owned());
    }
    // The index parameters do not repeat the field's type parameters.
    params.remove(DIM);
    params.remove(MAX_LENGTH);
    let keep = |pair: &&KeyValuePair| pair.key != MMAP && !params.contains_key(&pair.key);
    let pair = |pair: &KeyValuePair| (pair.key.clone(), pair.value.clone());
    spec.type_params = field.type_params.iter().filter(keep).map(pair).collect();
    spec.index_params = params.into_iter().collect();
    Ok(spec)
}

/// Checks that a requested index type exists, and that it supports the requested mmap setting.
fn check_index_type(settings: &IndexConfig, params: &ParamMap, is_v3: bool) -> Result<(), Rejection> {
    let Some(index_type) = params.get(INDEX_TYPE).filter(|index_type| !index_type.is_empty()) else { return Ok(()) };
    check_mmap(index_type, params)
        .map_err(|reason| Rejection::invalid(format!("invalid mmap type params: {reason}")))?;
    let is_known = vector_types::find_available(index_type, settings, is_v3).is_some() || scalar::is_known(index_type);
    if *index_type != vector_types::AUTOINDEX && !is_known {
        return Err(Rejection::ParameterUnexpected {
            expected: "valid index".to_owned(),
            actual: format!("invalid index type: {index_type}"),
            detail: String::new(),
        });
    }
    Ok(())
}

/// Merges the top-level parameters and those nested under [`PARAMS`] into one map.
pub(super) fn flatten(extra: &[KeyValuePair]) -> Result<ParamMap, Rejection> {
    let mut seen = BTreeSet::new();
    if let Some(pair) = extra.iter().find(|pair| !seen.insert(&pair.key)) {
        let KeyValuePair { key, value } = pair;
        return Err(Rejection::invalid(format!("duplicated index param (key={key}) (value={value}) found")));
    }
    let mut params = ParamMap::new();
    for KeyValuePair { key, value } in extra {
        if key != PARAMS {
            params.insert(key.clone(), value.clone());
            continue;
        }
        let inner: Option<BTreeMap<String, serde_json::Value>> = roost_milvus::schema::embedded_json::parse(value)
            .map_err(|error| Rejection::invalid(format!("unmarshal params failed, {error}")))?;
        for (key, value) in inner.unwrap_or_default() {
            let value = match value {
                serde_json::Value::String(text) => text,
                serde_json::Value::Null => "<nil>".to_owned(),
                // As in Go, 128.0 is the integer 128, but large numbers keep their exponent.
                number if number.is_f64() => number.to_string().trim_end_matches(".0").to_owned(),
                other => other.to_string(),
            };
            params.insert(key, value);
        }
    }
    Ok(params)
}

fn is_automatic(params: &ParamMap) -> bool {
    params.get(INDEX_TYPE).is_none_or(|index_type| index_type == vector_types::AUTOINDEX)
}

fn resolve_scalar(
    settings: &IndexConfig,
    spec: &mut IndexSpec,
    params: &mut ParamMap,
    field: &FieldSchema,
    is_v3: bool,
) -> Result<(), Rejection> {
    if settings.auto_scalar_always || is_automatic(params) {
        let mut auto_type = automatic::scalar_index_type(settings, field)?;
        if field.data_type() == DataType::Json {
            auto_type = scalar::json_index_type(auto_type, params, is_v3);
        }
        params.insert(INDEX_TYPE.to_owned(), auto_type.to_owned());
        spec.is_auto = true;
    }
    let index_type = params.get(INDEX_TYPE).cloned().unwrap_or_default();
    scalar::fill_defaults(&index_type, settings, params);
    match vector_types::find(&index_type) {
        Some(_) => Err(Rejection::invalid(format!("index {index_type} only supports vector data type"))),
        None => scalar::check(&index_type, field, params, is_v3),
    }
}

fn resolve_vector(
    settings: &IndexConfig,
    params: &mut ParamMap,
    field: &FieldSchema,
    is_bm25: bool,
    is_v3: bool,
) -> Result<(), Rejection> {
    let data_type = field.data_type();
    if is_bm25 {
        let metric = params.entry(METRIC_TYPE.to_owned()).or_insert_with(|| metric_types::BM25.to_owned());
        if metric != metric_types::BM25 {
            let detail = format!("index metric type of BM25 function output field must be BM25, got {metric}");
            return Err(Rejection::invalid(detail));
        }
        for (key, value) in BM25_DEFAULTS {
            params.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    let index_type = params.get(INDEX_TYPE).cloned().unwrap_or_default();
    let kind = vector_types::find(&index_type);
    if let Some(kind) = kind {
        kind.fill_defaults(settings, params);
    }
    let Some(metric) = params.get(METRIC_TYPE) else {
        return Err(invalid_params("metric type not set for vector index"));
    };
    if is_v3 && data_type == DataType::ArrayOfVector {
        metric_types::check_vector_array_v3(field.element_type(), metric)?;
    }
    metric_types::check_field(field, data_type, is_bm25, metric)?;
    if kind.is_none() && !scalar::is_known(&index_type) {
        return Err(Rejection::invalid(format!("invalid index type: {index_type}")));
    }
    // With a plain vector metric, each vector of an array is indexed as a separate row.
    let element = DataType::try_from(field.element_type).unwrap_or_default();
    let (vector_type, is_emb_list) = match data_type {
        DataType::ArrayOfVector => (element, metric_types::is_emb_list(metric)),
        single => (single, false),
    };
    let Some(kind) = kind.filter(|kind| kind.supports(vector_type, is_emb_list)) else {
        let name = data_type.as_str_name();
        return Err(Rejection::invalid(format!("data type {name} can't build with this index {index_type}")));
    };
    kind.check(params, dimension(field, data_type, params)?, is_v3)?;
    if is_emb_list { metric_types::check_emb_list(vector_type, metric) } else { Ok(()) }
}

/// Fills in the AUTOINDEX parameters. The user may pass only the metric type, unless `auto_always` forces AUTOINDEX on
/// all requests. `prefers_bm25` makes BM25 the default metric.
fn apply_autoindex(
    settings: &IndexConfig,
    spec: &mut IndexSpec,
    params: &mut ParamMap,
    field: &FieldSchema,
    prefers_bm25: bool,
) -> Result<(), Rejection> {
    let data_type = field.data_type();
    let metric = params.get(METRIC_TYPE).cloned();
    let max_params = usize::from(params.contains_key(INDEX_TYPE)) + usize::from(metric.is_some());
    if params.len() > max_params && !settings.auto_always {
        return Err(Rejection::invalid("only metric type can be passed when use AutoIndex"));
    }
    let element = DataType::try_from(field.element_type).unwrap_or_default();
    let vector = if data_type == DataType::ArrayOfVector { element } else { data_type };
    params.extend(automatic::vector_params(settings, vector, metric.as_deref()));
    let default_metric =
        if prefers_bm25 { Some(metric_types::BM25.to_owned()) } else { params.get(METRIC_TYPE).cloned() };
    let default_metric = default_metric.unwrap_or_default();
    // Users see the plain vector metric even if the index compares embedding lists.
    let user_metric = metric.clone().unwrap_or_else(|| default_metric.clone());
    let build_metric = match &metric {
        Some(metric) => metric.clone(),
        None if data_type == DataType::ArrayOfVector => metric_types::to_emb_list(&default_metric),
        None => default_metric,
    };
    params.insert(METRIC_TYPE.to_owned(), build_metric);
    if !settings.auto_always {
        spec.user_params =
            vec![(INDEX_TYPE.to_owned(), vector_types::AUTOINDEX.to_owned()), (METRIC_TYPE.to_owned(), user_metric)];
    }
    spec.metric_is_default = metric.is_none();
    Ok(())
}

/// Returns the field's dimension, which a request may repeat. Sparse vectors have none.
fn dimension(field: &FieldSchema, data_type: DataType, params: &ParamMap) -> Result<Option<i32>, Rejection> {
    if data_type == DataType::SparseFloatVector {
        return Ok(None);
    }
    let Some(declared) = field.type_params.iter().find(|pair| pair.key == DIM).map(|pair| &pair.value) else {
        return Err(Rejection::invalid("dimension not found in schema"));
    };
    if let Some(dim) = params.get(DIM).filter(|dim| *dim != declared) {
        let detail = format!("dimension mismatch, dimension in schema: {declared}, dimension: {dim}");
        return Err(Rejection::invalid(detail));
    }
    Ok(declared.parse().ok())
}

fn producing_function<'a>(schema: &'a CollectionSchema, field: &FieldSchema) -> Option<&'a FunctionSchema> {
    schema.functions.iter().find(|function| function.output_field_names.contains(&field.name))
}

/// Whether AlterIndex may set this parameter.
pub(crate) fn is_mutable(key: &str) -> bool {
    [MMAP, OFFSET_CACHE, WARMUP].contains(&key)
}

/// Checks that the mutable parameters in `params` are valid for the index type.
pub(crate) fn check_mutable<'a>(params: impl Iterator<Item = &'a (String, String)>) -> Result<(), Rejection> {
    let params: ParamMap = params.cloned().collect();
    let index_type = params.get(INDEX_TYPE).map(String::as_str).unwrap_or_default();
    check_mmap(index_type, &params)
        .map_err(|reason| Rejection::invalid(format!("invalid mmap index params: {reason}")))?;
    let Some(value) = params.get(OFFSET_CACHE) else { return Ok(()) };
    let error = match schema::parse_bool(value) {
        None => format!("invalid {OFFSET_CACHE} value: {value}, expected: true, false"),
        Some(true) if !scalar::is_bitmap(index_type) => format!("only bitmap index support {OFFSET_CACHE} now"),
        Some(_) => return Ok(()),
    };
    let reason = Rejection::invalid(error);
    Err(Rejection::invalid(format!("invalid offset cache index params: {reason}")))
}

/// Rejects duplicate keys. `list_name` names the parameter list in Milvus' error message.
pub(crate) fn check_unique(params: &[KeyValuePair], list_name: &str) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    match params.iter().find(|pair| !seen.insert(&pair.key)) {
        Some(pair) => Err(Rejection::invalid(format!("duplicate {} key in {list_name} params", pair.key))),
        None => Ok(()),
    }
}

fn check_mmap(index_type: &str, params: &ParamMap) -> Result<(), Rejection> {
    let Some(value) = params.get(MMAP) else { return Ok(()) };
    let supports_mmap = index_type == vector_types::AUTOINDEX
        || scalar::supports_mmap(index_type)
        || vector_types::find(index_type).is_some_and(|kind| kind.mmap);
    match schema::parse_bool(value) {
        None => Err(Rejection::invalid(format!("invalid {MMAP} value: {value}, expected: true, false"))),
        Some(true) if !supports_mmap => {
            Err(Rejection::invalid(format!("index type {index_type} does not support mmap")))
        }
        Some(_) => Ok(()),
    }
}

/// Validates the warmup policy, which controls preloading of the index.
pub(crate) fn check_warmup(params: &ParamMap, is_v3: bool) -> Result<(), Rejection> {
    let Some(policy) = params.get(WARMUP) else { return Ok(()) };
    schema::check_warmup(policy, if is_v3 { MilvusDialect::Milvus3 } else { MilvusDialect::Milvus2 })
        .map_err(|reason| Rejection::invalid(format!("invalid warmup params: {reason}")))
}
