//! Makes the records of users, roles and privilege groups, and then those of the grants.

use std::collections::BTreeSet;

use roost_core::access::policy::Groups;
use roost_core::access::privilege::Privilege;
use roost_core::pb::migration::access_record::Kind;
use roost_core::pb::migration::record::Subject;
use roost_core::pb::migration::{AccessRecord, Membership, PrivilegeGroup, Role, User};
use roost_core::pb::milvus::PrivilegeGroupInfo;
use roost_core::pb::store;
use roost_core::state::access::{ADMIN, PUBLIC, is_built_in};
use roost_core::state::limits::MAX_PRIVILEGE_GROUPS;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::narrowed::UserRoles;
use super::{StoredRole, StoredUser, path, scope};
use crate::keys::Entry;
use crate::{Meta, Records, Report, Result};

/// The fields of a user in any version of Milvus. It still uses the first three.
const USER_FIELDS: [&str; 7] =
    ["encrypted_password", "description", "time_tick", "username", "tenant", "is_super", "sha256_password"];

/// Where an import reads, and where its results go.
pub(super) struct Importer<'a> {
    pub meta: &'a Meta<'a>,
    records: &'a mut dyn Records,
    pub report: &'a mut Report,
}

pub(crate) fn import(meta: &Meta<'_>, records: &mut dyn Records, report: &mut Report) -> Result<()> {
    let mut importer = Importer { meta, records, report };
    let users = importer.users()?;
    let roles = importer.roles()?;
    let users = importer.memberships(users, &roles)?;
    let groups = importer.groups()?;
    importer.grants(&users, &roles, &groups)
}

impl Importer<'_> {
    /// Adds a record about the thing that `title` names, unless Roost would reject it.
    pub(super) fn add(&mut self, title: &str, kind: Kind) -> Result<()> {
        let record = AccessRecord { kind: Some(kind) };
        if let Err(rejection) = record.check() {
            self.report.refusals.add(format!("{title}: Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Access(record))
    }

    fn users(&mut self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for entry in self.meta.scan(path::USERS) {
            let entry = entry?;
            let Some([name]) = self.parts(&entry) else { continue };
            let fields = self.fields(&entry, &USER_FIELDS)?;
            let stored = StoredUser::deserialize(fields).map_err(|_| entry.damaged("its value is no user"))?;
            let user = User {
                name: name.to_owned(),
                password_hash: stored.encrypted_password,
                description: stored.description,
            };
            self.add(&format!("user {name}"), Kind::User(user))?;
            self.report.count("users");
            names.insert(name.to_owned());
        }
        Ok(names)
    }

    fn roles(&mut self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::from([ADMIN.to_owned(), PUBLIC.to_owned()]);
        for entry in self.meta.scan(path::ROLES) {
            let entry = entry?;
            let Some([name]) = self.parts(&entry) else { continue };
            let fields = self.fields(&entry, &["description"])?;
            let stored = StoredRole::deserialize(fields).map_err(|_| entry.damaged("its value is no role"))?;
            if !is_built_in(name) {
                let role = Role { name: name.to_owned(), description: stored.description };
                self.add(&format!("role {name}"), Kind::Role(role))?;
            } else if !stored.description.is_empty() {
                self.report.changed.add(format!("the built-in role {name} loses its description"));
            }
            self.report.count("roles");
            names.insert(name.to_owned());
        }
        Ok(names)
    }

    fn memberships(&mut self, users: BTreeSet<String>, roles: &BTreeSet<String>) -> Result<UserRoles> {
        let mut users: UserRoles = users.into_iter().map(|user| (user, BTreeSet::new())).collect();
        for entry in self.meta.scan(path::MEMBERSHIPS) {
            let entry = entry?;
            let Some([user, role]) = self.parts(&entry) else { continue };
            let title = format!("role {role} of user {user}");
            if let Some(own) = users.get_mut(user).filter(|_| roles.contains(role)) {
                own.insert(role.to_owned());
                self.add(&title, Kind::Membership(Membership { user: user.to_owned(), role: role.to_owned() }))?;
                self.report.count("roles of users");
            } else {
                self.report.changed.add(format!("{title} is left out, because one of them does not exist"));
            }
        }
        Ok(users)
    }

    fn groups(&mut self) -> Result<Groups> {
        let mut groups = Groups::new();
        for entry in self.meta.scan(path::GROUPS) {
            let entry = entry?;
            let info: PrivilegeGroupInfo = entry.decode()?;
            let name = entry.rest();
            if info.group_name != name {
                return Err(entry.damaged("its value has another name"));
            }
            let title = format!("privilege group {name}");
            // Roost's grants name a custom group without a prefix.
            if Privilege::stored(name).is_some() {
                self.report.refusals.add(format!("{title}: Roost reserves the name: replace the group in Milvus"));
            }
            let members = self.members(&title, &info);
            let row = store::PrivilegeGroup {
                level: members.first().and_then(|first| first.level()).map_or(0, |level| level as u32),
                privileges: members.iter().map(|member| member.name().to_owned()).collect(),
            };
            groups.insert(name.to_owned(), row.privileges.clone());
            self.add(&title, Kind::Group(PrivilegeGroup { name: name.to_owned(), row: Some(row) }))?;
            self.report.count("privilege groups");
        }
        if groups.len() > MAX_PRIVILEGE_GROUPS {
            let count = groups.len();
            self.report.refusals.add(format!("drop all but {MAX_PRIVILEGE_GROUPS} of the {count} privilege groups"));
        }
        Ok(groups)
    }

    /// Returns the members that are single privileges. Milvus does not expand a group within a group, but Roost would.
    fn members(&mut self, title: &str, info: &PrivilegeGroupInfo) -> Vec<Privilege> {
        let mut members = Vec::new();
        for name in info.privileges.iter().map(|member| &member.name) {
            match Privilege::named(name).filter(|privilege| !privilege.is_group()) {
                Some(privilege) if members.contains(&privilege) => {}
                Some(privilege) => members.push(privilege),
                None => self.report.changed.add(format!("{title} loses {name}, which is no single privilege")),
            }
        }
        for member in &members {
            for other in scope::implied(*member).filter(|other| !members.contains(other)) {
                self.report.changed.add(format!("{title}: in Roost, {} includes {}", member.name(), other.name()));
            }
        }
        members
    }

    /// Splits a key after its prefix. Milvus ignores a key with another number of parts.
    pub(super) fn parts<'e, const N: usize>(&mut self, entry: &'e Entry) -> Option<[&'e str; N]> {
        let parts: Vec<&str> = entry.rest().split('/').collect();
        let parts = <[&str; N]>::try_from(parts).ok().filter(|parts| !parts.contains(&""));
        if parts.is_none() {
            self.report.unknown.add(entry.key.clone());
        }
        parts
    }

    /// Parses a JSON object and reports its unknown fields. The parser's errors may quote a secret.
    fn fields(&mut self, entry: &Entry, known: &[&str]) -> Result<Value> {
        let mut fields = Map::new();
        if !entry.value.is_empty() {
            fields = serde_json::from_slice(&entry.value).map_err(|_| entry.damaged("its value is no JSON object"))?;
        }
        for name in fields.keys().filter(|name| !known.contains(&name.as_str())) {
            self.report.unknown.add(format!("field {name:?} (key {})", entry.key));
        }
        Ok(Value::Object(fields))
    }
}
