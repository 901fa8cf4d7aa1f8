//! Paths within a JSON field, as users write them: `field["key"][0]`, or `key["inner"]` for a key of the dynamic field.
//!
//! Milvus parses a path with the grammar of its query language, and returns that parser's errors. This module
//! reproduces the common error messages.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};

/// The tokens with which an expression may start, in the order of Milvus' grammar.
const START_TOKENS: &str = "'(', '[', '{', EXISTS, TEXTMATCH, PHRASEMATCH, RANDOMSAMPLE, ISO, '+', '-', '~', NOT, \
    EmptyArray, JSONContains, JSONContainsAll, JSONContainsAny, ArrayContains, ArrayContainsAll, ArrayContainsAny, \
    ArrayLength, STEuqals, STTouches, STOverlaps, STCrosses, STContains, STIntersects, STWithin, STDWithin, \
    BooleanConstant, IntegerConstant, FloatingConstant, Identifier, '$meta', StringLiteral, JSONIdentifier";
/// Operators and punctuation that no expression starts with. Longer ones come first.
const NON_START_TOKENS: [&str; 22] = [
    "**", "<<", ">>", "<=", ">=", "==", "!=", "&&", "||", "/", "*", "%", "<", ">", "=", "&", "|", "^", ")", "]", "}",
    ",",
];

/// A parsed path.
struct JsonPath<'t> {
    /// The name before the first bracket.
    root: &'t str,
    /// The contents of each pair of brackets: a quoted key or an array index.
    subscripts: Vec<&'t str>,
}

/// Converts the path to a JSON pointer such as `/key/0`, which distinguishes the indexes of one field. The pointer is
/// empty for the whole field.
pub(crate) fn normalize(text: &str, field: &FieldSchema, schema: &CollectionSchema) -> Result<String, Rejection> {
    let parse_error = |cause| Rejection::QueryPlan { detail: format!("cannot parse identifier: {text}"), cause };
    let wrap_error = |cause| parse_error(Some(Box::new(cause)));
    let JsonPath { root, subscripts } = match parse(text) {
        Ok(path) => path,
        Err(None) => return Err(parse_error(None)),
        Err(Some(detail)) => return Err(wrap_error(Rejection::QueryPlan { detail, cause: None })),
    };
    let declared = schema.fields.iter().find(|other| other.name == root);
    // An undeclared name is a key of the dynamic field.
    let root_field = declared.or_else(|| schema.fields.iter().find(|other| other.is_dynamic));
    let root_field = root_field.ok_or_else(|| wrap_error(Rejection::invalid(format!("field {root} not exist"))))?;
    let data_type = DataType::try_from(root_field.data_type).unwrap_or_default();
    if !subscripts.is_empty() && !matches!(data_type, DataType::Json | DataType::Array) {
        let detail = format!("{} data type not supported accessed with []", data_type.as_str_name());
        return Err(wrap_error(Rejection::invalid(detail)));
    }
    let mut keys: Vec<&str> = declared.is_none().then_some(root).into_iter().collect();
    for subscript in subscripts {
        let is_quoted = subscript.starts_with(['"', '\'']);
        let key = if is_quoted { subscript.get(1..subscript.len() - 1).unwrap_or_default() } else { subscript };
        if key.is_empty() {
            return Err(wrap_error(Rejection::invalid(format!("invalid identifier: {text}"))));
        }
        keys.push(key);
    }
    if root_field.field_id != field.field_id {
        return Err(Rejection::invalid("fieldID not match with field name"));
    }
    Ok(keys.iter().map(|key| format!("/{}", key.replace('~', "~0").replace('/', "~1"))).collect())
}

/// Returns the first key of a JSON pointer.
pub(crate) fn first_key(pointer: &str) -> String {
    let path = pointer.strip_prefix('/').unwrap_or(pointer);
    path.split('/').next().unwrap_or_default().replace("~1", "/").replace("~0", "~")
}

/// Parses a path. The error holds the message of Milvus' parser in the cases where Milvus reports one.
fn parse(text: &str) -> Result<JsonPath<'_>, Option<String>> {
    let start = text.trim_start();
    let column = text.chars().count() - start.chars().count();
    if let Some(token) = NON_START_TOKENS.iter().find(|token| start.starts_with(**token)) {
        return Err(Some(format!("line 1:{column} mismatched input '{token}' expecting {{{START_TOKENS}}}")));
    }
    let root = parse_identifier(start).ok_or(None)?;
    let mut subscripts = Vec::new();
    let mut rest = start.get(root.len()..).unwrap_or_default();
    while let Some((subscript, tail)) = parse_subscript(rest) {
        subscripts.push(subscript);
        rest = tail;
    }
    match rest.trim_start().chars().next() {
        None => Ok(JsonPath { root, subscripts }),
        // These tokens cannot follow an identifier. An operator can, and leads to a different error message.
        Some('[' | ']' | '(' | ')' | '{' | '}' | ',') => Err(Some(format!("invalid expression: {text}"))),
        Some(next) if next.is_ascii_alphanumeric() || next == '_' => Err(Some(format!("invalid expression: {text}"))),
        Some(_) => Err(None),
    }
}

/// Returns the identifier at the start of `text`.
fn parse_identifier(text: &str) -> Option<&str> {
    const DYNAMIC: &str = "$meta";
    if text.starts_with(DYNAMIC) {
        return Some(DYNAMIC);
    }
    let end = text.find(|c: char| c != '_' && !c.is_ascii_alphanumeric()).unwrap_or(text.len());
    text.get(..end).filter(|name| name.starts_with(|c: char| c == '_' || c.is_ascii_alphabetic()))
}

/// Parses a leading `[...]`. Returns its contents and the remaining text.
fn parse_subscript(text: &str) -> Option<(&str, &str)> {
    let inner = text.strip_prefix('[')?;
    let length = match inner.chars().next()? {
        quote @ ('"' | '\'') => quoted_len(inner, quote)?,
        _ => inner.find(|c: char| !c.is_ascii_digit()).filter(|length| *length > 0)?,
    };
    let (subscript, rest) = inner.split_at_checked(length)?;
    Some((subscript, rest.strip_prefix(']')?))
}

/// Returns the length of the leading string literal, including its quotes. A backslash escapes the next character.
fn quoted_len(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    while let Some((offset, character)) = characters.next() {
        match character {
            '\\' => drop(characters.next()?),
            end if end == quote => return Some(offset + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::schema::DataType;

    use super::*;

    fn schema() -> CollectionSchema {
        let field = |id, name: &str, data_type: DataType| FieldSchema {
            field_id: id,
            name: name.into(),
            data_type: data_type.into(),
            is_dynamic: name == "$meta",
            ..FieldSchema::default()
        };
        let fields = vec![
            field(100, "id", DataType::Int64),
            field(101, "doc", DataType::Json),
            field(102, "$meta", DataType::Json),
        ];
        CollectionSchema { fields, ..CollectionSchema::default() }
    }

    #[test]
    fn paths_have_a_normal_form() {
        let schema = schema();
        let doc = &schema.fields[1];
        let dynamic = &schema.fields[2];
        for (text, field, expected) in [
            ("doc", doc, ""),
            (r#"doc["a/b"]"#, doc, "/a~1b"),
            (r#"doc["a"]["b"]"#, doc, "/a/b"),
            (r#"doc["~1"]"#, doc, "/~01"),
            (r#"doc["a"]"#, doc, "/a"),
            (r#"doc['a']["b c"][3]"#, doc, "/a/b c/3"),
            // Escapes are kept verbatim, as they are in queries.
            (r#"doc["a\"b"]"#, doc, r#"/a\"b"#),
            ("color", dynamic, "/color"),
            (r#"color["x"]"#, dynamic, "/color/x"),
            (r#"$meta["color"]"#, dynamic, "/color"),
        ] {
            assert_eq!(normalize(text, field, &schema).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_paths_are_rejected_with_the_text_of_the_parser() {
        let schema = schema();
        let doc = &schema.fields[1];
        let error_for = |text: &str| {
            let rejection = normalize(text, doc, &schema).unwrap_err();
            (rejection.code(), rejection.reason())
        };
        let expecting = format!("expecting {{{START_TOKENS}}}: query plan failed");
        for (text, reason) in [
            ("", "query plan failed".to_owned()),
            ("1", "query plan failed".to_owned()),
            ("/", format!("line 1:0 mismatched input '/' {expecting}")),
            ("  /a/b", format!("line 1:2 mismatched input '/' {expecting}")),
            ("**", format!("line 1:0 mismatched input '**' {expecting}")),
            ("doc[a]", "invalid expression: doc[a]: query plan failed".to_owned()),
            ("doc[\"a\"", "invalid expression: doc[\"a\": query plan failed".to_owned()),
            ("doc[\"a\"]x", "invalid expression: doc[\"a\"]x: query plan failed".to_owned()),
            ("doc == 1", "query plan failed".to_owned()),
            ("doc['']", "invalid identifier: doc['']: invalid parameter".to_owned()),
            ("color", "field color not exist: invalid parameter".to_owned()),
            ("id[0]", "Int64 data type not supported accessed with []: invalid parameter".to_owned()),
        ] {
            let mut strict = schema.clone();
            strict.fields.retain(|field| !field.is_dynamic);
            let rejection = normalize(text, doc, &strict).unwrap_err();
            assert_eq!(
                (rejection.code(), rejection.reason()),
                (2201, format!("cannot parse identifier: {text}: {reason}"))
            );
        }
        for text in ["id", "color"] {
            assert_eq!(error_for(text), (1100, "fieldID not match with field name: invalid parameter".to_owned()));
        }
    }

    #[test]
    fn the_first_key_is_shown_as_it_was_written() {
        assert_eq!(
            (first_key("/a~1b/0").as_str(), first_key("/~01").as_str(), first_key("").as_str()),
            ("a/b", "~1", "")
        );
    }
}
