//! The catalogue of privileges, with their object types, levels and implied privileges. As in Milvus 2.6, the API's
//! names have no prefix, and stored names have the prefix `Privilege`.

use super::built_in::BUILT_IN_GROUPS;
use super::milvus_3;
use super::offered::IMPORT_BINLOG;
use crate::pb::common::ObjectPrivilege;
use crate::state::access::{ObjectType, PrivilegeLevel};

/// The prefix of stored names.
const PREFIX: &str = "Privilege";

/// A built-in privilege, by Milvus' number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Privilege(u8);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrivilegeSet(u128);

impl Privilege {
    /// Returns `None` for numbers that Milvus does not define.
    pub fn numbered(number: i32) -> Option<Self> {
        ObjectPrivilege::try_from(number).ok()?;
        u8::try_from(number).ok().filter(|number| u32::from(*number) < u128::BITS).map(Privilege)
    }

    /// Finds a privilege by the API's name.
    pub fn named(name: &str) -> Option<Self> {
        Self::stored(&format!("{PREFIX}{name}"))
    }

    /// Finds a privilege by its stored name.
    pub fn stored(name: &str) -> Option<Self> {
        ObjectPrivilege::from_str_name(name).and_then(|privilege| Self::numbered(privilege as i32))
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

    /// Whether grants by object type may combine the privilege with this type.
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

    /// Whether the tested patches of Milvus 2.6 do not know it.
    pub fn is_of_3(self) -> bool {
        let number = i32::from(self.0);
        number >= ObjectPrivilege::PrivilegeCreateSnapshot as i32
            && number != ObjectPrivilege::PrivilegeGetReplicateConfiguration as i32
    }

    /// The level on which it can be granted; `None` for privileges that exist only in grants by object type.
    pub fn level(self) -> Option<PrivilegeLevel> {
        let name = self.name();
        let group = BUILT_IN_GROUPS.iter().find(|group| group.name == name || group.own.contains(&name));
        let of_patch = || (name == IMPORT_BINLOG).then_some(PrivilegeLevel::Cluster);
        group.map(|group| group.level).or_else(|| milvus_3::level(name)).or_else(of_patch)
    }

    /// This privilege and those that it implies.
    pub fn with_implied(self) -> PrivilegeSet {
        match self.name() {
            "Load" => PrivilegeSet::of(&["Load", "GetLoadState", "GetLoadingProgress"]),
            "Flush" => PrivilegeSet::of(&["Flush", "GetFlushState"]),
            _ => PrivilegeSet::only(self),
        }
    }
}

impl PrivilegeSet {
    pub const NONE: Self = PrivilegeSet(0);
    pub const ALL: Self = PrivilegeSet(u128::MAX);
    /// Marks that a custom group was granted, which is enough to list a collection. This is not a privilege.
    pub const SIGHT: Self = PrivilegeSet(1 << 127);

    pub fn only(privilege: Privilege) -> Self {
        PrivilegeSet(1 << privilege.0)
    }

    /// The privileges with these API names; unknown names are ignored.
    pub fn of(names: &[&str]) -> Self {
        names.iter().filter_map(|name| Privilege::named(name)).fold(Self::NONE, |set, one| set.union(Self::only(one)))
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

    /// The privileges of this level.
    pub fn of_level(level: PrivilegeLevel) -> Self {
        let members = Self::ALL.iter().filter(|one| !one.is_group() && one.level() == Some(level));
        members.fold(Self::NONE, |all, one| all.union(Self::only(one)))
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The privileges that have a name.
    pub fn iter(self) -> impl Iterator<Item = Privilege> {
        (0..u128::BITS as i32).filter_map(Privilege::numbered).filter(move |privilege| self.contains(*privilege))
    }
}

/// The privileges that grants by object type accept, for each type.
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
    fn every_name_of_the_catalogue_is_a_privilege_of_milvus() {
        for name in [COLLECTION_PRIVILEGES, USER_PRIVILEGES, GLOBAL_PRIVILEGES].into_iter().flatten() {
            assert_eq!(Privilege::named(name).map(Privilege::name), Some(*name));
        }
    }

    #[test]
    fn levels_types_and_implied_privileges() {
        let level = |name: &str| Privilege::named(name).unwrap().level();
        assert_eq!(level("CreateDatabase"), Some(PrivilegeLevel::Cluster));
        assert_eq!(level("CreateCollection"), Some(PrivilegeLevel::Database));
        assert_eq!(level("DescribeCollection"), Some(PrivilegeLevel::Collection));
        assert_eq!(level("All"), None);
        let object_type = |name: &str| Privilege::named(name).unwrap().object_type();
        assert_eq!(object_type("Load"), ObjectType::Collection);
        assert_eq!(object_type("CreateAlias"), ObjectType::Global);
        assert_eq!(object_type("SelectUser"), ObjectType::User);
        assert!(!Privilege::named("Load").unwrap().belongs_to(ObjectType::Global));
        let load = Privilege::named("Load").unwrap().with_implied();
        assert_eq!(load, PrivilegeSet::of(&["Load", "GetLoadingProgress", "GetLoadState"]));
        assert_eq!(Privilege::named("Flush").unwrap().with_implied(), PrivilegeSet::of(&["Flush", "GetFlushState"]));
    }
}
