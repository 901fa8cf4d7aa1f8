//! Validation of names: allowed characters and lengths. Each kind of name has Milvus' own error text.

use std::collections::BTreeSet;

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MAX_NAME_BYTES, NAMES_PER_REQUEST_MAX};
use roost_state_machine::pb::schema::CollectionSchema;
pub use roost_state_machine::state::catalog::name::{check_alias, check_collection, check_database, check_partition};
use roost_state_machine::state::catalog::system_field::{ROW_ID_FIELD, TIMESTAMP_FIELD, VIRTUAL_KEY_FIELD};

/// Keywords of Milvus' expression language, also reserved in upper case. They would shadow a field of the same name.
const KEYWORDS: [&str; 20] = [
    "like",
    "exists",
    "and",
    "or",
    "not",
    "in",
    "json_contains",
    "json_contains_all",
    "json_contains_any",
    "array_contains",
    "array_contains_all",
    "array_contains_any",
    "array_length",
    "true",
    "True",
    "false",
    "False",
    "text_match",
    "phrase_match",
    "random_sample",
];

/// The rule that a name violates.
enum NameError {
    Empty,
    TooLong,
    FirstCharacter,
    Character,
}

/// Allows letters, digits, underscores and `extra_chars`. The first character must be a letter or an underscore.
fn check(name: &str, extra_chars: &[char]) -> Result<(), NameError> {
    let Some(first) = name.chars().next() else {
        return Err(NameError::Empty);
    };
    if name.len() > MAX_NAME_BYTES {
        return Err(NameError::TooLong);
    }
    if first != '_' && !first.is_ascii_alphabetic() {
        return Err(NameError::FirstCharacter);
    }
    let allowed = |c: char| c == '_' || c.is_ascii_alphanumeric() || extra_chars.contains(&c);
    if name.chars().all(allowed) { Ok(()) } else { Err(NameError::Character) }
}

/// Checks an index name. Brackets are allowed, because the default is the field name, which may be `struct[member]`.
pub fn check_index_name(name: &str) -> Result<(), Rejection> {
    let prefix = format!("Invalid index name: {name}.");
    check(name, &['[', ']']).or_else(|err| {
        Err(Rejection::invalid(match err {
            NameError::Empty => return Ok(()),
            NameError::TooLong => {
                format!("{prefix} The length of a index name must be less than {MAX_NAME_BYTES} characters.")
            }
            NameError::FirstCharacter => {
                format!("{prefix} The first character of a index name must be an underscore or letter.")
            }
            NameError::Character => {
                format!("{prefix} Index name can only contain numbers, letters, and underscores.")
            }
        }))
    })
}

/// Checks the name of a field or a struct member. Like Milvus, ignores surrounding whitespace.
fn check_field_name(name: &str) -> Result<(), Rejection> {
    let name = name.trim();
    let prefix = format!("Invalid field name: {name}.");
    let invalid = |detail: String| Rejection::FieldInvalidName { field: name.to_owned(), detail };
    check(name, &[]).map_err(|err| {
        invalid(match err {
            NameError::Empty => "field name should not be empty".to_owned(),
            NameError::TooLong => {
                format!("{prefix} The length of a field name must be less than {MAX_NAME_BYTES} characters.")
            }
            NameError::FirstCharacter => {
                format!("{prefix} The first character of a field name must be an underscore or letter.")
            }
            NameError::Character => {
                format!("{prefix} Field name can only contain numbers, letters, and underscores.")
            }
        })
    })?;
    if KEYWORDS.iter().any(|word| name == *word || name == word.to_ascii_uppercase()) {
        return Err(invalid(format!("{prefix} {name} is keyword in milvus.")));
    }
    Ok(())
}

/// Checks the name of a new field, struct field or member. Some Milvus 3.0 keywords are case-insensitive.
pub(super) fn check_new_field(name: &str, limits: &Limits) -> Result<(), Rejection> {
    check_field_name(name)?;
    super::bounds::check_untrimmed_len(name)?;
    let name = name.trim();
    let is_operator = ["like", "and", "or", "not", "in"].iter().any(|word| name.eq_ignore_ascii_case(word));
    let is_null = name.eq_ignore_ascii_case("null");
    if (is_operator && limits.operators_in_any_case) || (is_null && limits.dialect.is_v3()) {
        let detail = format!("Invalid field name: {name}. {name} is keyword in milvus.");
        return Err(Rejection::FieldInvalidName { field: name.to_owned(), detail });
    }
    check_name_len("field", name, limits)
}

/// Rejects the names that Milvus 3.0 reserves at every nesting level. Expects unqualified struct member names.
pub(super) fn check_no_reserved(schema: &CollectionSchema) -> Result<(), Rejection> {
    let reserved = [ROW_ID_FIELD, TIMESTAMP_FIELD, VIRTUAL_KEY_FIELD];
    let Some(name) = all_names(schema).find(|name| reserved.contains(&name.as_str())) else { return Ok(()) };
    let detail = format!("field name {name:?} is reserved for internal use and cannot be used in user schemas");
    Err(Rejection::FieldInvalidName { field: name.clone(), detail })
}

fn all_names(schema: &CollectionSchema) -> impl Iterator<Item = &String> {
    let nested = schema
        .struct_array_fields
        .iter()
        .flat_map(|parent| std::iter::once(&parent.name).chain(parent.fields.iter().map(|member| &member.name)));
    schema.fields.iter().map(|field| &field.name).chain(nested)
}

/// Checks a new object's name against the configured length limit. Existing objects with longer names stay usable.
pub fn check_name_len(kind: &str, name: &str, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.max_name_bytes;
    // Names above the hard limit are left to the check for each kind of name, which has its own message.
    if name.len() > max && name.len() <= MAX_NAME_BYTES {
        let detail = format!("Invalid {kind} name: {name}. The length of a name must not exceed {max} characters");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// Limits the number of names in one request.
pub fn check_name_count(names: &[String]) -> Result<(), Rejection> {
    match names.len() {
        0..=NAMES_PER_REQUEST_MAX => Ok(()),
        count => {
            let detail = format!("{count} names in one request, at most {NAMES_PER_REQUEST_MAX} are looked up");
            Err(Rejection::ParameterTooLarge { detail })
        }
    }
}

pub(super) fn check_description(text: &str, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.max_description_bytes;
    if text.len() > max {
        let detail = format!("the length of a collection description must not exceed {max} bytes");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// Checks that all field names are unique. Expects qualified struct member names (`struct[member]`).
pub(super) fn check_no_duplicates(schema: &CollectionSchema) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    for name in all_names(schema) {
        if !seen.insert(name) {
            return Err(Rejection::invalid(format!("duplicated field name {name} found")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(result: Result<(), Rejection>) -> (i32, String) {
        let rejection = result.unwrap_err();
        (rejection.code(), rejection.reason())
    }

    #[test]
    fn collection_names() {
        for good in ["a", "_", "_a9", "A_b", &"x".repeat(255)] {
            check_collection(good).unwrap();
        }
        assert_eq!(
            rejection(check_collection("")),
            (1100, "collection name should not be empty: invalid parameter".into())
        );
        assert_eq!(
            rejection(check_collection("12-s")).1,
            "Invalid collection name: 12-s. the first character of a collection name must be an underscore or letter: \
             invalid parameter"
        );
        assert_eq!(
            rejection(check_collection("a-b")).1,
            "Invalid collection name: a-b. collection name can only contain numbers, letters and underscores: \
             invalid parameter"
        );
        assert!(rejection(check_collection(&"x".repeat(256))).1.contains("must be less than 255 characters"));
        assert!(check_collection("a b").is_err() && check_collection("é").is_err() && check_collection("a\0").is_err());
    }

    #[test]
    fn database_names() {
        check_database("db_1").unwrap();
        let expected =
            "database name can only contain numbers, letters and underscores: invalid database name[database=a.b]";
        assert_eq!(rejection(check_database("a.b")), (802, expected.into()));
        assert_eq!(
            rejection(check_database("")),
            (802, "database name couldn't be empty: invalid database name[database=]".into())
        );
    }

    #[test]
    fn partition_names_may_hold_hyphens_and_begin_with_digits() {
        for good in ["_default", "p-1", "2024-01"] {
            check_partition(good).unwrap();
        }
        for bad in ["", "-a", "a b", "a.b"] {
            assert!(rejection(check_partition(bad)).1.starts_with("Invalid partition name: "), "{bad}");
        }
    }

    #[test]
    fn field_names_must_not_be_keywords() {
        for good in ["likes", "Like", "json", "tRUE", " a "] {
            check_field_name(good).unwrap();
        }
        for bad in ["", "1a", "a-b", "$meta", "like", "LIKE", "TRUE", "True", "random_sample"] {
            assert_eq!(rejection(check_field_name(bad)).0, 1701, "{bad}");
        }
        assert_eq!(
            rejection(check_field_name("and")).1,
            "Invalid field name: and. and is keyword in milvus.: field name invalid[field=and]"
        );
    }
}
