//! What a grant covers, where Milvus and Roost differ.

use roost_core::access::policy::Groups;
use roost_core::access::privilege::Privilege;
use roost_core::state::access::{ANY, GrantKey, ObjectType, PrivilegeLevel};

use super::narrowed::is_partly_global;

/// Whether requests that need the privilege name no object.
pub(super) fn has_no_object(privilege: Privilege) -> bool {
    privilege.object_type() == ObjectType::Global && privilege.level() != Some(PrivilegeLevel::Collection)
}

/// Returns the privileges that Roost grants together with this one.
pub(super) fn implied(privilege: Privilege) -> impl Iterator<Item = Privilege> {
    privilege.with_implied().iter().filter(move |other| *other != privilege)
}

/// Whether Milvus reads the names of the database and the object as Roost does. It splits them at dots and slashes, and
/// matches them as patterns.
pub(super) fn is_literal(key: &GrantKey) -> bool {
    let is_special = |character| r#"*?[]{}\./"|"#.contains(character);
    [&key.database, &key.object].into_iter().all(|name| name == ANY || !name.contains(is_special))
}

/// The grants on one collection that have a global privilege, such as DescribeCollection. Milvus and its proxies apply
/// it to the whole database, and Roost to the collection. They are many, so the report has one line for all.
#[derive(Default)]
pub(super) struct PartlyGlobal {
    first: Option<GrantKey>,
    count: u64,
}

impl PartlyGlobal {
    /// Counts one of Roost's grants, if it is of this kind.
    pub(super) fn note(&mut self, key: &GrantKey, groups: &Groups) {
        if is_partly_global(key, groups) {
            self.first.get_or_insert_with(|| key.clone());
            self.count += 1;
        }
    }

    pub(super) fn line(&self) -> Option<String> {
        let first = self.first.as_ref()?;
        Some(format!(
            "grants on one collection ({}, such as {first}) include privileges like DescribeCollection or CreateAlias, \
             which Milvus applies to the whole database, and Roost to that collection",
            self.count
        ))
    }
}
