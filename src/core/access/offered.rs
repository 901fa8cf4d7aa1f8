//! Which privileges a cluster offers. That follows the versions of its nodes, because their proxies check the grants.

use std::collections::BTreeMap;
use std::io;

use super::built_in::BuiltInGroup;
use super::milvus_3;
use super::privilege::Privilege;
use crate::state::access::AccessView;

/// A privilege of the cluster's level, which patch releases have brought.
pub(super) const IMPORT_BINLOG: &str = "ImportBinlog";
const CLUSTER_ADMIN: &str = "ClusterAdmin";

/// By default, the privileges of the oldest supported Milvus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OfferedPrivileges {
    /// Whether the cluster runs Milvus 3.0, and so has its built-in groups.
    pub is_3: bool,
    has_import_binlog: bool,
}

impl OfferedPrivileges {
    /// For revocations: a privilege can still be taken away after the way back to older nodes.
    pub(super) const ALL: Self = OfferedPrivileges { is_3: true, has_import_binlog: true };

    pub fn of(view: AccessView<'_>) -> io::Result<Self> {
        Ok(OfferedPrivileges { is_3: view.runs_3()?, has_import_binlog: view.has_import_binlog()? })
    }

    pub(super) fn include(self, privilege: Privilege) -> bool {
        if privilege.name() == IMPORT_BINLOG { self.has_import_binlog } else { self.is_3 || !privilege.is_of_3() }
    }

    /// Finds a privilege by the API's name. A custom group keeps a name that a newer privilege has got since.
    pub(super) fn find(self, view: AccessView<'_>, name: &str) -> io::Result<Option<Privilege>> {
        match Privilege::named(name) {
            Some(new) if new.is_of_3() && (!self.include(new) || view.group(name)?.is_some()) => Ok(None),
            other => Ok(other),
        }
    }

    /// Returns the built-in groups that have gained or lost members, by the API's name.
    pub(super) fn changed_groups(self) -> BTreeMap<String, Vec<String>> {
        let mut groups = if self.is_3 { BTreeMap::from_iter(milvus_3::groups()) } else { BTreeMap::new() };
        if let Some(admin) = BuiltInGroup::named(CLUSTER_ADMIN).filter(|_| self.has_import_binlog) {
            let oldest = || admin.privileges().into_iter().map(str::to_owned).collect();
            groups.entry(CLUSTER_ADMIN.to_owned()).or_insert_with(oldest).push(IMPORT_BINLOG.to_owned());
        }
        groups
    }
}
