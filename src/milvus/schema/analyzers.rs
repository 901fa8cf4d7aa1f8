//! Validates a field's analyzer settings: the flags must be consistent and the JSON parameters well-formed. Only a
//! Milvus node can validate the analyzer definitions themselves, which [`collect_analyzers`] extracts.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::MilvusDialect;
use roost_state_machine::pb::query::AnalyzerInfo;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::{
    ANALYZER_PARAMS, ENABLE_ANALYZER, ENABLE_MATCH, MULTI_ANALYZER_PARAMS,
};
use serde_json::{Map, Value};

use super::params;

/// Returns the non-default analyzers of these fields. Milvus validates only analyzers used for text match or BM25, but
/// a delegator instantiates all of them, and cannot load the collection if one is invalid.
pub fn collect_analyzers(fields: &[FieldSchema]) -> Vec<AnalyzerInfo> {
    let mut infos = Vec::new();
    for field in fields.iter().filter(|field| is_text(field) && may_be_analyzed(field)) {
        let info = |name, params| AnalyzerInfo { field: field.name.trim().to_owned(), name, params };
        for pair in &field.type_params {
            match pair.key.as_str() {
                ANALYZER_PARAMS => infos.push(info(String::new(), pair.value.clone())),
                MULTI_ANALYZER_PARAMS => {
                    infos.extend(
                        named_analyzers(&pair.value).into_iter().map(|(name, params)| info(name, params.to_string())),
                    );
                }
                _ => {}
            }
        }
    }
    infos
}

fn is_text(field: &FieldSchema) -> bool {
    matches!(field.data_type(), DataType::VarChar | DataType::String | DataType::Text)
}

/// Parses `enable_analyzer` case-insensitively, as Milvus' C++ engine does, although its Go code does not.
fn may_be_analyzed(field: &FieldSchema) -> bool {
    let mut flags = field.type_params.iter().filter(|pair| pair.key == ENABLE_ANALYZER);
    flags.any(|pair| params::parse_bool(&pair.value.trim().to_lowercase()) == Some(true))
}

/// Returns the analyzers in `multi_analyzer_params` by their names.
fn named_analyzers(json: &str) -> Map<String, Value> {
    match parse_object(json).ok().and_then(|mut parsed| parsed.remove("analyzers")) {
        Some(Value::Object(analyzers)) => analyzers,
        _ => Map::new(),
    }
}

/// Checks the analyzer settings of a top-level field whose text is analyzed.
pub(super) fn check(field: &FieldSchema, schema: &CollectionSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    let name = &field.name;
    let has_match = is_text(field) && params::is_enabled(field, ENABLE_MATCH);
    let always_check = dialect.is_v3() && is_text(field) && params::is_enabled(field, ENABLE_ANALYZER);
    if !has_match && !is_bm25_input(name, schema) && !always_check {
        return Ok(());
    }
    if !params::is_enabled(field, ENABLE_ANALYZER) {
        return Err(Rejection::invalid(format!(
            "field {name} which has enable_match or is input of BM25 function must also enable_analyzer"
        )));
    }
    let single = params::get(&field.type_params, ANALYZER_PARAMS);
    if let Some(json) = params::get(&field.type_params, MULTI_ANALYZER_PARAMS) {
        if has_match {
            return Err(Rejection::invalid(format!(
                "multi analyzer now only support for bm25, but now field {name} enable match"
            )));
        }
        if single.is_some() {
            return Err(Rejection::invalid(format!(
                "field {name} analyzer params should be none if has multi analyzer params"
            )));
        }
        return check_multi_analyzer(json, schema);
    }
    // An empty string selects the default analyzer.
    match single.filter(|json| !json.is_empty()) {
        Some(json) => parse_object(json).map(|_| ()),
        None => Ok(()),
    }
}

fn is_bm25_input(field: &str, schema: &CollectionSchema) -> bool {
    schema
        .functions
        .iter()
        .filter(|function| function.r#type == i32::from(FunctionType::Bm25))
        .any(|function| function.input_field_names.iter().any(|input| input == field))
}

fn parse_object(json: &str) -> Result<Map<String, Value>, Rejection> {
    super::embedded_json::parse(json)
        .map_err(|error| Rejection::invalid(format!("unmarshal analyzers failed: {error}")))
}

/// Checks `{"analyzers": {name: parameters}, "by_field": field, "alias": {value: name}}`. One analyzer must be named
/// `default`.
fn check_multi_analyzer(json: &str, schema: &CollectionSchema) -> Result<(), Rejection> {
    let parsed = parse_object(json)?;
    let by_field = parsed.get("by_field").ok_or_else(|| {
        Rejection::invalid("multi analyzer params now must set by_field to specify with field decide analyzer")
    })?;
    let Value::String(by_field) = by_field else {
        let detail = format!("multi analyzer params by_field must be string but now: {by_field}");
        return Err(Rejection::invalid(detail));
    };
    let Some(selector) = schema.fields.iter().find(|field| field.name == *by_field) else {
        let collection = &schema.name;
        let detail = format!("multi analyzer dependent field {by_field} not exist in collection {collection}");
        return Err(Rejection::invalid(detail));
    };
    if selector.data_type != i32::from(DataType::VarChar) {
        return Err(Rejection::invalid(format!(
            "multi analyzer params now only support by string field, but field {by_field} is not string"
        )));
    }
    if let Some(alias) = parsed.get("alias")
        && !alias.as_object().is_some_and(|names| names.values().all(Value::is_string))
    {
        return Err(Rejection::invalid(format!("multi analyzer alias must be string map but now: {alias}")));
    }
    let analyzers = parsed
        .get("analyzers")
        .ok_or_else(|| Rejection::invalid("multi analyzer params must set analyzers "))?
        .as_object()
        .ok_or_else(|| Rejection::invalid("unmarshal analyzers failed: not a JSON object"))?;
    if !analyzers.contains_key("default") {
        return Err(Rejection::invalid("multi analyzer must set default analyzer for all unknown value"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::common::KeyValuePair;
    use roost_state_machine::pb::schema::FunctionSchema;

    use super::*;

    fn validate(pairs: &[(&str, &str)], bm25: bool) -> Result<(), String> {
        let type_params =
            pairs.iter().map(|(key, value)| KeyValuePair { key: (*key).into(), value: (*value).into() }).collect();
        let varchar = i32::from(DataType::VarChar);
        let text = FieldSchema { name: "text".into(), data_type: varchar, type_params, ..FieldSchema::default() };
        let language = FieldSchema { name: "language".into(), data_type: varchar, ..FieldSchema::default() };
        let number = FieldSchema { name: "number".into(), data_type: DataType::Int64.into(), ..FieldSchema::default() };
        let mut schema = CollectionSchema { name: "c".into(), ..CollectionSchema::default() };
        schema.fields = vec![text.clone(), language, number];
        if bm25 {
            let function = FunctionSchema {
                r#type: FunctionType::Bm25.into(),
                input_field_names: vec!["text".into()],
                ..FunctionSchema::default()
            };
            schema.functions.push(function);
        }
        check(&text, &schema, MilvusDialect::Milvus2).map_err(|rejection| rejection.reason())
    }

    #[test]
    fn matching_and_bm25_need_an_analyzer() {
        let expected = "field text which has enable_match or is input of BM25 function must also enable_analyzer: \
                    invalid parameter";
        assert_eq!(validate(&[("enable_match", "true")], false), Err(expected.into()));
        assert_eq!(validate(&[], true), Err(expected.into()));
        validate(&[("enable_match", "true"), ("enable_analyzer", "true")], true).unwrap();
        validate(&[], false).unwrap();
    }

    #[test]
    fn several_analyzers_are_chosen_by_a_string_field_and_have_a_default() {
        let on = ("enable_analyzer", "true");
        let multi = |json: &str| validate(&[on, ("multi_analyzer_params", json)], true);
        multi(r#"{"by_field": "language", "analyzers": {"default": {}, "en": {}}, "alias": {"us": "en"}}"#).unwrap();
        for (json, part) in [
            ("[]", "unmarshal analyzers failed"),
            (r#"{"analyzers": {"default": {}}}"#, "must set by_field"),
            (r#"{"by_field": 1}"#, "by_field must be string but now: 1"),
            (r#"{"by_field": "none"}"#, "dependent field none not exist in collection c"),
            (r#"{"by_field": "number"}"#, "field number is not string"),
            (r#"{"by_field": "language", "alias": {"us": 1}}"#, "alias must be string map"),
            (r#"{"by_field": "language"}"#, "must set analyzers"),
            (r#"{"by_field": "language", "analyzers": 1}"#, "unmarshal analyzers failed"),
            (r#"{"by_field": "language", "analyzers": {"en": {}}}"#, "must set default analyzer"),
        ] {
            let reason = multi(json).unwrap_err();
            assert!(reason.contains(part), "{json}: {reason}");
        }
        let single = validate(&[on, ("analyzer_params", "{}"), ("multi_analyzer_params", "{}")], true);
        assert!(single.unwrap_err().contains("analyzer params should be none"));
        assert!(validate(&[on, ("analyzer_params", "{")], true).is_err());
    }
}
