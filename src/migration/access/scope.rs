//! Differences between Milvus and Roost in the scope of a grant.

use roost_milvus::access::policy::GroupMembers;
use roost_milvus::access::privilege::Privilege;
use roost_state_machine::state::access::{ANY, GrantKey, ObjectType, PrivilegeLevel};

use super::stricter::is_scoped_global;

/// Whether the requests that need this privilege refer to no specific object.
pub(super) fn has_no_object(privilege: Privilege) -> bool {
    privilege.object_type() == ObjectType::Global && privilege.level() != Some(PrivilegeLevel::Collection)
}

/// Returns the privileges that Roost grants together with this one.
pub(super) fn implied(privilege: Privilege) -> impl Iterator<Item = Privilege> {
    privilege.with_implied().iter().filter(move |other| *other != privilege)
}

/// Whether Milvus treats the database and object names literally, as Roost does. Milvus splits names at dots and
/// slashes, and matches them as patterns.
pub(super) fn is_literal(key: &GrantKey) -> bool {
    let is_special = |character| r#"*?[]{}\./"|"#.contains(character);
    [&key.database, &key.object].into_iter().all(|name| name == ANY || !name.contains(is_special))
}

/// Counts grants that scope a global privilege, such as DescribeCollection, to one collection. Milvus and its proxies
/// apply it to the whole database, Roost only to the collection. Such grants are common, so they share one report line.
#[derive(Default)]
pub(super) struct ScopedGlobalGrants {
    first: Option<GrantKey>,
    count: u64,
}

impl ScopedGlobalGrants {
    pub(super) fn record(&mut self, key: &GrantKey, groups: &GroupMembers) {
        if is_scoped_global(key, groups) {
            self.first.get_or_insert_with(|| key.clone());
            self.count += 1;
        }
    }

    pub(super) fn summary(&self) -> Option<String> {
        let first = self.first.as_ref()?;
        Some(format!(
            "grants on one collection ({}, such as {first}) include privileges like DescribeCollection or CreateAlias, \
             which Milvus applies to the whole database, and Roost to that collection",
            self.count
        ))
    }
}
