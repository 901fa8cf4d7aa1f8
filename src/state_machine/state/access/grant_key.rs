//! What identifies a grant: a role, a privilege, and an object of a database.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::state::catalog::name;
use crate::state::engine::table::{FixedKey, Key, KeyName};

/// The type of object that a grant applies to. Discriminants match Milvus' enum and are stored in keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectType {
    Collection,
    Global,
    User,
}

impl ObjectType {
    pub const ALL: [ObjectType; 3] = [ObjectType::Collection, ObjectType::Global, ObjectType::User];

    pub fn name(self) -> &'static str {
        match self {
            ObjectType::Collection => "Collection",
            ObjectType::Global => "Global",
            ObjectType::User => "User",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|object_type| object_type.name() == name)
    }

    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.get(usize::try_from(number).ok()?).copied()
    }
}

impl Key for ObjectType {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u8).write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_number(u8::read(bytes)?.into())
    }
}
impl FixedKey for ObjectType {}

/// Identifies a grant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GrantKey {
    pub role: String,
    pub object_type: ObjectType,
    /// `*` means any database.
    pub database: String,
    /// A collection or a user; `*` means any object.
    pub object: String,
    /// The privilege as Milvus stores it: `PrivilegeLoad`, a custom group's name, or `*`.
    pub privilege: String,
}

impl Key for GrantKey {
    fn write(&self, out: &mut Vec<u8>) {
        KeyName::write_text(&self.role, out);
        self.object_type.write(out);
        KeyName::write_text(&self.database, out);
        KeyName::write_text(&self.object, out);
        self.privilege.write(out);
    }
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let role = KeyName::read(bytes)?.into();
        let object_type = ObjectType::read(bytes)?;
        let database = KeyName::read(bytes)?.into();
        let object = KeyName::read(bytes)?.into();
        Some(GrantKey { role, object_type, database, object, privilege: String::read(bytes)? })
    }
}

impl fmt::Display for GrantKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GrantKey { role, object_type, database, object, privilege } = self;
        let role = name::escape(role);
        let database = name::escape(database);
        let object = name::escape(object);
        let privilege = name::escape(privilege);
        write!(f, "{privilege} on {} {database}.{object} to {role}", object_type.name())
    }
}
