//! Converts Milvus' users, roles, privilege groups and grants into import records.

use std::collections::BTreeSet;

use roost_milvus::access::password::is_default_root_hash;
use roost_milvus::access::policy::GroupMembers;
use roost_milvus::access::privilege::Privilege;
use roost_state_machine::pb::migration::access_record::Kind;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{AccessRecord, Membership, PrivilegeGroup, Role, User};
use roost_state_machine::pb::milvus::PrivilegeGroupInfo;
use roost_state_machine::pb::store;
use roost_state_machine::state::access::{ADMIN, PUBLIC, ROOT, is_built_in};
use roost_state_machine::state::engine::limits::MAX_PRIVILEGE_GROUPS;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::stricter::UserRoles;
use super::{StoredRole, StoredUser, path, scope};
use crate::keys::KvEntry;
use crate::{MetaKv, MigrationReport, RecordSink, Result};

/// The JSON fields of a user across all Milvus versions. Only the first three are still in use.
const USER_FIELDS: [&str; 7] =
    ["encrypted_password", "description", "time_tick", "username", "tenant", "is_super", "sha256_password"];

pub(super) struct Importer<'a> {
    pub meta: &'a MetaKv<'a>,
    records: &'a mut dyn RecordSink,
    pub report: &'a mut MigrationReport,
}

pub(crate) fn import(meta: &MetaKv<'_>, records: &mut dyn RecordSink, report: &mut MigrationReport) -> Result<()> {
    let mut importer = Importer { meta, records, report };
    let users = importer.import_users()?;
    let roles = importer.import_roles()?;
    let users = importer.import_memberships(users, &roles)?;
    let groups = importer.import_groups()?;
    importer.import_grants(&users, &roles, &groups)
}

impl Importer<'_> {
    /// Adds an import record. An invalid record is reported under `label` as a refusal, which blocks the migration.
    pub(super) fn add(&mut self, label: &str, kind: Kind) -> Result<()> {
        let record = AccessRecord { kind: Some(kind) };
        if let Err(rejection) = record.validate() {
            self.report.refusals.add(format!("{label}: Roost cannot hold it: {rejection}"));
            return Ok(());
        }
        self.records.add(Subject::Access(record))
    }

    fn import_users(&mut self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for entry in self.meta.scan(path::USERS) {
            let entry = entry?;
            let Some([name]) = self.split_key(&entry) else { continue };
            let fields = self.parse_json(&entry, &USER_FIELDS)?;
            let stored = StoredUser::deserialize(fields).map_err(|_| entry.damaged("its value is not a user"))?;
            let keeps_password = name == ROOT && is_default_root_hash(&stored.encrypted_password);
            if keeps_password {
                self.report.needs.keeps_root_password = true;
                self.report
                    .changed
                    .add("root has Milvus' published password, so it keeps the one it has in Roost".into());
            }
            let user = User {
                keeps_password,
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

    fn import_roles(&mut self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::from([ADMIN.to_owned(), PUBLIC.to_owned()]);
        for entry in self.meta.scan(path::ROLES) {
            let entry = entry?;
            let Some([name]) = self.split_key(&entry) else { continue };
            let fields = self.parse_json(&entry, &["description"])?;
            let stored = StoredRole::deserialize(fields).map_err(|_| entry.damaged("its value is not a role"))?;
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

    fn import_memberships(&mut self, users: BTreeSet<String>, roles: &BTreeSet<String>) -> Result<UserRoles> {
        let mut users: UserRoles = users.into_iter().map(|user| (user, BTreeSet::new())).collect();
        for entry in self.meta.scan(path::MEMBERSHIPS) {
            let entry = entry?;
            let Some([user, role]) = self.split_key(&entry) else { continue };
            let label = format!("role {role} of user {user}");
            if let Some(user_roles) = users.get_mut(user).filter(|_| roles.contains(role)) {
                user_roles.insert(role.to_owned());
                self.add(&label, Kind::Membership(Membership { user: user.to_owned(), role: role.to_owned() }))?;
                self.report.count("roles of users");
            } else {
                self.report.changed.add(format!("{label} is left out, because one of them does not exist"));
            }
        }
        Ok(users)
    }

    fn import_groups(&mut self) -> Result<GroupMembers> {
        let mut groups = GroupMembers::new();
        for entry in self.meta.scan(path::GROUPS) {
            let entry = entry?;
            let info: PrivilegeGroupInfo = entry.decode()?;
            let name = entry.suffix();
            if info.group_name != name {
                return Err(entry.damaged("its value has another name"));
            }
            let label = format!("privilege group {name}");
            // Roost's grants refer to a custom group without a prefix, so its name could collide with a privilege.
            if Privilege::from_stored_name(name).is_some() {
                self.report.refusals.add(format!("{label}: Roost reserves the name: replace the group in Milvus"));
            }
            let members = self.members(&label, &info);
            let row = store::PrivilegeGroup {
                level: members.first().and_then(|first| first.level()).map_or(0, |level| level as u32),
                privileges: members.iter().map(|member| member.name().to_owned()).collect(),
            };
            groups.insert(name.to_owned(), row.privileges.clone());
            self.add(&label, Kind::Group(PrivilegeGroup { name: name.to_owned(), row: Some(row) }))?;
            self.report.count("privilege groups");
        }
        if groups.len() > MAX_PRIVILEGE_GROUPS {
            let count = groups.len();
            self.report.refusals.add(format!("drop all but {MAX_PRIVILEGE_GROUPS} of the {count} privilege groups"));
        }
        Ok(groups)
    }

    /// Returns the members that are individual privileges. Nested groups have no effect in Milvus, but would in Roost.
    fn members(&mut self, label: &str, info: &PrivilegeGroupInfo) -> Vec<Privilege> {
        let mut members = Vec::new();
        for name in info.privileges.iter().map(|member| &member.name) {
            match Privilege::from_name(name).filter(|privilege| !privilege.is_group()) {
                Some(privilege) if members.contains(&privilege) => {}
                Some(privilege) => members.push(privilege),
                None => self.report.changed.add(format!("{label} loses {name}, which is not a single privilege")),
            }
        }
        for member in &members {
            for other in scope::implied(*member).filter(|other| !members.contains(other)) {
                self.report.changed.add(format!("{label}: in Roost, {} includes {}", member.name(), other.name()));
            }
        }
        members
    }

    /// Splits the key's suffix into `N` components. Reports a key of another shape as unknown; Milvus ignores such
    /// keys.
    pub(super) fn split_key<'e, const N: usize>(&mut self, entry: &'e KvEntry) -> Option<[&'e str; N]> {
        let parts: Vec<&str> = entry.suffix().split('/').collect();
        let parts = <[&str; N]>::try_from(parts).ok().filter(|parts| !parts.contains(&""));
        if parts.is_none() {
            self.report.unknown.add(entry.key.clone());
        }
        parts
    }

    /// Parses a JSON object and reports unknown fields. The parser's error is discarded, as it may quote a secret.
    fn parse_json(&mut self, entry: &KvEntry, known_fields: &[&str]) -> Result<Value> {
        let mut fields = Map::new();
        if !entry.value.is_empty() {
            fields =
                serde_json::from_slice(&entry.value).map_err(|_| entry.damaged("its value is not a JSON object"))?;
        }
        for name in fields.keys().filter(|name| !known_fields.contains(&name.as_str())) {
            self.report.unknown.add(format!("field {name:?} (key {})", entry.key));
        }
        Ok(Value::Object(fields))
    }
}
