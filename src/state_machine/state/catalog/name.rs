//! Name validation, with Milvus' error messages. Apply validates again, but services must reject invalid names before
//! proposing: older releases truncate long names in errors differently, so the nodes' states would diverge.

use std::fmt;

use unicode_normalization::char::is_combining_mark;

use crate::error::Rejection;
use crate::state::DEFAULT_DATABASE;
use crate::state::engine::limits::MAX_NAME_BYTES;

/// Maximum length of a name in an error. It is generous, because clients compare errors with the names they sent.
const MAX_ERROR_NAME_BYTES: usize = 4096;

/// The name of a collection or an alias for people: `database.name`. Many databases may have the same name.
#[derive(Clone, Copy, Debug)]
pub struct QualifiedName<'a> {
    database: &'a str,
    name: &'a str,
}

impl<'a> QualifiedName<'a> {
    /// `database` is empty if it is no longer known, as for a collection that was dropped long ago.
    pub fn new(database: &'a str, name: &'a str) -> Self {
        QualifiedName { database, name }
    }
}

impl fmt::Display for QualifiedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = if self.database.is_empty() { "?" } else { self.database };
        write!(f, "{database}.{}", self.name)
    }
}

/// Names match `^[A-Za-z_][A-Za-z0-9_]*$` and have at most 255 bytes.
pub fn check_collection(name: &str) -> Result<(), Rejection> {
    check_name_or_alias(name, "name")
}

/// The same rules as for a collection's name.
pub fn check_alias(name: &str) -> Result<(), Rejection> {
    check_name_or_alias(name, "alias")
}

/// Checks a collection's name or alias; `kind` names it in the messages.
fn check_name_or_alias(name: &str, kind: &str) -> Result<(), Rejection> {
    let detail = match find_fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => return Err(Rejection::invalid(format!("collection {kind} should not be empty"))),
        Some(Fault::TooLong) => {
            format!("the length of a collection {kind} must be less than {MAX_NAME_BYTES} characters")
        }
        Some(Fault::BadStart) => format!("the first character of a collection {kind} must be an underscore or letter"),
        Some(Fault::BadChar) => format!("collection {kind} can only contain numbers, letters and underscores"),
    };
    Err(Rejection::invalid(format!("Invalid collection {kind}: {}. {detail}", for_error(name))))
}

/// The same rules as for a collection's name.
pub fn check_database(name: &str) -> Result<(), Rejection> {
    let detail = match find_fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => "database name couldn't be empty".to_owned(),
        Some(Fault::TooLong) => format!("the length of a database name must be less than {MAX_NAME_BYTES} characters"),
        Some(Fault::BadStart) => "the first character of a database name must be an underscore or letter".to_owned(),
        Some(Fault::BadChar) => "database name can only contain numbers, letters and underscores".to_owned(),
    };
    Err(Rejection::DatabaseInvalidName { database: for_error(name).to_owned(), detail })
}

/// The same rules as for a collection's name.
pub fn check_resource_group(name: &str) -> Result<(), Rejection> {
    let detail = match find_fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => return Err(Rejection::missing("resource group name couldn't be empty")),
        Some(Fault::TooLong) => {
            format!("the length of a resource group name must be less than {MAX_NAME_BYTES} characters")
        }
        Some(Fault::BadStart) => {
            "the first character of a resource group name must be an underscore or letter".to_owned()
        }
        Some(Fault::BadChar) => "resource group name can only contain numbers, letters and underscores".to_owned(),
    };
    Err(Rejection::invalid(format!("Invalid resource group name {}. {detail}", for_error(name))))
}

/// Allows letters, digits, underscores and a non-leading `-`, up to 255 bytes, without surrounding whitespace.
pub fn check_partition(name: &str) -> Result<(), Rejection> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let detail = match name.chars().next() {
        None => "Partition name should not be empty.".to_owned(),
        Some(_) if name.len() > MAX_NAME_BYTES => {
            format!("The length of a partition name must be less than {MAX_NAME_BYTES} characters.")
        }
        Some(first) if !is_allowed(first) || first == '-' => {
            "The first character of a partition name must be an underscore or letter.".to_owned()
        }
        Some(_) if !name.chars().all(is_allowed) => {
            "Partition name can only contain numbers, letters and underscores.".to_owned()
        }
        Some(_) => return Ok(()),
    };
    Err(Rejection::invalid(format!("Invalid partition name: {}. {detail}", for_error(name))))
}

/// Like [`check_partition`], but allows surrounding whitespace, which is part of the name and counts toward its length.
pub fn check_padded_partition(name: &str) -> Result<(), Rejection> {
    check_partition(if name.len() > MAX_NAME_BYTES { name } else { name.trim() })
}

pub fn database_or_default(name: &str) -> &str {
    if name.is_empty() { DEFAULT_DATABASE } else { name }
}

enum Fault {
    Empty,
    TooLong,
    BadStart,
    BadChar,
}

fn find_fault(name: &str) -> Option<Fault> {
    let first = name.chars().next();
    match first {
        None => Some(Fault::Empty),
        Some(_) if name.len() > MAX_NAME_BYTES => Some(Fault::TooLong),
        Some(first) if !first.is_ascii_alphabetic() && first != '_' => Some(Fault::BadStart),
        Some(_) if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => Some(Fault::BadChar),
        Some(_) => None,
    }
}

/// Truncates a name for an error message, so that a huge invalid name does not end up in a stored reply.
pub fn for_error(name: &str) -> &str {
    truncate_to(name, MAX_ERROR_NAME_BYTES)
}

/// Truncates a name to just over the maximum valid length, for log lines and short messages.
pub fn truncate(name: &str) -> &str {
    truncate_to(name, MAX_NAME_BYTES + 1)
}

/// Escapes text for a rejection. Entries before apply version 11 hash the wording, and in their releases
/// `str::escape_debug` left a combining mark after the first character alone.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if !escaped.is_empty() && is_combining_mark(character) {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_debug());
        }
    }
    escaped
}

fn truncate_to(name: &str, max_bytes: usize) -> &str {
    let mut end = name.len().min(max_bytes);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    name.get(..end).unwrap_or_default()
}

/// Returns the name of a struct's subfield as clients know it: `member` for `parent[member]`.
pub fn subfield_name<'a>(parent: &str, member: &'a str) -> &'a str {
    let inner = member.strip_prefix(parent).and_then(|rest| rest.strip_prefix('[')?.strip_suffix(']'));
    inner.unwrap_or(member)
}
