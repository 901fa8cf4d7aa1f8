//! The rules for names, with Milvus' texts. Apply checks names again, but the services must reject invalid ones before
//! the log: members of older releases cut long names in the error earlier, so the stored replies would differ.

use super::DEFAULT_DATABASE;
use super::limits::MAX_NAME_BYTES;
use crate::error::Rejection;

/// Maximum length of a name in an error. Clients compare errors with the names that they sent, so only nonsense is cut.
const MAX_QUOTED_BYTES: usize = 4096;

/// Names match `^[A-Za-z_][A-Za-z0-9_]*$` and have at most 255 bytes.
pub fn collection_name(name: &str) -> Result<(), Rejection> {
    collections(name, "name")
}

/// The same rules as for a collection's name.
pub fn alias_name(name: &str) -> Result<(), Rejection> {
    collections(name, "alias")
}

/// Checks a collection's name or alias; `kind` names it in the messages.
fn collections(name: &str, kind: &str) -> Result<(), Rejection> {
    let fault = match fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => return Err(Rejection::invalid(format!("collection {kind} should not be empty"))),
        Some(Fault::Long) => format!("the length of a collection {kind} must be less than {MAX_NAME_BYTES} characters"),
        Some(Fault::First) => format!("the first character of a collection {kind} must be an underscore or letter"),
        Some(Fault::Rest) => format!("collection {kind} can only contain numbers, letters and underscores"),
    };
    Err(Rejection::invalid(format!("Invalid collection {kind}: {}. {fault}", quoted(name))))
}

/// The same rules as for a collection's name.
pub fn database_name(name: &str) -> Result<(), Rejection> {
    let detail = match fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => "database name couldn't be empty".to_owned(),
        Some(Fault::Long) => format!("the length of a database name must be less than {MAX_NAME_BYTES} characters"),
        Some(Fault::First) => "the first character of a database name must be an underscore or letter".to_owned(),
        Some(Fault::Rest) => "database name can only contain numbers, letters and underscores".to_owned(),
    };
    Err(Rejection::DatabaseInvalidName { database: quoted(name).to_owned(), detail })
}

/// The same rules as for a collection's name.
pub fn resource_group_name(name: &str) -> Result<(), Rejection> {
    let fault = match fault(name) {
        None => return Ok(()),
        Some(Fault::Empty) => return Err(Rejection::missing("resource group name couldn't be empty")),
        Some(Fault::Long) => {
            format!("the length of a resource group name must be less than {MAX_NAME_BYTES} characters")
        }
        Some(Fault::First) => "the first character of a resource group name must be an underscore or letter".to_owned(),
        Some(Fault::Rest) => "resource group name can only contain numbers, letters and underscores".to_owned(),
    };
    Err(Rejection::invalid(format!("Invalid resource group name {}. {fault}", quoted(name))))
}

/// Letters, digits and underscores, after the first character also `-`; at most 255 bytes and no surrounding blanks.
pub fn partition_name(name: &str) -> Result<(), Rejection> {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let fault = match name.chars().next() {
        None => "Partition name should not be empty.".to_owned(),
        Some(_) if name.len() > MAX_NAME_BYTES => {
            format!("The length of a partition name must be less than {MAX_NAME_BYTES} characters.")
        }
        Some(first) if !inner(first) || first == '-' => {
            "The first character of a partition name must be an underscore or letter.".to_owned()
        }
        Some(_) if !name.chars().all(inner) => {
            "Partition name can only contain numbers, letters and underscores.".to_owned()
        }
        Some(_) => return Ok(()),
    };
    Err(Rejection::invalid(format!("Invalid partition name: {}. {fault}", quoted(name))))
}

/// Like [`partition_name`], but allows surrounding blanks. They are part of the name, and count towards its length.
pub fn padded_partition_name(name: &str) -> Result<(), Rejection> {
    partition_name(if name.len() > MAX_NAME_BYTES { name } else { name.trim() })
}

/// Returns the default database for an empty name.
pub fn database_or_default(name: &str) -> &str {
    if name.is_empty() { DEFAULT_DATABASE } else { name }
}

enum Fault {
    Empty,
    Long,
    First,
    Rest,
}

fn fault(name: &str) -> Option<Fault> {
    let first = name.chars().next();
    match first {
        None => Some(Fault::Empty),
        Some(_) if name.len() > MAX_NAME_BYTES => Some(Fault::Long),
        Some(first) if !first.is_ascii_alphabetic() && first != '_' => Some(Fault::First),
        Some(_) if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => Some(Fault::Rest),
        Some(_) => None,
    }
}

/// Truncates the name for errors, so that a megabyte of nonsense does not become a stored reply.
pub fn quoted(name: &str) -> &str {
    clipped(name, MAX_QUOTED_BYTES)
}

/// Truncates the name for lines of a log.
pub fn shown(name: &str) -> &str {
    clipped(name, MAX_NAME_BYTES + 1)
}

fn clipped(name: &str, most: usize) -> &str {
    let mut end = name.len().min(most);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    name.get(..end).unwrap_or_default()
}

/// Returns the name of a struct field's member as clients know it: `member` for `parent[member]`.
pub fn of_member<'a>(parent: &str, member: &'a str) -> &'a str {
    let inner = member.strip_prefix(parent).and_then(|rest| rest.strip_prefix('[')?.strip_suffix(']'));
    inner.unwrap_or(member)
}
