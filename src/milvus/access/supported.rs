//! The privileges that a cluster supports. They depend on the Milvus version, because the proxies enforce the grants.

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::state::access::AccessView;

use super::built_in::BuiltInGroup;
use super::milvus_3;
use super::privilege::Privilege;

/// A cluster-level privilege that Roost demands with every version. Milvus' patch releases added it to ClusterAdmin.
pub(super) const IMPORT_BINLOG: &str = "ImportBinlog";
const CLUSTER_ADMIN: &str = "ClusterAdmin";

/// The default is the privilege set of the oldest supported Milvus version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SupportedPrivileges {
    /// Whether the cluster runs Milvus 3.0, and so has its built-in groups.
    pub is_milvus_3: bool,
    has_import_binlog: bool,
}

impl SupportedPrivileges {
    /// Used for revocations, so that a privilege can still be revoked after a rollback to an older Milvus.
    pub(super) const ALL: Self = SupportedPrivileges { is_milvus_3: true, has_import_binlog: true };

    pub fn read(view: AccessView<'_>) -> io::Result<Self> {
        Ok(SupportedPrivileges { is_milvus_3: view.is_milvus3()?, has_import_binlog: view.has_import_binlog()? })
    }

    pub(super) fn contains(self, privilege: Privilege) -> bool {
        self.is_milvus_3 || !privilege.is_new_in_3() || privilege.name() == IMPORT_BINLOG
    }

    /// Finds a privilege by its API name. An existing custom group takes precedence over a newer privilege of that
    /// name.
    pub(super) fn find(self, view: AccessView<'_>, name: &str) -> io::Result<Option<Privilege>> {
        match Privilege::from_name(name) {
            Some(new) if new.is_new_in_3() && (!self.contains(new) || view.group(name)?.is_some()) => Ok(None),
            other => Ok(other),
        }
    }

    /// Returns the built-in groups whose members may differ from the 2.6 defaults, by API name.
    pub(super) fn changed_groups(self) -> BTreeMap<String, Vec<String>> {
        let mut groups = if self.is_milvus_3 { BTreeMap::from_iter(milvus_3::groups()) } else { BTreeMap::new() };
        if let Some(admin) = BuiltInGroup::from_name(CLUSTER_ADMIN).filter(|_| self.has_import_binlog) {
            let defaults = || admin.privileges().into_iter().map(str::to_owned).collect();
            groups.entry(CLUSTER_ADMIN.to_owned()).or_insert_with(defaults).push(IMPORT_BINLOG.to_owned());
        }
        groups
    }
}
