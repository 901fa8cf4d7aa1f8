//! Detects the schema file format of Roost 0.2. That version ignored unknown top-level keys, so a file in its format is
//! never rejected because of them.
#![allow(dead_code, reason = "only the form is checked")]

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Deserialize)]
struct Schema {
    description: Option<String>,
    dynamic_field: Option<bool>,
    fields: Vec<Field>,
    functions: Option<Vec<Function>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Field {
    name: String,
    id: Option<i64>,
    r#type: String,
    element_type: Option<String>,
    description: Option<String>,
    attributes: Option<Vec<String>>,
    params: Option<BTreeMap<String, IgnoredAny>>,
    default: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Function {
    name: String,
    id: Option<i64>,
    r#type: String,
    inputs: Vec<String>,
    outputs: Vec<String>,
    params: Option<BTreeMap<String, IgnoredAny>>,
}

pub fn matches(text: &str) -> bool {
    serde_json::from_str::<Schema>(text).is_ok()
}
