//! Makes the records of grants, with the effect that they have in Milvus.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::access::built_in::BuiltInGroup;
use roost_core::access::policy::Groups;
use roost_core::access::privilege::Privilege;
use roost_core::pb::migration::Grant;
use roost_core::pb::migration::access_record::Kind;
use roost_core::pb::store::GrantOrigin;
use roost_core::state::DEFAULT_DATABASE;
use roost_core::state::access::{ANY, GrantKey, ObjectType, PrivilegeLevel, ROOT};
use roost_core::state::limits::MAX_GRANTS;

use super::import::Importer;
use super::narrowed::{self, UserRoles};
use super::scope::{self, PartlyGlobal};
use super::{GROUP_PREFIX, path};
use crate::Result;

/// The length of the grantee ids of older versions, which are part of a hash.
const SHORT_ID: usize = 16;

/// Privileges with their grantors, by grantee id.
type Privileges = BTreeMap<String, Vec<(String, String)>>;

impl Importer<'_> {
    pub(super) fn grants(&mut self, users: &UserRoles, roles: &BTreeSet<String>, groups: &Groups) -> Result<()> {
        let mut grantors = BTreeMap::new();
        let mut old_names = BTreeMap::<GrantKey, Vec<GrantOrigin>>::new();
        for (stored, grantor) in self.stored_grants()? {
            let key =
                if roles.contains(&stored.role) { effect(&stored, groups) } else { Err("its role does not exist") };
            match key {
                Ok(key) => {
                    if stored.privilege == ANY && stored != key {
                        self.report.changed.add(format!("the grant of {stored} becomes {key}, as Milvus applies it"));
                    }
                    old_names.entry(key.clone()).or_default().push(stored.origin());
                    grantors.entry(key).or_insert(grantor);
                }
                Err(reason) => self.report.changed.add(format!("the grant of {stored} is left out: {reason}")),
            }
        }
        self.remove_implied(&mut grantors);
        if grantors.len() as u64 > MAX_GRANTS {
            self.report.refusals.add(format!("revoke all but {MAX_GRANTS} of the {} grants", grantors.len()));
        }
        self.report.changed.add_first(narrowed::lines(users, grantors.keys(), groups).into_iter());
        let mut partly_global = PartlyGlobal::default();
        for (key, grantor) in grantors {
            partly_global.note(&key, groups);
            let title = format!("the grant of {key}");
            let is_renamed = |origins: &Vec<GrantOrigin>| origins.iter().any(|origin| *origin != key.origin());
            let origins = old_names.remove(&key).filter(is_renamed).unwrap_or_default();
            let GrantKey { role, object_type, database, object, privilege } = key;
            let of_group = groups.contains_key(&privilege);
            let grant = Grant {
                role,
                object_type: object_type as i32,
                database,
                object,
                privilege,
                of_group,
                grantor,
                origins,
            };
            self.add(&title, Kind::Grant(grant))?;
            self.report.count("grants");
        }
        self.report.changed.add_first(partly_global.line().into_iter());
        Ok(())
    }

    /// Returns the grants as Milvus lists them, with their grantors.
    fn stored_grants(&mut self) -> Result<Vec<(GrantKey, String)>> {
        let privileges = self.stored_privileges()?;
        let mut used = BTreeSet::new();
        let mut grants = Vec::new();
        for entry in self.meta.scan(path::GRANTEES) {
            let entry = entry?;
            let Some([role, object_type, name]) = self.parts(&entry) else { continue };
            let object_type = ObjectType::named(object_type).ok_or_else(|| entry.damaged("it has no object type"))?;
            let (database, object) = split(name);
            // Milvus falls back on the id that it would give today.
            let own_id = String::from_utf8_lossy(&entry.value).into_owned();
            let ids = [own_id, path::grantee_id(&format!("{}{}", path::GRANTEES, entry.rest()))];
            let Some((id, granted)) = ids.iter().find_map(|id| privileges.get_key_value(id)) else {
                self.report.leave("objects whose grants were all revoked");
                continue;
            };
            if !used.insert(id) && id.len() == SHORT_ID {
                let problem = "shares its id with another one, so Milvus refuses all grants: delete one of the keys";
                self.report.refusals.add(format!("the grantee {} {problem}", entry.key));
            }
            for (privilege, grantor) in granted {
                let key = GrantKey {
                    role: role.to_owned(),
                    object_type,
                    database: database.to_owned(),
                    object: object.to_owned(),
                    privilege: privilege.clone(),
                };
                grants.push((key, grantor.clone()));
            }
        }
        for _ in privileges.iter().filter(|(id, _)| !used.contains(id)).flat_map(|(_, granted)| granted) {
            self.report.leave("privileges that belong to no role");
        }
        Ok(grants)
    }

    fn stored_privileges(&mut self) -> Result<Privileges> {
        let mut privileges = Privileges::new();
        for entry in self.meta.scan(path::PRIVILEGES) {
            let entry = entry?;
            let Some([id, privilege]) = self.parts(&entry) else { continue };
            // A restored backup may name no grantor.
            let grantor = if entry.value.is_empty() { ROOT.into() } else { String::from_utf8_lossy(&entry.value) };
            privileges.entry(id.to_owned()).or_default().push((privilege.to_owned(), grantor.into_owned()));
        }
        Ok(privileges)
    }

    /// Milvus stores the privileges that come with another one, and revokes them with it. Roost derives them, and would
    /// keep stored ones.
    fn remove_implied(&mut self, grantors: &mut BTreeMap<GrantKey, String>) {
        let mut derived = Vec::new();
        for key in grantors.keys() {
            for other in Privilege::stored(&key.privilege).into_iter().flat_map(scope::implied) {
                let implied = GrantKey { privilege: other.stored_name().to_owned(), ..key.clone() };
                if !grantors.contains_key(&implied) {
                    self.report.changed.add(format!("in Roost, the grant of {key} includes {}", other.name()));
                }
                derived.push(implied);
            }
        }
        for key in &derived {
            grantors.remove(key);
        }
    }
}

/// Splits `<database>.<object>`. Grants from before Milvus had databases name only the object.
fn split(name: &str) -> (&str, &str) {
    match name.split_once('.') {
        Some((database, rest)) => (database, rest.split('.').next().unwrap_or_default()),
        None => (DEFAULT_DATABASE, name),
    }
}

/// Returns the grant of Roost that has the effect of a stored one, or why there is none. Milvus takes the object type
/// from the privilege, not from the key, and ignores the object of a global privilege.
fn effect(stored: &GrantKey, groups: &Groups) -> std::result::Result<GrantKey, &'static str> {
    let mut key = GrantKey { object_type: ObjectType::Global, ..stored.clone() };
    let covers_database = match (BuiltInGroup::stored(&key.privilege), Privilege::stored(&key.privilege)) {
        (Some(group), _) => group.level != PrivilegeLevel::Collection,
        (None, Some(group)) if group.is_group() => {
            if key.database == ANY {
                return Err("it has no effect in Milvus, where this group needs the name of a database");
            }
            key.object_type = stored.object_type;
            group.object_type() == ObjectType::Global
        }
        (None, Some(privilege)) => {
            key.object_type = privilege.object_type();
            scope::has_no_object(privilege) || (key.object.is_empty() && key.object_type == ObjectType::Global)
        }
        (None, None) if key.privilege == ANY => true,
        (None, None) => {
            let group = stored.privilege.strip_prefix(GROUP_PREFIX).and_then(|name| groups.get_key_value(name));
            let (name, members) = group.ok_or("there is no such privilege or group")?;
            key.privilege.clone_from(name);
            let mut members = members.iter().filter_map(|member| Privilege::named(member)).peekable();
            key.object.is_empty() && members.peek().is_some() && members.all(scope::has_no_object)
        }
    };
    if covers_database {
        ANY.clone_into(&mut key.object);
    }
    if key.object.is_empty() || key.database.is_empty() {
        return Err("it names no object");
    }
    if !scope::is_literal(&key) {
        return Err("Roost does not match names with patterns");
    }
    Ok(key)
}
