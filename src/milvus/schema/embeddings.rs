//! Validates TextEmbedding functions like Milvus' proxy, except for checks that need credentials or a provider call.

use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::DIM;

use super::params;

/// Listed in the same order as in Milvus' error message.
const PROVIDERS: [&str; 12] = [
    "openai",
    "azure_openai",
    "dashscope",
    "bedrock",
    "vertexai",
    "voyageai",
    "cohere",
    "siliconflow",
    "tei",
    "zilliz",
    "gemini",
    "huggingface",
];
/// All other providers return only float vectors.
const INT8_PROVIDERS: [&str; 2] = ["voyageai", "cohere"];
/// These providers' models have a fixed dimension, so the `dim` parameter is ignored.
const FIXED_DIM_PROVIDERS: [&str; 3] = ["tei", "zilliz", "huggingface"];

/// Checks a TextEmbedding function whose fields are already validated. Other function types are skipped.
pub(super) fn check(function: &FunctionSchema, schema: &CollectionSchema) -> Result<(), Rejection> {
    let output = schema.fields.iter().find(|field| function.output_field_names.contains(&field.name));
    let Some(output) = output.filter(|_| function.r#type == i32::from(FunctionType::TextEmbedding)) else {
        return Ok(());
    };
    let provider = parse_provider(function)?;
    for param in &function.params {
        check_param(provider, &param.key.to_lowercase(), &param.value, output)?;
    }
    check_required(provider, function)?;
    if output.data_type == i32::from(DataType::Int8Vector) && !INT8_PROVIDERS.contains(&provider) {
        return Err(Rejection::invalid(
            "embedding model output and field type mismatch, model output is FloatVector, field type is Int8Vector",
        ));
    }
    Ok(())
}

/// Looks up a parameter, ignoring the case of its key.
fn get_param<'f>(function: &'f FunctionSchema, key: &str) -> Option<&'f str> {
    function.params.iter().find(|pair| pair.key.eq_ignore_ascii_case(key)).map(|pair| pair.value.as_str())
}

fn parse_provider(function: &FunctionSchema) -> Result<&'static str, Rejection> {
    let Some(name) = get_param(function, "provider").map(str::to_lowercase) else {
        return Err(Rejection::invalid("the text embedding service provider parameter:[provider] was not found"));
    };
    PROVIDERS.into_iter().find(|supported| *supported == name).ok_or_else(|| {
        Rejection::invalid(format!(
            "unsupported text embedding service provider: [{}] , list of supported [{}]",
            trim_for_error(&name),
            PROVIDERS.join(", ")
        ))
    })
}

fn check_param(provider: &str, key: &str, value: &str, output: &FieldSchema) -> Result<(), Rejection> {
    let label = format!("[{key} param's value: {}]", trim_for_error(value));
    let number = value.parse::<i64>().ok();
    let detail = match (provider, key) {
        (_, DIM) if !FIXED_DIM_PROVIDERS.contains(&provider) => return check_dimension(value, output),
        ("bedrock", "normalize") if !["true", "false"].contains(&value.to_lowercase().as_str()) => {
            format!("illegal [{key}:{}] param", trim_for_error(value))
        }
        ("cohere", "truncate") if !["NONE", "START", "END"].contains(&value) => {
            "illegal parameters, truncate only supports [NONE, START, END]".to_owned()
        }
        ("tei", "truncation_direction") if !["Left", "Right"].contains(&value) => {
            format!("{label} is not invalid, only supports [Left/Right]")
        }
        ("tei" | "huggingface", "truncate") | ("huggingface", "normalize") | ("voyageai", "truncation")
            if params::parse_bool(value).is_none() =>
        {
            format!("{label} is invalid, only supports: [true/false]")
        }
        ("tei" | "huggingface", "max_client_batch_size") if number.is_none() => {
            format!("{label} is not a valid number")
        }
        ("huggingface", "max_client_batch_size") if number < Some(1) => format!("{label} must be greater than 0"),
        ("huggingface", "hf_provider") if value.is_empty() => {
            "huggingface embedding hf_provider cannot be empty".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Rejection::invalid(detail))
}

/// Checks `dim` against the output field. 0 selects the model's default dimension.
fn check_dimension(value: &str, output: &FieldSchema) -> Result<(), Rejection> {
    let Ok(dim) = value.parse::<i64>() else {
        let detail = format!("dimension [{}] provided in Function params is not a valid int", trim_for_error(value));
        return Err(Rejection::invalid(detail));
    };
    // The field's own check reports a missing dimension.
    let field_dim = params::get(&output.type_params, DIM).and_then(|field_dim| field_dim.parse::<i64>().ok());
    match field_dim {
        Some(field_dim) if dim != 0 && dim != field_dim => Err(Rejection::invalid(format!(
            "function output field:[{}]'s dimension [{field_dim}] does not match the dimension [{dim}] provided in \
             Function params",
            output.name
        ))),
        _ => Ok(()),
    }
}

fn check_required(provider: &str, function: &FunctionSchema) -> Result<(), Rejection> {
    let value = |key| get_param(function, key).unwrap_or_default();
    Err(match provider {
        "bedrock" if value("region").is_empty() => {
            Rejection::invalid("missing AWS Service region. Please pass `region` param")
        }
        "gemini" if value("model_name").is_empty() => {
            Rejection::missing("model_name is required for Gemini embedding provider")
        }
        "huggingface" if value("model_name").is_empty() => {
            Rejection::missing("huggingface embedding model name is required")
        }
        "tei" if !is_http_url(value("endpoint")) => Rejection::invalid(format!(
            "endpoint: [{}] is not a valid http/https link",
            trim_for_error(value("endpoint"))
        )),
        _ => return Ok(()),
    })
}

fn is_http_url(endpoint: &str) -> bool {
    let Some((scheme, rest)) = endpoint.split_once("://") else { return false };
    let has_host = !rest.is_empty() && !rest.starts_with('/');
    has_host && ["http", "https"].contains(&scheme.to_lowercase().as_str())
}
