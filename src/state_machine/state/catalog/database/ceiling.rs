//! Ceilings: the limits that an operator gives to one database. Each replaces the cluster's setting for databases, and
//! the database's own users can only lower it.

use serde::{Deserialize, Serialize};

use crate::pb::store;

/// A ceiling that is a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ceiling {
    /// Bytes of inserts and upserts per second.
    Insert,
    /// Bytes of deletes per second.
    Delete,
    /// Searched vectors per second.
    Search,
    /// Queries per second.
    Query,
    /// Calls per second, for each kind of DDL.
    Ddl,
    /// Bytes of files in the object store.
    Disk,
    /// Bytes of loaded rows, in all replicas.
    Memory,
    Collections,
    /// Milliseconds for which dropped segments and old definitions are kept.
    History,
}

impl Ceiling {
    pub const ALL: [Ceiling; 9] = [
        Ceiling::Insert,
        Ceiling::Delete,
        Ceiling::Search,
        Ceiling::Query,
        Ceiling::Ddl,
        Ceiling::Disk,
        Ceiling::Memory,
        Ceiling::Collections,
        Ceiling::History,
    ];
    /// The name of the one ceiling that is a list.
    pub const RESOURCE_GROUPS: &str = "resource-groups";

    /// Names are stored, so they never change.
    pub fn name(self) -> &'static str {
        match self {
            Ceiling::Insert => "insert",
            Ceiling::Delete => "delete",
            Ceiling::Search => "search",
            Ceiling::Query => "query",
            Ceiling::Ddl => "ddl",
            Ceiling::Disk => "disk",
            Ceiling::Memory => "memory",
            Ceiling::Collections => "collections",
            Ceiling::History => "history",
        }
    }

    pub fn from_name(name: &str) -> Option<Ceiling> {
        Ceiling::ALL.into_iter().find(|ceiling| ceiling.name() == name)
    }
}

impl store::Database {
    pub fn ceiling(&self, ceiling: Ceiling) -> Option<u64> {
        self.ceilings.as_ref()?.amounts.get(ceiling.name()).copied()
    }

    /// Returns the resource groups that are reserved for it, and to which it is confined unless there are none.
    pub fn own_groups(&self) -> &[String] {
        self.ceilings.as_ref().map_or(&[], |ceilings| &ceilings.resource_groups)
    }
}
