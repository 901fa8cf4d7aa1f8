//! Validates analyzers as a Milvus 2.6.20 node does, but only by the names of their parts. Roost's own list of names is
//! deliberately not used, so that tests catch errors in that list.

use roost_state_machine::pb::query::AnalyzerInfo;
use serde_json::Value;

/// Returns the error message for the first invalid analyzer.
pub fn first_error(infos: &[AnalyzerInfo]) -> Option<String> {
    infos.iter().find_map(|info| {
        let reason = check(&info.params).err()?;
        let name = if info.name.is_empty() { String::new() } else { format!(", name: {}", info.name) };
        Some(format!("validate analyzer failed for field: {}{name}, error: {reason}", info.field))
    })
}

fn check(params: &str) -> Result<(), String> {
    if params.is_empty() {
        return Ok(());
    }
    let analyzer: Value = serde_json::from_str(params).map_err(|error| error.to_string())?;
    let options = analyzer.as_object().ok_or("params should be a json map")?;
    if options.is_empty() {
        return Ok(());
    }
    if let Some(template) = options.get("type") {
        return match template.as_str() {
            Some("standard" | "chinese" | "english") => Ok(()),
            _ => Err(format!("unknown build-in analyzer type: {template}")),
        };
    }
    check_tokenizer(options.get("tokenizer").ok_or("tokenizer name or type must be set")?)?;
    if let Some(key) = options.keys().find(|key| *key != "tokenizer" && *key != "filter") {
        return Err(format!("unknown analyzer option key: {key}"));
    }
    let Some(filters) = options.get("filter") else { return Ok(()) };
    filters.as_array().ok_or("filter params should be array")?.iter().try_for_each(check_filter)
}

fn check_tokenizer(tokenizer: &Value) -> Result<(), String> {
    let name = tokenizer.as_str().or(tokenizer["type"].as_str()).ok_or("customized tokenizer must set type")?;
    match name {
        "standard" | "whitespace" | "jieba" | "icu" => Ok(()),
        "lindera" | "char_group" | "language_identifier" | "grpc" if tokenizer.is_object() => Ok(()),
        "lindera" | "char_group" | "language_identifier" | "grpc" => {
            Err(format!("{name} tokenizer must be customized"))
        }
        _ => Err(format!("unsupported tokenizer: {name}")),
    }
}

fn check_filter(filter: &Value) -> Result<(), String> {
    if let Some(name) = filter.as_str() {
        let built_in = ["lowercase", "asciifolding", "alphanumonly", "cncharonly", "cnalphanumonly", "removepunct"];
        return if built_in.contains(&name) { Ok(()) } else { Err(format!("filter not found :{name}")) };
    }
    let (name, required) = match filter["type"].as_str().ok_or("no type field in filter params")? {
        name @ "length" => (name, "max"),
        name @ "stop" => (name, "stop_words"),
        name @ "decompounder" => (name, "word_list"),
        name @ "stemmer" => (name, "language"),
        name @ "regex" => (name, "expr"),
        name => return Err(format!("unsupport filter type: {name}")),
    };
    filter
        .get(required)
        .or(filter.get(format!("{required}_file")))
        .map(drop)
        .ok_or_else(|| format!("the filter {name} needs {required}"))
}
