//! The `security.privilege_groups` section: overrides the members of the built-in privilege groups.

use roost_state_machine::pb::common::ObjectPrivilege;
use serde::{Deserialize, Serialize};

use super::validate::ErrorList;

/// The privileges of each built-in group, by API name. An empty list keeps Milvus' defaults. An override must be
/// exhaustive: unlike the defaults, it does not implicitly include the next weaker group of the same level.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct PrivilegeGroups {
    pub cluster_read_only: Vec<String>,
    pub cluster_read_write: Vec<String>,
    pub cluster_admin: Vec<String>,
    pub database_read_only: Vec<String>,
    pub database_read_write: Vec<String>,
    pub database_admin: Vec<String>,
    pub collection_read_only: Vec<String>,
    pub collection_read_write: Vec<String>,
    pub collection_admin: Vec<String>,
    /// This group and the next two apply to v1 grants (by object type). Proxies expand them using their own settings.
    pub read_only: Vec<String>,
    pub read_write: Vec<String>,
    pub admin: Vec<String>,
}

impl PrivilegeGroups {
    /// Returns the API name and the privileges of each overridden group.
    pub fn overrides(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        let changed = self.all().into_iter().filter(|(.., privileges)| !privileges.is_empty());
        changed.map(|(_, name, privileges)| (name.to_owned(), privileges.clone()))
    }

    /// Returns `(setting key, API name, privileges)` for each group.
    fn all(&self) -> [(&'static str, &'static str, &Vec<String>); 12] {
        [
            ("cluster_read_only", "ClusterReadOnly", &self.cluster_read_only),
            ("cluster_read_write", "ClusterReadWrite", &self.cluster_read_write),
            ("cluster_admin", "ClusterAdmin", &self.cluster_admin),
            ("database_read_only", "DatabaseReadOnly", &self.database_read_only),
            ("database_read_write", "DatabaseReadWrite", &self.database_read_write),
            ("database_admin", "DatabaseAdmin", &self.database_admin),
            ("collection_read_only", "CollectionReadOnly", &self.collection_read_only),
            ("collection_read_write", "CollectionReadWrite", &self.collection_read_write),
            ("collection_admin", "CollectionAdmin", &self.collection_admin),
            ("read_only", "GroupReadOnly", &self.read_only),
            ("read_write", "GroupReadWrite", &self.read_write),
            ("admin", "GroupAdmin", &self.admin),
        ]
    }

    pub(super) fn check(&self, errors: &mut ErrorList) {
        for (key, _, privileges) in self.all() {
            for name in privileges {
                errors.check(is_single_privilege(name), format!("security.privilege_groups.{key}"), || {
                    format!("`{name}` is not a single privilege, such as Search")
                });
            }
        }
    }
}

fn is_single_privilege(name: &str) -> bool {
    let is_group = name == "All" || name.starts_with("Group");
    !is_group && ObjectPrivilege::from_str_name(&format!("Privilege{name}")).is_some()
}
