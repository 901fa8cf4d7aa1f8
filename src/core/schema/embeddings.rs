//! Functions that embed text: the checks of Milvus' proxy that need neither credentials nor an answer of the provider.

use super::params;
use crate::error::{Rejection, inserted};
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use crate::state::param_key::DIM;

/// In the order of Milvus' error.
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
/// All others return only floats.
const WITH_INT8: [&str; 2] = ["voyageai", "cohere"];
/// Their models have one dimension, so the parameter `dim` is not read.
const WITHOUT_DIM: [&str; 3] = ["tei", "zilliz", "huggingface"];

/// Checks a function whose fields are valid. Other kinds of functions pass.
pub(super) fn check(function: &FunctionSchema, schema: &CollectionSchema) -> Result<(), Rejection> {
    let output = schema.fields.iter().find(|field| function.output_field_names.contains(&field.name));
    let Some(output) = output.filter(|_| function.r#type == i32::from(FunctionType::TextEmbedding)) else {
        return Ok(());
    };
    let provider = provider(function)?;
    for param in &function.params {
        check_param(provider, &param.key.to_lowercase(), &param.value, output)?;
    }
    check_required(provider, function)?;
    if output.data_type == i32::from(DataType::Int8Vector) && !WITH_INT8.contains(&provider) {
        return Err(Rejection::invalid(
            "embedding model output and field type mismatch, model output is FloatVector, field type is Int8Vector",
        ));
    }
    Ok(())
}

/// Keys have any case.
fn param<'f>(function: &'f FunctionSchema, key: &str) -> Option<&'f str> {
    function.params.iter().find(|pair| pair.key.eq_ignore_ascii_case(key)).map(|pair| pair.value.as_str())
}

fn provider(function: &FunctionSchema) -> Result<&'static str, Rejection> {
    let Some(given) = param(function, "provider").map(str::to_lowercase) else {
        return Err(Rejection::invalid("the text embedding service provider parameter:[provider] was not found"));
    };
    PROVIDERS.into_iter().find(|known| *known == given).ok_or_else(|| {
        Rejection::invalid(format!(
            "unsupported text embedding service provider: [{}] , list of supported [{}]",
            inserted(&given),
            PROVIDERS.join(", ")
        ))
    })
}

fn check_param(provider: &str, key: &str, value: &str, output: &FieldSchema) -> Result<(), Rejection> {
    let given = format!("[{key} param's value: {}]", inserted(value));
    let number = value.parse::<i64>().ok();
    let detail = match (provider, key) {
        (_, DIM) if !WITHOUT_DIM.contains(&provider) => return check_dimension(value, output),
        ("bedrock", "normalize") if !["true", "false"].contains(&value.to_lowercase().as_str()) => {
            format!("illegal [{key}:{}] param", inserted(value))
        }
        ("cohere", "truncate") if !["NONE", "START", "END"].contains(&value) => {
            "illegal parameters, truncate only supports [NONE, START, END]".to_owned()
        }
        ("tei", "truncation_direction") if !["Left", "Right"].contains(&value) => {
            format!("{given} is not invalid, only supports [Left/Right]")
        }
        ("tei" | "huggingface", "truncate") | ("huggingface", "normalize") | ("voyageai", "truncation")
            if params::switch(value).is_none() =>
        {
            format!("{given} is invalid, only supports: [true/false]")
        }
        ("tei" | "huggingface", "max_client_batch_size") if number.is_none() => {
            format!("{given} is not a valid number")
        }
        ("huggingface", "max_client_batch_size") if number < Some(1) => format!("{given} must be greater than 0"),
        ("huggingface", "hf_provider") if value.is_empty() => {
            "huggingface embedding hf_provider cannot be empty".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Rejection::invalid(detail))
}

/// Zero leaves the dimension to the model.
fn check_dimension(given: &str, output: &FieldSchema) -> Result<(), Rejection> {
    let Ok(dim) = given.parse::<i64>() else {
        let detail = format!("dimension [{}] provided in Function params is not a valid int", inserted(given));
        return Err(Rejection::invalid(detail));
    };
    // The field's own check reports a missing dimension.
    let declared = params::get(&output.type_params, DIM).and_then(|declared| declared.parse::<i64>().ok());
    match declared {
        Some(declared) if dim != 0 && dim != declared => Err(Rejection::invalid(format!(
            "function output field:[{}]'s dimension [{declared}] does not match the dimension [{dim}] provided in \
             Function params",
            output.name
        ))),
        _ => Ok(()),
    }
}

fn check_required(provider: &str, function: &FunctionSchema) -> Result<(), Rejection> {
    let value = |key| param(function, key).unwrap_or_default();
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
        "tei" if !is_link(value("endpoint")) => {
            Rejection::invalid(format!("endpoint: [{}] is not a valid http/https link", inserted(value("endpoint"))))
        }
        _ => return Ok(()),
    })
}

fn is_link(endpoint: &str) -> bool {
    let Some((scheme, rest)) = endpoint.split_once("://") else { return false };
    let has_host = !rest.is_empty() && !rest.starts_with('/');
    has_host && ["http", "https"].contains(&scheme.to_lowercase().as_str())
}
