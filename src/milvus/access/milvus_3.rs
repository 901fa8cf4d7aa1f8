//! The changes that Milvus 3.0 makes to the built-in privilege groups. While the Milvus nodes run 2.6, the new
//! privileges cannot be granted and the groups keep their 2.6 members.

use roost_state_machine::state::access::PrivilegeLevel;

use super::built_in::{BUILT_IN_GROUPS, legacy_group};
use super::privilege::Privilege;

/// This privilege belongs to ClusterAdmin in 2.6, but to DatabaseAdmin in 3.0.
pub(super) const RENAME_COLLECTION: &str = "RenameCollection";

/// The privileges that 3.0 adds to each built-in group. Higher groups of the same level inherit them.
const ADDED: [(&str, &[&str]); 7] = [
    ("ClusterReadOnly", &["ListFileResources"]),
    ("ClusterReadWrite", &["AddFileResource", "RemoveFileResource", "PinSnapshotData", "UnpinSnapshotData"]),
    ("ClusterAdmin", &["Expr", "RestoreExternalSnapshot", "ExportSnapshot"]),
    ("DatabaseAdmin", &[RENAME_COLLECTION]),
    ("CollectionReadOnly", &["DescribeSnapshot", "ListSnapshots"]),
    ("CollectionReadWrite", &["AlterCollectionSchema", "RefreshExternalCollection", "CreateSnapshot", "DropSnapshot"]),
    ("CollectionAdmin", &["RestoreSnapshot"]),
];

/// The privileges that 3.0 adds to the v1 groups. Each group includes the earlier ones.
const ADDED_TO_LEGACY: [(&str, &[&str]); 3] = [
    ("GroupReadOnly", &["DescribeSnapshot", "ListSnapshots"]),
    ("GroupReadWrite", &["CreateSnapshot", "DropSnapshot", "RefreshExternalCollection"]),
    (
        "GroupAdmin",
        &[
            RENAME_COLLECTION,
            "RestoreSnapshot",
            "ExportSnapshot",
            "RestoreExternalSnapshot",
            "PinSnapshotData",
            "UnpinSnapshotData",
        ],
    ),
];

/// Returns the API name and the members of every built-in group in 3.0.
pub(super) fn groups() -> Vec<(String, Vec<String>)> {
    let mut groups = Vec::new();
    for same_level in BUILT_IN_GROUPS.chunk_by(|a, b| a.level == b.level) {
        let mut members = Vec::new();
        for group in same_level {
            let privileges = group.added.iter().filter(|name| **name != RENAME_COLLECTION);
            members.extend(privileges.chain(added_to(group.name)).map(|name| (*name).to_owned()));
            groups.push((group.name.to_owned(), members.clone()));
        }
    }
    let mut added: Vec<&str> = Vec::new();
    for (group, privileges) in ADDED_TO_LEGACY {
        added.extend(privileges);
        let old = legacy_group(&format!("Privilege{group}")).unwrap_or_default();
        let old = old.iter().map(Privilege::name).filter(|name| *name != RENAME_COLLECTION);
        let mut members: Vec<String> = old.map(str::to_owned).collect();
        members.extend(added.iter().map(|name| (*name).to_owned()));
        groups.push((group.to_owned(), members));
    }
    groups
}

/// Returns the privileges that 3.0 adds to a built-in group.
pub(super) fn added_to(group: &str) -> &'static [&'static str] {
    ADDED.iter().find(|(name, _)| *name == group).map(|(_, added)| *added).unwrap_or_default()
}

/// Returns the level of a privilege that 3.0 adds to the built-in groups.
pub(super) fn level(privilege: &str) -> Option<PrivilegeLevel> {
    BUILT_IN_GROUPS.iter().find(|group| added_to(group.name).contains(&privilege)).map(|group| group.level)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_groups_of_3_0_have_its_privileges_and_only_administrators_rename() {
        let groups = groups();
        let sizes: Vec<_> = groups.iter().map(|(_, members)| members.len()).collect();
        assert_eq!(sizes, [8, 16, 33, 2, 3, 6, 16, 34, 37, 17, 35, 62]);
        assert!(groups.iter().flat_map(|(_, members)| members).all(|name| Privilege::from_name(name).is_some()));
        let groups = BTreeMap::from_iter(groups);
        let renaming = groups.iter().filter(|(_, members)| members.iter().any(|name| name == RENAME_COLLECTION));
        assert_eq!(Vec::from_iter(renaming.map(|(name, _)| name.as_str())), ["DatabaseAdmin", "GroupAdmin"]);
    }
}
