//! Resolves AUTOINDEX to a concrete index for a field, in the same way as Milvus' proxy.

use roost_config::{ConfigProblem, IndexConfig};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::catalog::param_key::{INDEX_TYPE, METRIC_TYPE};

use super::rules::ParamMap;
use super::{metric_types, scalar, vector_types};

const REFINE_TYPE: &str = "refine_type";

/// Returns the index parameters for a vector type, always with a metric type. `metric` is the user's choice, if any.
pub(crate) fn vector_params(settings: &IndexConfig, vector: DataType, metric: Option<&str>) -> ParamMap {
    let (configured, default_metric) = match vector {
        DataType::SparseFloatVector => (&settings.auto_sparse, "IP"),
        DataType::BinaryVector if metric == Some(metric_types::MHJACCARD) => (&settings.auto_deduplicate, "HAMMING"),
        DataType::BinaryVector => (&settings.auto_binary, "HAMMING"),
        DataType::Int8Vector => (&settings.auto_int8, "COSINE"),
        _ => (&settings.auto_float, "COSINE"),
    };
    let mut params = configured.0.clone();
    params.entry(METRIC_TYPE.to_owned()).or_insert_with(|| default_metric.to_owned());
    // 16-bit vectors can be refined only in their own format or a smaller one.
    if let Some(refine_type) = params.get_mut(REFINE_TYPE) {
        match (vector, refine_type.to_lowercase().as_str()) {
            (DataType::Float16Vector, "bf16" | "fp32") => "FP16".clone_into(refine_type),
            (DataType::BFloat16Vector, "fp16" | "fp32") => "BF16".clone_into(refine_type),
            _ => {}
        }
    }
    params
}

/// Returns the index type for a scalar field.
pub(crate) fn scalar_index_type<'s>(settings: &'s IndexConfig, field: &FieldSchema) -> Result<&'s str, Rejection> {
    use DataType::{Array, Bool, Double, Float, Geometry, Int8, Int16, Int32, Int64, Json, Timestamptz, VarChar};
    let types = &settings.auto_scalar;
    let data_type = field.data_type();
    Ok(match if data_type == Array { field.element_type() } else { data_type } {
        Bool => &types.bool,
        Int8 | Int16 | Int32 | Int64 => &types.int,
        Float | Double => &types.float,
        VarChar | DataType::String => &types.varchar,
        Timestamptz => &types.timestamptz,
        Json => &types.json,
        Geometry => &types.geometry,
        _ => {
            let reason = format!("create auto index on type:{} is not supported", data_type.as_str_name());
            return Err(Rejection::ParameterUnexpected {
                expected: "supported field".to_owned(),
                actual: Rejection::invalid(reason).reason(),
                detail: String::new(),
            });
        }
    })
}

/// Returns the AUTOINDEX settings that cannot produce a valid index, even under the rules of Milvus 3.
pub fn index_problems(settings: &IndexConfig) -> Vec<ConfigProblem> {
    let vectors = [
        ("auto_float", DataType::FloatVector, None),
        ("auto_int8", DataType::Int8Vector, None),
        ("auto_binary", DataType::BinaryVector, None),
        ("auto_sparse", DataType::SparseFloatVector, None),
        ("auto_deduplicate", DataType::BinaryVector, Some(metric_types::MHJACCARD)),
    ];
    let scalars = [
        ("auto_scalar.int", DataType::Int64),
        ("auto_scalar.float", DataType::Double),
        ("auto_scalar.varchar", DataType::VarChar),
        ("auto_scalar.bool", DataType::Bool),
        ("auto_scalar.json", DataType::Json),
        ("auto_scalar.geometry", DataType::Geometry),
        ("auto_scalar.timestamptz", DataType::Timestamptz),
    ];
    let vectors = vectors.map(|(key, vector, metric)| (key, check_vectors(settings, vector, metric)));
    let scalars = scalars.map(|(key, data_type)| (key, check_scalar(settings, data_type)));
    let problem = |(key, result): (&str, Result<(), Rejection>)| {
        Some(ConfigProblem { key: format!("index.{key}"), reason: result.err()?.reason() })
    };
    vectors.into_iter().chain(scalars).filter_map(problem).collect()
}

fn check_vectors(settings: &IndexConfig, vector: DataType, metric: Option<&str>) -> Result<(), Rejection> {
    let params = vector_params(settings, vector, metric);
    let value = |key: &str| params.get(key).map(String::as_str).unwrap_or_default();
    // The field and the nodes' Milvus version are not known yet, so assume the following.
    let is_v3 = true;
    let is_bm25 = true;
    let is_emb_list = false;
    let Some(kind) = vector_types::find_available(value(INDEX_TYPE), settings, is_v3)
        .filter(|kind| kind.supports(vector, is_emb_list))
    else {
        let detail = format!("{INDEX_TYPE} {:?} is no index for a {}", value(INDEX_TYPE), vector.as_str_name());
        return Err(Rejection::invalid(detail));
    };
    metric_types::check_field(&FieldSchema::default(), vector, is_bm25, value(METRIC_TYPE))?;
    kind.check(&params, None, is_v3)
}

fn check_scalar(settings: &IndexConfig, data_type: DataType) -> Result<(), Rejection> {
    let field = FieldSchema { data_type: data_type.into(), ..FieldSchema::default() };
    let index_type = scalar_index_type(settings, &field)?;
    let mut params = ParamMap::from([(scalar::CAST_TYPE.to_owned(), "VARCHAR".to_owned())]);
    scalar::fill_defaults(index_type, settings, &mut params);
    let is_v3 = true;
    scalar::check(index_type, &field, &params, is_v3)
}
