//! Validation of names: allowed characters and lengths. Each kind of name has Milvus' own error text.

use std::collections::BTreeSet;

use crate::error::Rejection;
use crate::limits::{Limits, MAX_NAME_BYTES, NAMES_PER_REQUEST_MAX};
use crate::pb::schema::CollectionSchema;
pub use crate::state::name::{alias_name, collection_name, database_name, partition_name};
use crate::state::system_field::{ROW_ID_FIELD, TIMESTAMP_FIELD, VIRTUAL_KEY_FIELD};

/// Keywords of Milvus' expression language, also reserved in upper case. A field with such a name would be hidden.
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
enum Fault {
    Empty,
    TooLong,
    FirstCharacter,
    Character,
}

/// Checks for letters, digits, underscores and the characters in `also`. The first character must not be a digit.
fn check(name: &str, also: &[char]) -> Result<(), Fault> {
    let Some(first) = name.chars().next() else {
        return Err(Fault::Empty);
    };
    if name.len() > MAX_NAME_BYTES {
        return Err(Fault::TooLong);
    }
    if first != '_' && !first.is_ascii_alphabetic() {
        return Err(Fault::FirstCharacter);
    }
    let allowed = |c: char| c == '_' || c.is_ascii_alphanumeric() || also.contains(&c);
    if name.chars().all(allowed) { Ok(()) } else { Err(Fault::Character) }
}

/// Checks the name of an index. It may contain brackets, because it defaults to the field's name, which has them for
/// members of struct fields.
pub fn index_name(name: &str) -> Result<(), Rejection> {
    let start = format!("Invalid index name: {name}.");
    check(name, &['[', ']']).or_else(|fault| {
        Err(Rejection::invalid(match fault {
            Fault::Empty => return Ok(()),
            Fault::TooLong => {
                format!("{start} The length of a index name must be less than {MAX_NAME_BYTES} characters.")
            }
            Fault::FirstCharacter => {
                format!("{start} The first character of a index name must be an underscore or letter.")
            }
            Fault::Character => {
                format!("{start} Index name can only contain numbers, letters, and underscores.")
            }
        }))
    })
}

/// Checks the name of a field or of a member of a struct field. Like Milvus, ignores surrounding blanks.
fn field_name(name: &str) -> Result<(), Rejection> {
    let name = name.trim();
    let start = format!("Invalid field name: {name}.");
    let invalid = |detail: String| Rejection::FieldInvalidName { field: name.to_owned(), detail };
    check(name, &[]).map_err(|fault| {
        invalid(match fault {
            Fault::Empty => "field name should not be empty".to_owned(),
            Fault::TooLong => {
                format!("{start} The length of a field name must be less than {MAX_NAME_BYTES} characters.")
            }
            Fault::FirstCharacter => {
                format!("{start} The first character of a field name must be an underscore or letter.")
            }
            Fault::Character => {
                format!("{start} Field name can only contain numbers, letters, and underscores.")
            }
        })
    })?;
    if KEYWORDS.iter().any(|word| name == *word || name == word.to_ascii_uppercase()) {
        return Err(invalid(format!("{start} {name} is keyword in milvus.")));
    }
    Ok(())
}

/// Checks the name of a new field, struct field or member. Milvus 3.0 has keywords that count in any case.
pub(super) fn new_field(name: &str, limits: &Limits) -> Result<(), Rejection> {
    field_name(name)?;
    super::bounds::check_padded(name)?;
    let name = name.trim();
    let is_keyword = |(word, counts): (&str, bool)| counts && name.eq_ignore_ascii_case(word);
    if [("null", limits.dialect.is_3()), ("like", limits.like_in_any_case)].into_iter().any(is_keyword) {
        let detail = format!("Invalid field name: {name}. {name} is keyword in milvus.");
        return Err(Rejection::FieldInvalidName { field: name.to_owned(), detail });
    }
    new_name("field", name, limits)
}

/// Rejects the names that Milvus 3.0 reserves at every level. Members of struct fields have their short names.
pub(super) fn no_reserved_fields(schema: &CollectionSchema) -> Result<(), Rejection> {
    let reserved = [ROW_ID_FIELD, TIMESTAMP_FIELD, VIRTUAL_KEY_FIELD];
    let Some(name) = all_names(schema).find(|name| reserved.contains(&name.as_str())) else { return Ok(()) };
    let detail = format!("field name {name:?} is reserved for internal use and cannot be used in user schemas");
    Err(Rejection::FieldInvalidName { field: name.clone(), detail })
}

fn all_names(schema: &CollectionSchema) -> impl Iterator<Item = &String> {
    let inside = schema
        .struct_array_fields
        .iter()
        .flat_map(|parent| std::iter::once(&parent.name).chain(parent.fields.iter().map(|member| &member.name)));
    schema.fields.iter().map(|field| &field.name).chain(inside)
}

/// Checks the name of a new object against the configured length. Objects that have longer names stay usable.
pub fn new_name(kind: &str, name: &str, limits: &Limits) -> Result<(), Rejection> {
    let most = limits.max_name_bytes;
    // The rules of each kind reject what no setting allows, with their own texts.
    if name.len() > most && name.len() <= MAX_NAME_BYTES {
        let detail = format!("Invalid {kind} name: {name}. The length of a name must not exceed {most} characters");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// Limits the number of names in one request.
pub fn not_too_many(names: &[String]) -> Result<(), Rejection> {
    match names.len() {
        0..=NAMES_PER_REQUEST_MAX => Ok(()),
        count => {
            let detail = format!("{count} names in one request, at most {NAMES_PER_REQUEST_MAX} are looked up");
            Err(Rejection::ParameterTooLarge { detail })
        }
    }
}

/// Checks the length of a collection's description.
pub(super) fn description(text: &str, limits: &Limits) -> Result<(), Rejection> {
    let most = limits.max_description_bytes;
    if text.len() > most {
        let detail = format!("the length of a collection description must not exceed {most} bytes");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// Checks that all names of fields differ. Members of struct fields have their long names.
pub(super) fn no_duplicate_fields(schema: &CollectionSchema) -> Result<(), Rejection> {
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

    fn refused(result: Result<(), Rejection>) -> (i32, String) {
        let rejection = result.unwrap_err();
        (rejection.code(), rejection.reason())
    }

    #[test]
    fn collection_names() {
        for good in ["a", "_", "_a9", "A_b", &"x".repeat(255)] {
            collection_name(good).unwrap();
        }
        assert_eq!(
            refused(collection_name("")),
            (1100, "collection name should not be empty: invalid parameter".into())
        );
        assert_eq!(
            refused(collection_name("12-s")).1,
            "Invalid collection name: 12-s. the first character of a collection name must be an underscore or letter: \
             invalid parameter"
        );
        assert_eq!(
            refused(collection_name("a-b")).1,
            "Invalid collection name: a-b. collection name can only contain numbers, letters and underscores: \
             invalid parameter"
        );
        assert!(refused(collection_name(&"x".repeat(256))).1.contains("must be less than 255 characters"));
        assert!(collection_name("a b").is_err() && collection_name("é").is_err() && collection_name("a\0").is_err());
    }

    #[test]
    fn database_names() {
        database_name("db_1").unwrap();
        let expected =
            "database name can only contain numbers, letters and underscores: invalid database name[database=a.b]";
        assert_eq!(refused(database_name("a.b")), (802, expected.into()));
        assert_eq!(
            refused(database_name("")),
            (802, "database name couldn't be empty: invalid database name[database=]".into())
        );
    }

    #[test]
    fn partition_names_may_hold_hyphens_and_begin_with_digits() {
        for good in ["_default", "p-1", "2024-01"] {
            partition_name(good).unwrap();
        }
        for bad in ["", "-a", "a b", "a.b"] {
            assert!(refused(partition_name(bad)).1.starts_with("Invalid partition name: "), "{bad}");
        }
    }

    #[test]
    fn field_names_must_not_be_keywords() {
        for good in ["likes", "Like", "json", "tRUE", " a "] {
            field_name(good).unwrap();
        }
        for bad in ["", "1a", "a-b", "$meta", "like", "LIKE", "TRUE", "True", "random_sample"] {
            assert_eq!(refused(field_name(bad)).0, 1701, "{bad}");
        }
        assert_eq!(
            refused(field_name("and")).1,
            "Invalid field name: and. and is keyword in milvus.: field name invalid[field=and]"
        );
    }
}
