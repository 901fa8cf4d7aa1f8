//! What Milvus 3.0 changes in the catalogue of privileges. While the nodes run 2.6, its privileges cannot be granted,
//! and the built-in groups are those of 2.6.

use super::built_in::{BUILT_IN_GROUPS, legacy_group};
use super::privilege::Privilege;
use crate::state::access::PrivilegeLevel;

/// Its group is ClusterAdmin in 2.6, and DatabaseAdmin in 3.0.
pub(super) const RENAME: &str = "RenameCollection";

/// The privileges that 3.0 adds to a built-in group, and so to the higher ones of its level.
const ADDED: [(&str, &[&str]); 7] = [
    ("ClusterReadOnly", &["ListFileResources"]),
    ("ClusterReadWrite", &["AddFileResource", "RemoveFileResource", "PinSnapshotData", "UnpinSnapshotData"]),
    ("ClusterAdmin", &["Expr", "RestoreExternalSnapshot", "ExportSnapshot"]),
    ("DatabaseAdmin", &[RENAME]),
    ("CollectionReadOnly", &["DescribeSnapshot", "ListSnapshots"]),
    ("CollectionReadWrite", &["AlterCollectionSchema", "RefreshExternalCollection", "CreateSnapshot", "DropSnapshot"]),
    ("CollectionAdmin", &["RestoreSnapshot"]),
];

/// The same for the groups of grants by object type. Each includes the earlier ones.
const ADDED_TO_LEGACY: [(&str, &[&str]); 3] = [
    ("GroupReadOnly", &["DescribeSnapshot", "ListSnapshots"]),
    ("GroupReadWrite", &["CreateSnapshot", "DropSnapshot", "RefreshExternalCollection"]),
    (
        "GroupAdmin",
        &[
            RENAME,
            "RestoreSnapshot",
            "ExportSnapshot",
            "RestoreExternalSnapshot",
            "PinSnapshotData",
            "UnpinSnapshotData",
        ],
    ),
];

/// Returns the members of all built-in groups in 3.0, by the API's name of the group.
pub(super) fn groups() -> Vec<(String, Vec<String>)> {
    let mut groups = Vec::new();
    for same_level in BUILT_IN_GROUPS.chunk_by(|one, other| one.level == other.level) {
        let mut members = Vec::new();
        for group in same_level {
            let own = group.own.iter().filter(|name| **name != RENAME);
            members.extend(own.chain(added_to(group.name)).map(|name| (*name).to_owned()));
            groups.push((group.name.to_owned(), members.clone()));
        }
    }
    let mut added: Vec<&str> = Vec::new();
    for (group, own) in ADDED_TO_LEGACY {
        added.extend(own);
        let old = legacy_group(&format!("Privilege{group}")).unwrap_or_default();
        let old = old.iter().map(Privilege::name).filter(|name| *name != RENAME);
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

/// Returns the level of a privilege that only the groups of 3.0 have.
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
        assert!(groups.iter().flat_map(|(_, members)| members).all(|name| Privilege::named(name).is_some()));
        let groups = BTreeMap::from_iter(groups);
        let renaming = groups.iter().filter(|(_, members)| members.iter().any(|name| name == RENAME));
        assert_eq!(Vec::from_iter(renaming.map(|(name, _)| name.as_str())), ["DatabaseAdmin", "GroupAdmin"]);
    }
}
