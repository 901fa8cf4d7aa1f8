//! Milvus' privileges, with their object types, levels and implied privileges. As in Milvus 2.6, API names have no
//! prefix (`Load`), and stored names have the prefix `Privilege` (`PrivilegeLoad`).

use roost_state_machine::pb::common::ObjectPrivilege;
use roost_state_machine::state::access::{ObjectType, PrivilegeLevel};

use super::built_in::BUILT_IN_GROUPS;
use super::milvus_3;
use super::supported::IMPORT_BINLOG;

/// The prefix of stored names.
const PREFIX: &str = "Privilege";

/// A built-in privilege, identified by its `ObjectPrivilege` number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Privilege(u8);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrivilegeSet(u128);

impl Privilege {
    /// Returns `None` for numbers that Milvus does not define.
    pub fn from_number(number: i32) -> Option<Self> {
        ObjectPrivilege::try_from(number).ok()?;
        u8::try_from(number).ok().filter(|number| u32::from(*number) < u128::BITS).map(Privilege)
    }

    pub(super) const fn of(privilege: ObjectPrivilege) -> Self {
        Privilege(privilege as u8)
    }

    /// Finds a privilege by its API name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::from_stored_name(&format!("{PREFIX}{name}"))
    }

    pub fn from_stored_name(name: &str) -> Option<Self> {
        ObjectPrivilege::from_str_name(name).and_then(|privilege| Self::from_number(privilege as i32))
    }

    /// The name with the prefix.
    pub fn stored_name(self) -> &'static str {
        // The constructors accept only numbers of the enumeration.
        ObjectPrivilege::try_from(i32::from(self.0)).map_or("", |privilege| privilege.as_str_name())
    }

    /// The name without the prefix.
    pub fn name(self) -> &'static str {
        let stored = self.stored_name();
        stored.strip_prefix(PREFIX).unwrap_or(stored)
    }

    /// The type of object that a grant of this privilege names. Like Milvus, treats unlisted privileges as global.
    pub fn object_type(self) -> ObjectType {
        let name = self.name();
        match () {
            () if COLLECTION_PRIVILEGES.contains(&name) => ObjectType::Collection,
            () if USER_PRIVILEGES.contains(&name) => ObjectType::User,
            () => ObjectType::Global,
        }
    }

    /// Whether Milvus' v1 grant API accepts this privilege with the object type.
    pub fn belongs_to(self, object_type: ObjectType) -> bool {
        let name = self.name();
        match object_type {
            ObjectType::Collection => COLLECTION_PRIVILEGES.contains(&name),
            ObjectType::Global => GLOBAL_PRIVILEGES.contains(&name),
            ObjectType::User => USER_PRIVILEGES.contains(&name),
        }
    }

    /// Whether this is a group. Milvus numbers its groups like privileges.
    pub fn is_group(self) -> bool {
        self.name().starts_with("Group") || self.name() == "All"
    }

    /// Whether the privilege is unknown to the tested Milvus 2.6 releases.
    pub fn is_new_in_3(self) -> bool {
        let number = i32::from(self.0);
        number >= ObjectPrivilege::PrivilegeCreateSnapshot as i32
            && number != ObjectPrivilege::PrivilegeGetReplicateConfiguration as i32
    }

    /// The level at which the privilege is granted, or `None` if it exists only in v1 grants.
    pub fn level(self) -> Option<PrivilegeLevel> {
        let name = self.name();
        let group = BUILT_IN_GROUPS.iter().find(|group| group.name == name || group.added.contains(&name));
        let binlog_level = || (name == IMPORT_BINLOG).then_some(PrivilegeLevel::Cluster);
        group.map(|group| group.level).or_else(|| milvus_3::level(name)).or_else(binlog_level)
    }

    /// This privilege and those that it implies.
    pub fn with_implied(self) -> PrivilegeSet {
        match self.name() {
            "Load" => PrivilegeSet::from_names(&["Load", "GetLoadState", "GetLoadingProgress"]),
            "Flush" => PrivilegeSet::from_names(&["Flush", "GetFlushState"]),
            _ => PrivilegeSet::single(self),
        }
    }
}

impl PrivilegeSet {
    pub const NONE: Self = PrivilegeSet(0);
    pub const ALL: Self = PrivilegeSet(u128::MAX);
    /// Marks that a custom group was granted, which is enough to list a collection. This is not a privilege.
    pub const VISIBILITY: Self = PrivilegeSet(1 << 127);

    pub fn single(privilege: Privilege) -> Self {
        PrivilegeSet(1 << privilege.0)
    }

    /// The privileges with these API names; unknown names are ignored.
    pub fn from_names(names: &[&str]) -> Self {
        names
            .iter()
            .filter_map(|name| Privilege::from_name(name))
            .fold(Self::NONE, |set, item| set.union(Self::single(item)))
    }

    pub fn contains(self, privilege: Privilege) -> bool {
        self.0 & (1 << privilege.0) != 0
    }

    pub fn union(self, other: Self) -> Self {
        PrivilegeSet(self.0 | other.0)
    }

    pub fn intersection(self, other: Self) -> Self {
        PrivilegeSet(self.0 & other.0)
    }

    pub fn from_level(level: PrivilegeLevel) -> Self {
        let members = Self::ALL.iter().filter(|item| !item.is_group() && item.level() == Some(level));
        members.fold(Self::NONE, |all, item| all.union(Self::single(item)))
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the privileges, skipping bits that Milvus does not define.
    pub fn iter(self) -> impl Iterator<Item = Privilege> {
        (0..u128::BITS as i32).filter_map(Privilege::from_number).filter(move |privilege| self.contains(*privilege))
    }
}

/// This list and the next two hold the privileges that v1 grants accept for each object type.
const COLLECTION_PRIVILEGES: &[&str] = &[
    "Load",
    "Release",
    "Compaction",
    "Insert",
    "Delete",
    "Upsert",
    "GetStatistics",
    "CreateIndex",
    "IndexDetail",
    "DropIndex",
    "Search",
    "Flush",
    "Query",
    "LoadBalance",
    "Import",
    "GetLoadingProgress",
    "GetLoadState",
    "CreatePartition",
    "DropPartition",
    "ShowPartitions",
    "HasPartition",
    "GetFlushState",
    "GroupReadOnly",
    "GroupReadWrite",
    "GetImportProgress",
    "ListImport",
    "AddCollectionField",
    "AlterCollectionSchema",
    "RefreshExternalCollection",
    "CreateSnapshot",
    "DropSnapshot",
    "DescribeSnapshot",
    "RestoreSnapshot",
    "ListSnapshots",
];
const USER_PRIVILEGES: &[&str] = &["UpdateUser", "SelectUser"];
const GLOBAL_PRIVILEGES: &[&str] = &[
    "All",
    "CreateCollection",
    "DropCollection",
    "DescribeCollection",
    "ShowCollections",
    "RenameCollection",
    "CreateOwnership",
    "DropOwnership",
    "SelectOwnership",
    "ManageOwnership",
    "BackupRBAC",
    "RestoreRBAC",
    "CreateResourceGroup",
    "UpdateResourceGroups",
    "DropResourceGroup",
    "DescribeResourceGroup",
    "ListResourceGroups",
    "TransferReplica",
    "TransferNode",
    "FlushAll",
    "CreateDatabase",
    "DropDatabase",
    "ListDatabases",
    "AlterDatabase",
    "DescribeDatabase",
    "CreateAlias",
    "DropAlias",
    "DescribeAlias",
    "ListAliases",
    "GroupAdmin",
    "CreatePrivilegeGroup",
    "DropPrivilegeGroup",
    "ListPrivilegeGroups",
    "OperatePrivilegeGroup",
    "GroupClusterReadOnly",
    "GroupClusterReadWrite",
    "GroupClusterAdmin",
    "GroupDatabaseReadOnly",
    "GroupDatabaseReadWrite",
    "GroupDatabaseAdmin",
    "GroupCollectionReadOnly",
    "GroupCollectionReadWrite",
    "GroupCollectionAdmin",
    "UpdateReplicateConfiguration",
    "PinSnapshotData",
    "UnpinSnapshotData",
    "RestoreExternalSnapshot",
    "ExportSnapshot",
    "Expr",
    IMPORT_BINLOG,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_name_is_a_milvus_privilege() {
        for name in [COLLECTION_PRIVILEGES, USER_PRIVILEGES, GLOBAL_PRIVILEGES].into_iter().flatten() {
            assert_eq!(Privilege::from_name(name).map(Privilege::name), Some(*name));
        }
    }

    #[test]
    fn levels_types_and_implied_privileges() {
        let level = |name: &str| Privilege::from_name(name).unwrap().level();
        assert_eq!(level("CreateDatabase"), Some(PrivilegeLevel::Cluster));
        assert_eq!(level("CreateCollection"), Some(PrivilegeLevel::Database));
        assert_eq!(level("DescribeCollection"), Some(PrivilegeLevel::Collection));
        assert_eq!(level("All"), None);
        let object_type = |name: &str| Privilege::from_name(name).unwrap().object_type();
        assert_eq!(object_type("Load"), ObjectType::Collection);
        assert_eq!(object_type("CreateAlias"), ObjectType::Global);
        assert_eq!(object_type("SelectUser"), ObjectType::User);
        assert!(!Privilege::from_name("Load").unwrap().belongs_to(ObjectType::Global));
        let load = Privilege::from_name("Load").unwrap().with_implied();
        assert_eq!(load, PrivilegeSet::from_names(&["Load", "GetLoadingProgress", "GetLoadState"]));
        assert_eq!(
            Privilege::from_name("Flush").unwrap().with_implied(),
            PrivilegeSet::from_names(&["Flush", "GetFlushState"])
        );
    }
}
