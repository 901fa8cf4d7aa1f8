//! A user name stored inline, so that copying it does not allocate.

const BYTES_MAX: usize = 63;

/// A user name truncated to `BYTES_MAX`. Milvus allows 32 bytes by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UserName {
    length: u8,
    bytes: [u8; BYTES_MAX],
}

impl UserName {
    pub const NONE: UserName = UserName { length: 0, bytes: [0; BYTES_MAX] };

    pub fn new(name: &str) -> Self {
        let prefix = (0..=name.len().min(BYTES_MAX)).rev().find_map(|end| name.get(..end)).unwrap_or_default();
        let mut bytes = [0; BYTES_MAX];
        bytes[..prefix.len()].copy_from_slice(prefix.as_bytes());
        UserName { length: prefix.len() as u8, bytes }
    }

    /// Returns the placeholder for users that are not tracked individually.
    pub fn other() -> Self {
        UserName::new("(other)")
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..usize::from(self.length)]).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_long_name_is_cut_between_characters(name in ".{0,80}") {
            let prefix = UserName::new(&name);
            prop_assert!(name.starts_with(prefix.as_str()));
            prop_assert!(prefix.as_str() == name || name.len() > BYTES_MAX && prefix.as_str().len() > BYTES_MAX - 4);
        }
    }
}
