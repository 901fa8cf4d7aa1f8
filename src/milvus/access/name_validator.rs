//! Validates names that refer to existing users, roles, groups and grant objects. An existing name is always accepted,
//! even if it was created under other settings or by another Milvus version, so it can still be described and dropped.

use std::io;

use roost_cluster::metastore::Metastore;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::access::{ANY, AccessView, GrantKey};
use roost_state_machine::state::catalog::name::check_database;

use super::{RbacManager, names};

#[derive(Clone, Copy)]
pub(super) struct NameValidator<'a>(&'a Metastore);

impl RbacManager {
    pub(super) fn name_validator(&self) -> NameValidator<'_> {
        NameValidator(&self.metastore)
    }
}

impl NameValidator<'_> {
    pub fn check_user(self, name: &str) -> Result<(), Rejection> {
        self.allow_existing(names::validate_user(name, &self.0.config().limits), |view| Ok(view.user(name)?.is_some()))
    }

    pub fn check_role(self, name: &str) -> Result<(), Rejection> {
        self.allow_existing(names::role(name, &self.0.config().limits), |view| Ok(view.role(name)?.is_some()))
    }

    pub fn check_group(self, name: &str) -> Result<(), Rejection> {
        self.allow_existing(names::validate_group(name), |view| Ok(view.group(name)?.is_some()))
    }

    /// Checks the name of a privilege or a privilege group.
    pub fn check_privilege(self, name: &str) -> Result<(), Rejection> {
        self.allow_existing(names::validate_privilege(name, &self.0.config().limits), |view| {
            Ok(view.group(name)?.is_some())
        })
    }

    pub fn check_object_type(self, name: &str) -> Result<(), Rejection> {
        names::validate_object_type(name, &self.0.config().limits)
    }

    pub fn check_object(self, role: &str, name: &str) -> Result<(), Rejection> {
        self.allow_granted(names::validate_object(name, &self.0.config().limits), role, |key| key.object == name)
    }

    pub fn check_collection(self, role: &str, name: &str) -> Result<(), Rejection> {
        self.allow_granted(names::collection(name, &self.0.config().limits), role, |key| key.object == name)
    }

    pub fn check_database(self, role: &str, name: &str) -> Result<(), Rejection> {
        if name == ANY { Ok(()) } else { self.allow_granted(check_database(name), role, |key| key.database == name) }
    }

    fn allow_granted(
        self,
        result: Result<(), Rejection>,
        role: &str,
        has_name: impl Fn(&GrantKey) -> bool,
    ) -> Result<(), Rejection> {
        self.allow_existing(result, |view| Ok(view.role_grants(role)?.iter().any(|(key, _)| has_name(key))))
    }

    fn allow_existing(
        self,
        result: Result<(), Rejection>,
        exists: impl FnOnce(AccessView<'_>) -> io::Result<bool>,
    ) -> Result<(), Rejection> {
        names::unless_exists(result, self.0, |view| Ok(exists(view.access())?))
    }
}
