//! Validation of passwords and of names of users, roles, objects, privileges and groups, with Milvus' error texts.

use crate::cluster::call_error::CallError;
use crate::cluster::metastore::Metastore;
use crate::error::{Rejection, inserted};
use crate::limits::{Limits, MAX_NAME_BYTES};
use crate::state::View;
use crate::state::access::ANY;
use crate::state::limits::MAX_DESCRIPTION_BYTES;
use crate::state::name::quoted;

/// Lets a name pass in spite of the rules if it exists. Settings change, and an import brings names of other rules.
pub fn unless_existing(
    checked: Result<(), Rejection>,
    metastore: &Metastore,
    exists: impl FnOnce(&View<'_>) -> Result<bool, CallError>,
) -> Result<(), Rejection> {
    checked.or_else(|refusal| match metastore.local_view().and_then(|view| exists(&view)) {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(refusal),
    })
}

pub fn user(name: &str, limits: &Limits) -> Result<(), Rejection> {
    let name = name.trim();
    let most = limits.max_username_bytes;
    let Some(first) = name.chars().next() else { return Err(Rejection::invalid("username must be not empty")) };
    if name.len() > most {
        let length = name.len();
        return Err(Rejection::invalid(format!(
            "invalid username {name} with length {length}, the length of username must be less than {most}"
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
        // Milvus formats the byte as if it were a text.
        Some(wrong) => Err(Rejection::invalid(format!(
            "invalid user name {name}, username must contain only numbers, letters, underscores, dots, and hyphens, \
             but got %!s(uint8={wrong})"
        ))),
    }
}

pub fn password(password: &[u8], limits: &Limits) -> Result<(), Rejection> {
    let (least, most) = (limits.min_password_bytes, limits.max_password_bytes);
    match password.len() {
        length if (least..=most).contains(&length) => Ok(()),
        length => Err(Rejection::ParameterOutOfRange {
            value: length.to_string(),
            lower: least.to_string(),
            upper: most.to_string(),
            detail: "invalid password length".into(),
        }),
    }
}

pub fn user_description(text: &str) -> Result<(), Rejection> {
    match text.len() {
        0..=MAX_DESCRIPTION_BYTES => Ok(()),
        length => Err(Rejection::invalid(format!(
            "invalid user description with length {length}, the length of user description must be less than or equal \
             to {MAX_DESCRIPTION_BYTES}"
        ))),
    }
}

pub fn role_description(text: &str) -> Result<(), Rejection> {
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
    plain("role name", name, &limits.role_name_chars)
}

pub fn snapshot(name: &str, limits: &Limits) -> Result<(), Rejection> {
    plain("snapshot name", name, &limits.name_chars)
}

pub fn object_type(name: &str, limits: &Limits) -> Result<(), Rejection> {
    plain("ObjectType", name, &limits.name_chars)
}

pub fn object(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { plain("object name", name, &limits.name_chars) }
}

pub fn privilege(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { plain("Privilege", name, &limits.name_chars) }
}

/// The name of a collection in a grant, or `*`.
pub fn collection(name: &str, limits: &Limits) -> Result<(), Rejection> {
    if name == ANY { Ok(()) } else { plain("collection name", name, &limits.name_chars) }
}

/// In most errors of Milvus, the name precedes the text, which has a place for it.
pub fn group(name: &str) -> Result<(), Rejection> {
    let refused = |detail: &str| Rejection::PrivilegeGroupInvalidName { detail: detail.into() };
    Err(match fault(name, |_| false) {
        None => return Ok(()),
        Some(Fault::Empty) => refused("privilege group name should not be empty"),
        Some(Fault::Long) => refused("the length of a privilege group name %s must be less than %s characters")
            .within(format!("{}->{MAX_NAME_BYTES}", quoted(name))),
        Some(Fault::First(_)) => {
            refused("the first character of a privilege group name %s must be an underscore or letter").within(name)
        }
        Some(Fault::Rest(..)) => {
            let name = inserted(name);
            Rejection::invalid(format!("privilege group name {name} can only contain numbers, letters and underscores"))
        }
    })
}

/// `allowed` has the characters besides letters, digits and underscores.
fn plain(what: &str, name: &str, allowed: &str) -> Result<(), Rejection> {
    let name = name.trim();
    match fault(name, |byte| byte.is_ascii() && allowed.contains(char::from(byte))) {
        None => Ok(()),
        Some(Fault::Empty) => Err(Rejection::ParameterUnexpected {
            expected: "not empty".into(),
            actual: name.into(),
            detail: format!("{what} should be not empty"),
        }),
        Some(Fault::Long) => Err(Rejection::ParameterOutOfRange {
            value: name.len().to_string(),
            lower: "0".into(),
            upper: MAX_NAME_BYTES.to_string(),
            detail: format!("the length of {what} must be not greater than limit"),
        }),
        // Milvus prints the bytes as numbers.
        Some(Fault::First(first)) => Err(Rejection::ParameterUnexpected {
            expected: u32::from('_').to_string(),
            actual: first.to_string(),
            detail: format!("the first character of {what} must be an underscore or letter"),
        }),
        Some(Fault::Rest(wrong, at)) => {
            // Milvus prints the byte as a character of Latin-1.
            let wrong = char::from(wrong).to_string();
            Err(Rejection::invalid(format!(
                "{what} can only contain numbers, letters, underscores, and allowed characters ({allowed}), found {} \
                 at {at}",
                inserted(&wrong)
            )))
        }
    }
}

enum Fault {
    Empty,
    Long,
    First(u8),
    Rest(u8, usize),
}

fn fault(name: &str, allowed: impl Fn(u8) -> bool) -> Option<Fault> {
    match name.bytes().next() {
        None => Some(Fault::Empty),
        Some(_) if name.len() > MAX_NAME_BYTES => Some(Fault::Long),
        Some(first) if !first.is_ascii_alphabetic() && first != b'_' => Some(Fault::First(first)),
        Some(_) => {
            let wrong = |(_, byte): &(usize, u8)| !byte.is_ascii_alphanumeric() && *byte != b'_' && !allowed(*byte);
            name.bytes().enumerate().find(wrong).map(|(at, byte)| Fault::Rest(byte, at))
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
            assert_eq!(user(name, &limits), Ok(()), "{name}");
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
            let refusal = user(name, &limits).unwrap_err();
            assert_eq!(refusal.code(), 1100);
            assert!(refusal.reason().contains(text), "{refusal}");
        }
    }

    #[test]
    fn passwords() {
        let limits = Limits::default();
        assert_eq!(password(b"123456", &limits), Ok(()));
        assert_eq!(password(&[b'x'; 72], &limits), Ok(()));
        for wrong in [&b"12345"[..], b"", &[b'x'; 73]] {
            let refusal = password(wrong, &limits).unwrap_err();
            assert!(refusal.reason().starts_with("invalid password length: invalid parameter["), "{refusal}");
        }
    }

    #[test]
    fn descriptions_are_short() {
        let text = "d".repeat(1025);
        let user = user_description(&text).unwrap_err().reason();
        assert!(
            user.starts_with("invalid user description with length 1025, the length of user description"),
            "{user}"
        );
        assert_eq!(
            role_description(&text).unwrap_err().reason(),
            "the length of role description must be not greater than limit: invalid parameter[1025 out of range 0 <= \
             value <= 1024]"
        );
        assert_eq!((user_description(&text[1..]), role_description(&text[1..])), (Ok(()), Ok(())));
    }

    #[test]
    fn roles_objects_and_groups() {
        let limits = Limits::default();
        let role = |name: &str| super::role(name, &limits);
        let collection = |name: &str| super::collection(name, &limits);
        for name in ["r", "_r", "r$1", " r "] {
            assert_eq!(role(name), Ok(()), "{name}");
        }
        let said = |result: Result<(), Rejection>| {
            let refusal = result.unwrap_err();
            (refusal.code(), refusal.reason())
        };
        let first = "the first character of role name must be an underscore or letter";
        assert_eq!(said(role("1r")), (1100, format!("{first}: invalid parameter[expected=95][actual=49]")));
        assert_eq!(said(role("")).1, "role name should be not empty: invalid parameter[expected=not empty][actual=]");
        assert!(
            said(role("a-b")).1.starts_with("role name can only contain numbers, letters, underscores, and allowed")
        );
        assert!(said(role(&"r".repeat(256))).1.starts_with("the length of role name must be not greater than limit"));
        assert_eq!((object("*", &limits), privilege("*", &limits)), (Ok(()), Ok(())));
        assert!(said(role("a b")).1.ends_with("characters ($), found  at 1: invalid parameter"));
        let empty = "collection name should be not empty: invalid parameter[expected=not empty][actual=]";
        assert_eq!((said(collection("")).1.as_str(), collection("*")), (empty, Ok(())));
        assert_eq!((group("g_1"), group(" g ").is_err()), (Ok(()), true));
        let invalid = "invalid privilege group name[privilegeGroup=";
        assert_eq!(said(group("")), (1402, format!("{invalid}privilege group name should not be empty]")));
        let first = "the first character of a privilege group name %s must be an underscore or letter";
        assert_eq!(said(group("1")), (1402, format!("1: {invalid}{first}]")));
        let long = "g".repeat(256);
        let length = "the length of a privilege group name %s must be less than %s characters";
        assert_eq!(said(group(&long)), (1402, format!("{long}->255: {invalid}{length}]")));
        assert_eq!(said(group("a$")).0, 1100);
        assert!(said(role("é")).1.ends_with("[actual=195]"));
    }
}
