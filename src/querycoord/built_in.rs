//! Recognizes analyzers that every Milvus 2.6 node can create because they need no dictionary, service or pattern. They
//! are only a subset of the valid analyzers, but let Roost create collections while no node is running.

use serde_json::{Map, Value};

const TEMPLATES: [&str; 3] = ["standard", "english", "chinese"];
const TOKENIZERS: [&str; 4] = ["standard", "whitespace", "jieba", "icu"];
const FILTERS: [&str; 6] = ["lowercase", "asciifolding", "alphanumonly", "cncharonly", "cnalphanumonly", "removepunct"];
const STEMMERS: [&str; 18] = [
    "arabic",
    "danish",
    "dutch",
    "english",
    "finnish",
    "french",
    "german",
    "greek",
    "hungarian",
    "italian",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "spanish",
    "swedish",
    "tamil",
    "turkish",
];

/// Whether these analyzer parameters are known to be valid without calling a node.
pub(super) fn is_built_in(params: &str) -> bool {
    let Ok(analyzer) = roost_milvus::schema::embedded_json::parse::<Map<String, Value>>(params) else {
        return params.is_empty();
    };
    if let Some(template) = analyzer.get("type") {
        return is_one_of(template, &TEMPLATES) && analyzer.get("stop_words").is_none_or(is_string_array);
    }
    let is_valid = |(key, value): (&String, &Value)| match key.as_str() {
        "tokenizer" => is_tokenizer(value),
        "filter" => value.as_array().is_some_and(|filters| filters.iter().all(is_filter)),
        _ => false,
    };
    analyzer.is_empty() || (analyzer.contains_key("tokenizer") && analyzer.iter().all(is_valid))
}

fn is_tokenizer(tokenizer: &Value) -> bool {
    match tokenizer.as_object() {
        Some(options) => options.len() == 1 && is_one_of(&tokenizer["type"], &TOKENIZERS),
        None => is_one_of(tokenizer, &TOKENIZERS),
    }
}

fn is_filter(filter: &Value) -> bool {
    match filter["type"].as_str() {
        Some("length") => filter["max"].as_u64().is_some_and(|max| max < u64::MAX),
        Some("stop") => is_string_array(&filter["stop_words"]),
        Some("stemmer") => filter["language"].as_str().is_some_and(|name| STEMMERS.contains(&&*name.to_lowercase())),
        _ => is_one_of(filter, &FILTERS),
    }
}

fn is_one_of(name: &Value, names: &[&str]) -> bool {
    name.as_str().is_some_and(|name| names.contains(&name))
}

fn is_string_array(list: &Value) -> bool {
    list.as_array().is_some_and(|items| items.iter().all(Value::is_string))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certainly_valid_is_built_in() {
        for params in [
            "",
            "{}",
            r#"{"type": "english", "stop_words": ["a"]}"#,
            r#"{"tokenizer": {"type": "jieba"}}"#,
            r#"{"tokenizer": "standard", "filter": ["lowercase", {"type": "length", "max": 9}]}"#,
            r#"{"tokenizer": "icu", "filter": [{"type": "stemmer", "language": "German"}]}"#,
        ] {
            assert!(is_built_in(params), "{params}");
        }
        for params in [
            "null",
            "{",
            r#"{"type": "german"}"#,
            r#"{"type": "english", "stop_words": "a"}"#,
            r#"{"tokenizer": "standrad"}"#,
            r#"{"tokenizer": {"type": "jieba", "mode": "x"}}"#,
            r#"{"tokenizer": {"type": "lindera", "dict_kind": "ipadic"}}"#,
            r#"{"filter": ["lowercase"]}"#,
            r#"{"tokenizer": "standard", "filters": []}"#,
            r#"{"tokenizer": "standard", "filter": "lowercase"}"#,
            r#"{"tokenizer": "standard", "filter": [{"type": "lowercase"}]}"#,
            r#"{"tokenizer": "standard", "filter": [{"type": "length", "max": -1}]}"#,
            r#"{"tokenizer": "standard", "filter": [{"type": "regex", "expr": "("}]}"#,
        ] {
            assert!(!is_built_in(params), "{params}");
        }
    }
}
