//! Validation of passwords and of names of users, roles, objects, privileges and groups, with Milvus' error texts.

use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::{Limits, MAX_NAME_BYTES};
use roost_state_machine::state::View;
use roost_state_machine::state::access::ANY;
use roost_state_machine::state::catalog::name::for_error;
use roost_state_machine::state::engine::limits::MAX_DESCRIPTION_BYTES;

/// Ignores a validation error if the name already exists: it may predate a settings change, or come from an import.
pub fn unless_exists(
    result: Result<(), Rejection>,
    metastore: &Metastore,
    exists: impl FnOnce(&View<'_>) -> Result<bool, CallError>,
) -> Result<(), Rejection> {
    result.or_else(|error| match metastore.local_view().and_then(|view| exists(&view)) {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(error),
    })
}

pub fn validate_user(name: &str, limits: &Limits) -> Result<(), Rejection> {
    let name = name.trim();
    let max = limits.max_username_bytes;
    let Some(first) = name.chars().next() else { return Err(Rejection::invalid("username must be not empty")) };
    if name.len() > max {
        let length = name.len();
        return Err(Rejection::invalid(format!(
            "invalid username {name} with length {length}, the length of username must be less than {max}"
        )));
    }
    if !first.is_ascii_alphabetic() {
        // Milvus prints the first byte as a character of Latin-1.
        let first = name.bytes().next().map_or(first, char::from);
        return Err(Rejection::invalid(format!(
            "invalid user name {name}, the first character must be a letter, but got {first}"
        )));
    }
    match name.bytes().find(|byte| !byte.is_ascii_alphanumeric() && !matches!(byte, b'_' | b'.' | b'-')) {
        None => Ok(()),
        // Milvus formats the byte with Go's `%s`.
        Some(invalid) => Err(Rejection::invalid(format!(
            "invalid user name {name}, username must contain only numbers, letters, underscores, dots, and hyphens, \
             but got %!s(uint8={invalid})"
        ))),
    }
}

pub fn validate_password(password: &[u8], limits: &Limits) -> Result<(), Rejection> {
    let min = limits.min_password_bytes;
    let max = limits.max_password_bytes;
    match password.len() {
        length if (min..=max).contains(&length) => Ok(()),
        length => Err(Rejection::ParameterOutOfRange {
            value: length.to_string(),
            lower: min.to_string(),
            upper: max.to_string(),
            detail: "invalid password length".into(),
        }),
    }
}

pub fn validate_user_description(text: &str) -> Result<(), Rejection> {
    match text.len() {
        0..=MAX_DESCRIPTION_BYTES => Ok(()),
        length => Err(Rejection::invalid(format!(
            "invalid user description with length {length}, the length of user description must be less than or equal \
             to {MAX_DESCRIPTION_BYTES}"
        ))),
    }
}

pub fn validate_role_description(text: &str) -> Result<(), Rejection> {
    match text.len() {
        0..=MAX_DESCRIPTION_BYTES => Ok(()),
        length => Err(Rejection::ParameterOutOfRange {
            value: length.to_string(),
            lower: "0".into(),
            upper: MAX_DESCRIPTION_BYTES.to_string(),
            detail: "the length of role description must be not greater than limit".into(),
        }),
    }
}

pub fn role(name: &str, limits: &Limits) -> Result<(), Rejection> {
    validate_name("role name", name, &limits.role_name_chars)
}

pub fn validate_snapshot(name: &str, limits: &Limits) -> Result<(), Rejection> {
    validate_name("snapshot name", name, &limits.name_chars)
}

pub fn validate_object_type(name: &str, limits: &Limits) -> Result<(), Rejection> {
    validate_name("ObjectType", name, &limits.name_chars)
}

pub fn validate_object(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { validate_name("object name", name, &limits.name_chars) }
}

pub fn validate_privilege(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { validate_name("Privilege", name, &limits.name_chars) }
}

/// Validates the collection name of a grant, which may be `*`.
pub fn collection(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { validate_name("collection name", name, &limits.name_chars) }
}

/// The literal `%s` is intended: Milvus prepends the name to these messages instead of substituting it.
pub fn validate_group(name: &str) -> Result<(), Rejection> {
    let invalid = |detail: &str| Rejection::PrivilegeGroupInvalidName { detail: detail.into() };
    Err(match find_violation(name, |_| false) {
        None => return Ok(()),
        Some(Violation::Empty) => invalid("privilege group name should not be empty"),
        Some(Violation::TooLong) => invalid("the length of a privilege group name %s must be less than %s characters")
            .context(format!("{}->{MAX_NAME_BYTES}", for_error(name))),
        Some(Violation::BadFirstByte(_)) => {
            invalid("the first character of a privilege group name %s must be an underscore or letter").context(name)
        }
        Some(Violation::BadByte(..)) => {
            let name = trim_for_error(name);
            Rejection::invalid(format!("privilege group name {name} can only contain numbers, letters and underscores"))
        }
    })
}

/// `allowed` lists the characters that are permitted in addition to letters, digits and underscores.
fn validate_name(label: &str, name: &str, allowed: &str) -> Result<(), Rejection> {
    let name = name.trim();
    match find_violation(name, |byte| byte.is_ascii() && allowed.contains(char::from(byte))) {
        None => Ok(()),
        Some(Violation::Empty) => Err(Rejection::ParameterUnexpected {
            expected: "not empty".into(),
            actual: name.into(),
            detail: format!("{label} should be not empty"),
        }),
        Some(Violation::TooLong) => Err(Rejection::ParameterOutOfRange {
            value: name.len().to_string(),
            lower: "0".into(),
            upper: MAX_NAME_BYTES.to_string(),
            detail: format!("the length of {label} must be not greater than limit"),
        }),
        // Milvus prints the bytes as numbers.
        Some(Violation::BadFirstByte(first)) => Err(Rejection::ParameterUnexpected {
            expected: u32::from('_').to_string(),
            actual: first.to_string(),
            detail: format!("the first character of {label} must be an underscore or letter"),
        }),
        Some(Violation::BadByte(invalid, index)) => {
            // Milvus prints the byte as a character of Latin-1.
            let invalid = char::from(invalid).to_string();
            Err(Rejection::invalid(format!(
                "{label} can only contain numbers, letters, underscores, and allowed characters ({allowed}), found {} \
                 at {index}",
                trim_for_error(&invalid)
            )))
        }
    }
}

enum Violation {
    Empty,
    TooLong,
    BadFirstByte(u8),
    BadByte(u8, usize),
}

fn find_violation(name: &str, allowed: impl Fn(u8) -> bool) -> Option<Violation> {
    match name.bytes().next() {
        None => Some(Violation::Empty),
        Some(_) if name.len() > MAX_NAME_BYTES => Some(Violation::TooLong),
        Some(first) if !first.is_ascii_alphabetic() && first != b'_' => Some(Violation::BadFirstByte(first)),
        Some(_) => {
            let is_invalid =
                |(_, byte): &(usize, u8)| !byte.is_ascii_alphanumeric() && *byte != b'_' && !allowed(*byte);
            name.bytes().enumerate().find(is_invalid).map(|(index, byte)| Violation::BadByte(byte, index))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users() {
        let limits = Limits::default();
        for name in ["a", "Alice_2", "a.b-c", &"u".repeat(32)] {
            assert_eq!(validate_user(name, &limits), Ok(()), "{name}");
        }
        for (name, text) in [
            ("", "username must be not empty"),
            ("  ", "username must be not empty"),
            (&*"u".repeat(33), "with length 33, the length of username must be less than 32"),
            ("1a", "invalid user name 1a, the first character must be a letter, but got 1"),
            ("_a", "the first character must be a letter, but got _"),
            ("a b", "underscores, dots, and hyphens, but got %!s(uint8=32): invalid parameter"),
            ("größe", "but got %!s(uint8=195)"),
            ("é", "the first character must be a letter, but got Ã"),
        ] {
            let error = validate_user(name, &limits).unwrap_err();
            assert_eq!(error.code(), 1100);
            assert!(error.reason().contains(text), "{error}");
        }
    }

    #[test]
    fn passwords() {
        let limits = Limits::default();
        assert_eq!(validate_password(b"123456", &limits), Ok(()));
        assert_eq!(validate_password(&[b'x'; 72], &limits), Ok(()));
        for invalid in [&b"12345"[..], b"", &[b'x'; 73]] {
            let error = validate_password(invalid, &limits).unwrap_err();
            assert!(error.reason().starts_with("invalid password length: invalid parameter["), "{error}");
        }
    }

    #[test]
    fn descriptions_are_short() {
        let text = "d".repeat(1025);
        let reason = validate_user_description(&text).unwrap_err().reason();
        assert!(
            reason.starts_with("invalid user description with length 1025, the length of user description"),
            "{reason}"
        );
        assert_eq!(
            validate_role_description(&text).unwrap_err().reason(),
            "the length of role description must be not greater than limit: invalid parameter[1025 out of range 0 <= \
             value <= 1024]"
        );
        assert_eq!((validate_user_description(&text[1..]), validate_role_description(&text[1..])), (Ok(()), Ok(())));
    }

    #[test]
    fn roles_objects_and_groups() {
        let limits = Limits::default();
        let role = |name: &str| super::role(name, &limits);
        let collection = |name: &str| super::collection(name, &limits);
        for name in ["r", "_r", "r$1", " r "] {
            assert_eq!(role(name), Ok(()), "{name}");
        }
        let error_of = |result: Result<(), Rejection>| {
            let error = result.unwrap_err();
            (error.code(), error.reason())
        };
        let first = "the first character of role name must be an underscore or letter";
        assert_eq!(error_of(role("1r")), (1100, format!("{first}: invalid parameter[expected=95][actual=49]")));
        assert_eq!(
            error_of(role("")).1,
            "role name should be not empty: invalid parameter[expected=not empty][actual=]"
        );
        assert!(
            error_of(role("a-b"))
                .1
                .starts_with("role name can only contain numbers, letters, underscores, and allowed")
        );
        assert!(
            error_of(role(&"r".repeat(256))).1.starts_with("the length of role name must be not greater than limit")
        );
        assert_eq!((validate_object("*", &limits), validate_privilege("*", &limits)), (Ok(()), Ok(())));
        assert!(error_of(role("a b")).1.ends_with("characters ($), found  at 1: invalid parameter"));
        let empty = "collection name should be not empty: invalid parameter[expected=not empty][actual=]";
        assert_eq!((error_of(collection("")).1.as_str(), collection("*")), (empty, Ok(())));
        assert_eq!((validate_group("g_1"), validate_group(" g ").is_err()), (Ok(()), true));
        let invalid = "invalid privilege group name[privilegeGroup=";
        assert_eq!(error_of(validate_group("")), (1402, format!("{invalid}privilege group name should not be empty]")));
        let first = "the first character of a privilege group name %s must be an underscore or letter";
        assert_eq!(error_of(validate_group("1")), (1402, format!("1: {invalid}{first}]")));
        let long = "g".repeat(256);
        let length = "the length of a privilege group name %s must be less than %s characters";
        assert_eq!(error_of(validate_group(&long)), (1402, format!("{long}->255: {invalid}{length}]")));
        assert_eq!(error_of(validate_group("a$")).0, 1100);
        assert!(error_of(role("é")).1.ends_with("[actual=195]"));
    }
}
