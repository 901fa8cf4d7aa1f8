//! The name of a resource that broadcast tasks lock, and its encoding in keys.

use crate::pb::store;
use crate::state::engine::table::{FixedKey, Key};

/// Identifies a resource. It is the key prefix of the resource's lock rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockName {
    pub domain: u8,
    pub key: String,
}

impl From<&store::ResourceKey> for LockName {
    fn from(key: &store::ResourceKey) -> Self {
        LockName { domain: u8::try_from(key.domain).unwrap_or(u8::MAX), key: key.key.clone() }
    }
}

/// Encoded as the domain, the key's length in two bytes, and the key.
impl Key for LockName {
    fn write(&self, out: &mut Vec<u8>) {
        self.domain.write(out);
        // The key's length was checked when the task was submitted.
        u16::try_from(self.key.len()).unwrap_or(u16::MAX).write(out);
        out.extend_from_slice(self.key.as_bytes());
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let domain = u8::read(bytes)?;
        let length = u16::read(bytes)?;
        let (key, rest) = bytes.split_at_checked(length.into())?;
        let key = String::from_utf8(key.to_vec()).ok()?;
        *bytes = rest;
        Some(LockName { domain, key })
    }
}
impl FixedKey for LockName {}
