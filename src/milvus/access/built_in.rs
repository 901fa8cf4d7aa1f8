//! The built-in privilege groups and their members, as Milvus 2.6 defines them.

use roost_state_machine::state::access::PrivilegeLevel;

use super::privilege::PrivilegeSet;

/// A built-in privilege group, such as `CollectionReadOnly`.
#[derive(Clone, Copy, Debug)]
pub struct BuiltInGroup {
    pub name: &'static str,
    pub level: PrivilegeLevel,
    /// The privileges that this group adds to the previous group of its level.
    pub(super) added: &'static [&'static str],
}

/// Built-in groups by name and level. Each group includes the earlier groups of its level.
pub const BUILT_IN_GROUPS: [BuiltInGroup; 9] = [
    group("ClusterReadOnly", PrivilegeLevel::Cluster, CLUSTER_READ_ONLY),
    group("ClusterReadWrite", PrivilegeLevel::Cluster, CLUSTER_READ_WRITE),
    group("ClusterAdmin", PrivilegeLevel::Cluster, CLUSTER_ADMIN),
    group("DatabaseReadOnly", PrivilegeLevel::Database, &["ShowCollections", "DescribeDatabase"]),
    group("DatabaseReadWrite", PrivilegeLevel::Database, &["AlterDatabase"]),
    group("DatabaseAdmin", PrivilegeLevel::Database, &["CreateCollection", "DropCollection"]),
    group("CollectionReadOnly", PrivilegeLevel::Collection, COLLECTION_READ_ONLY),
    group("CollectionReadWrite", PrivilegeLevel::Collection, COLLECTION_READ_WRITE),
    group("CollectionAdmin", PrivilegeLevel::Collection, &["CreateAlias", "DropAlias"]),
];

const fn group(name: &'static str, level: PrivilegeLevel, added: &'static [&'static str]) -> BuiltInGroup {
    BuiltInGroup { name, level, added }
}

impl BuiltInGroup {
    pub fn from_name(name: &str) -> Option<&'static BuiltInGroup> {
        BUILT_IN_GROUPS.iter().find(|group| group.name == name)
    }

    /// Finds a group by its stored name: `PrivilegeGroup` followed by the API name.
    pub fn from_stored_name(name: &str) -> Option<&'static BuiltInGroup> {
        Self::from_name(name.strip_prefix("PrivilegeGroup")?)
    }

    /// The name under which grants store this group.
    pub fn stored_name(&self) -> String {
        format!("PrivilegeGroup{}", self.name)
    }

    /// The group's privileges, including inherited ones, in definition order.
    pub fn privileges(&self) -> Vec<&'static str> {
        let mut all = Vec::new();
        for group in BUILT_IN_GROUPS.iter().filter(|group| group.level == self.level) {
            all.extend(group.added);
            if group.name == self.name {
                break;
            }
        }
        all
    }

    pub fn privilege_set(&self) -> PrivilegeSet {
        PrivilegeSet::from_names(&self.privileges())
    }
}

/// Returns the privileges of a group from Milvus' v1 grant API (ReadOnly, ReadWrite or Admin), or else `None`.
pub fn legacy_group(stored_name: &str) -> Option<PrivilegeSet> {
    let read_only = PrivilegeSet::from_names(READ_ONLY);
    let read_write = read_only.union(PrivilegeSet::from_names(READ_WRITE));
    match stored_name {
        "PrivilegeGroupReadOnly" => Some(read_only),
        "PrivilegeGroupReadWrite" => Some(read_write),
        "PrivilegeGroupAdmin" => Some(read_write.union(PrivilegeSet::from_names(ADMIN))),
        _ => None,
    }
}

const CLUSTER_READ_ONLY: &[&str] = &[
    "ListDatabases",
    "SelectOwnership",
    "SelectUser",
    "DescribeResourceGroup",
    "ListResourceGroups",
    "ListPrivilegeGroups",
    "GetReplicateConfiguration",
];
const CLUSTER_READ_WRITE: &[&str] = &["FlushAll", "TransferNode", "TransferReplica", "UpdateResourceGroups"];
const CLUSTER_ADMIN: &[&str] = &[
    "BackupRBAC",
    "RestoreRBAC",
    "CreateDatabase",
    "DropDatabase",
    "CreateOwnership",
    "DropOwnership",
    "ManageOwnership",
    "CreateResourceGroup",
    "DropResourceGroup",
    "UpdateUser",
    "RenameCollection",
    "CreatePrivilegeGroup",
    "DropPrivilegeGroup",
    "OperatePrivilegeGroup",
    "UpdateReplicateConfiguration",
];
const COLLECTION_READ_ONLY: &[&str] = &[
    "Query",
    "Search",
    "IndexDetail",
    "GetFlushState",
    "GetLoadState",
    "GetLoadingProgress",
    "HasPartition",
    "ShowPartitions",
    "DescribeCollection",
    "DescribeAlias",
    "GetStatistics",
    "ListAliases",
    "GetImportProgress",
    "ListImport",
];
const COLLECTION_READ_WRITE: &[&str] = &[
    "Load",
    "Release",
    "Insert",
    "Delete",
    "Upsert",
    "Import",
    "Flush",
    "Compaction",
    "LoadBalance",
    "CreateIndex",
    "DropIndex",
    "CreatePartition",
    "DropPartition",
    "AddCollectionField",
];

/// The privileges of `GroupReadOnly`.
const READ_ONLY: &[&str] = &[
    "Query",
    "Search",
    "IndexDetail",
    "GetFlushState",
    "GetLoadState",
    "GetLoadingProgress",
    "HasPartition",
    "ShowPartitions",
    "ShowCollections",
    "ListAliases",
    "ListDatabases",
    "DescribeCollection",
    "DescribeDatabase",
    "DescribeAlias",
    "GetStatistics",
];
/// The privileges that `GroupReadWrite` adds to `GroupReadOnly`.
const READ_WRITE: &[&str] = &[
    "CreateIndex",
    "DropIndex",
    "CreatePartition",
    "DropPartition",
    "Load",
    "Release",
    "Insert",
    "Delete",
    "Upsert",
    "Import",
    "Flush",
    "Compaction",
    "LoadBalance",
    "RenameCollection",
    "CreateAlias",
    "DropAlias",
];
/// The privileges that `GroupAdmin` adds to `GroupReadWrite`.
const ADMIN: &[&str] = &[
    "CreateCollection",
    "DropCollection",
    "CreateOwnership",
    "DropOwnership",
    "SelectOwnership",
    "ManageOwnership",
    "SelectUser",
    "UpdateUser",
    "BackupRBAC",
    "RestoreRBAC",
    "CreateResourceGroup",
    "UpdateResourceGroups",
    "DropResourceGroup",
    "DescribeResourceGroup",
    "ListResourceGroups",
    "TransferReplica",
    "TransferNode",
    "CreateDatabase",
    "DropDatabase",
    "AlterDatabase",
    "UpdateReplicateConfiguration",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::privilege::Privilege;

    #[test]
    fn every_name_of_a_group_is_a_privilege_of_milvus() {
        let groups = BUILT_IN_GROUPS.iter().map(|group| group.added);
        for name in groups.chain([READ_ONLY, READ_WRITE, ADMIN]).flatten() {
            assert_eq!(Privilege::from_name(name).map(Privilege::name), Some(*name));
        }
        for group in BUILT_IN_GROUPS {
            assert!(Privilege::from_stored_name(&group.stored_name()).is_some(), "{}", group.name);
            assert_eq!(BuiltInGroup::from_stored_name(&group.stored_name()).map(|found| found.name), Some(group.name));
        }
    }

    #[test]
    fn built_in_groups_grow_within_their_level() {
        let group = |name| BuiltInGroup::from_name(name).unwrap();
        assert_eq!(group("DatabaseReadWrite").privileges(), ["ShowCollections", "DescribeDatabase", "AlterDatabase"]);
        let sizes: Vec<_> = BUILT_IN_GROUPS.iter().map(|group| group.privileges().len()).collect();
        assert_eq!(sizes, [7, 11, 26, 2, 3, 5, 14, 28, 30]);
        assert!(legacy_group("PrivilegeGroupAdmin").unwrap().contains(Privilege::from_name("DropDatabase").unwrap()));
        assert!(
            !legacy_group("PrivilegeGroupReadWrite").unwrap().contains(Privilege::from_name("DropDatabase").unwrap())
        );
        assert!(legacy_group("PrivilegeLoad").is_none());
    }
}
