//! Checks of the names by which calls refer to users, roles, groups and the objects of grants. A name that exists
//! passes, whatever settings or whichever Milvus made it, so that everything can be described and removed.

use std::io;

use super::{Accounts, names};
use crate::cluster::metastore::Metastore;
use crate::error::Rejection;
use crate::state::access::{ANY, AccessView, GrantKey};
use crate::state::name::database_name;

#[derive(Clone, Copy)]
pub(super) struct KnownNames<'a>(&'a Metastore);

impl Accounts {
    pub(super) fn known_names(&self) -> KnownNames<'_> {
        KnownNames(&self.metastore)
    }
}

impl KnownNames<'_> {
    pub fn user(self, name: &str) -> Result<(), Rejection> {
        self.unless(names::user(name, &self.0.config().limits), |view| Ok(view.user(name)?.is_some()))
    }

    pub fn role(self, name: &str) -> Result<(), Rejection> {
        self.unless(names::role(name, &self.0.config().limits), |view| Ok(view.role(name)?.is_some()))
    }

    pub fn group(self, name: &str) -> Result<(), Rejection> {
        self.unless(names::group(name), |view| Ok(view.group(name)?.is_some()))
    }

    /// The name of a privilege or of a group.
    pub fn privilege(self, name: &str) -> Result<(), Rejection> {
        self.unless(names::privilege(name, &self.0.config().limits), |view| Ok(view.group(name)?.is_some()))
    }

    pub fn object_type(self, name: &str) -> Result<(), Rejection> {
        names::object_type(name, &self.0.config().limits)
    }

    pub fn object(self, role: &str, name: &str) -> Result<(), Rejection> {
        self.unless_granted(names::object(name, &self.0.config().limits), role, |key| key.object == name)
    }

    pub fn collection(self, role: &str, name: &str) -> Result<(), Rejection> {
        self.unless_granted(names::collection(name, &self.0.config().limits), role, |key| key.object == name)
    }

    pub fn database(self, role: &str, name: &str) -> Result<(), Rejection> {
        if name == ANY { Ok(()) } else { self.unless_granted(database_name(name), role, |key| key.database == name) }
    }

    fn unless_granted(
        self,
        checked: Result<(), Rejection>,
        role: &str,
        has_name: impl Fn(&GrantKey) -> bool,
    ) -> Result<(), Rejection> {
        self.unless(checked, |view| Ok(view.grants_of(role)?.iter().any(|(key, _)| has_name(key))))
    }

    fn unless(
        self,
        checked: Result<(), Rejection>,
        exists: impl FnOnce(AccessView<'_>) -> io::Result<bool>,
    ) -> Result<(), Rejection> {
        names::unless_existing(checked, self.0, |view| Ok(exists(view.access())?))
    }
}
