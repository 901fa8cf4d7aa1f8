//! Converts Milvus' grants into import records that have the same effect.

use std::collections::{BTreeMap, BTreeSet};

use roost_milvus::access::built_in::BuiltInGroup;
use roost_milvus::access::policy::GroupMembers;
use roost_milvus::access::privilege::Privilege;
use roost_milvus::access::proxy_policy::{POLICY_BYTES_MAX, ProxyPolicy};
use roost_state_machine::pb::migration::Grant;
use roost_state_machine::pb::migration::access_record::Kind;
use roost_state_machine::pb::store::GrantOrigin;
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::{ANY, GrantKey, ObjectType, PrivilegeLevel, ROOT};
use roost_state_machine::state::engine::limits::MAX_GRANTS;

use super::import::Importer;
use super::scope::{self, ScopedGlobalGrants};
use super::stricter::{self, UserRoles};
use super::{GROUP_PREFIX, path};
use crate::Result;

/// The length of the truncated hash by which older Milvus versions identify a grantee (a role paired with an object).
const LEGACY_ID_LEN: usize = 16;

/// Privileges with their grantors, by grantee id.
type Privileges = BTreeMap<String, Vec<(String, String)>>;

/// Returns why Milvus' proxies could not read these grants from Roost.
fn policy_error<'g>(
    users: &UserRoles,
    grants: impl Iterator<Item = &'g GrantKey>,
    groups: &GroupMembers,
) -> Option<String> {
    let mut policy = ProxyPolicy::default();
    for key in grants {
        policy.add_grant(key, groups);
    }
    for (user, roles) in users {
        for role in roles {
            policy.add_user_role(user, role);
        }
    }
    let bytes = policy.bytes();
    (bytes > POLICY_BYTES_MAX)
        .then(|| format!("revoke grants: proxies would have to read {bytes} bytes of them, at most {POLICY_BYTES_MAX}"))
}

impl Importer<'_> {
    pub(super) fn import_grants(
        &mut self,
        users: &UserRoles,
        roles: &BTreeSet<String>,
        groups: &GroupMembers,
    ) -> Result<()> {
        let mut grantors = BTreeMap::new();
        let mut origins_by_key = BTreeMap::<GrantKey, Vec<GrantOrigin>>::new();
        for (stored, grantor) in self.read_grants()? {
            let key =
                if roles.contains(&stored.role) { to_roost(&stored, groups) } else { Err("its role does not exist") };
            match key {
                Ok(key) => {
                    if stored.privilege == ANY && stored != key {
                        self.report.changed.add(format!("the grant of {stored} becomes {key}, as Milvus applies it"));
                    }
                    origins_by_key.entry(key.clone()).or_default().push(stored.origin());
                    grantors.entry(key).or_insert(grantor);
                }
                Err(reason) => self.report.changed.add(format!("the grant of {stored} is left out: {reason}")),
            }
        }
        self.remove_implied(&mut grantors);
        if grantors.len() as u64 > MAX_GRANTS {
            self.report.refusals.add(format!("revoke all but {MAX_GRANTS} of the {} grants", grantors.len()));
        }
        if let Some(error) = policy_error(users, grantors.keys(), groups) {
            self.report.refusals.add(error);
        }
        self.report.changed.prepend(stricter::warnings(users, grantors.keys(), groups).into_iter());
        let mut scoped_globals = ScopedGlobalGrants::default();
        for (key, grantor) in grantors {
            scoped_globals.record(&key, groups);
            let label = format!("the grant of {key}");
            let is_renamed = |origins: &Vec<GrantOrigin>| origins.iter().any(|origin| *origin != key.origin());
            let origins = origins_by_key.remove(&key).filter(is_renamed).unwrap_or_default();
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
            self.add(&label, Kind::Grant(grant))?;
            self.report.count("grants");
        }
        self.report.changed.prepend(scoped_globals.summary().into_iter());
        Ok(())
    }

    /// Returns the grants as Milvus lists them, with their grantors.
    fn read_grants(&mut self) -> Result<Vec<(GrantKey, String)>> {
        let privileges = self.read_privileges()?;
        let mut used_ids = BTreeSet::new();
        let mut grants = Vec::new();
        for entry in self.meta.scan(path::GRANTEES) {
            let entry = entry?;
            let Some([role, object_type, name]) = self.split_key(&entry) else { continue };
            let object_type =
                ObjectType::from_name(object_type).ok_or_else(|| entry.damaged("it has no object type"))?;
            let (database, object) = split_object_name(name);
            // If the stored id has no privileges, Milvus falls back to the id computed from the key.
            let stored_id = String::from_utf8_lossy(&entry.value).into_owned();
            let ids = [stored_id, path::grantee_id(&format!("{}{}", path::GRANTEES, entry.suffix()))];
            let Some((id, granted)) = ids.iter().find_map(|id| privileges.get_key_value(id)) else {
                self.report.skip("objects whose grants were all revoked");
                continue;
            };
            if !used_ids.insert(id) && id.len() == LEGACY_ID_LEN {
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
        for _ in privileges.iter().filter(|(id, _)| !used_ids.contains(id)).flat_map(|(_, granted)| granted) {
            self.report.skip("privileges that belong to no role");
        }
        Ok(grants)
    }

    fn read_privileges(&mut self) -> Result<Privileges> {
        let mut privileges = Privileges::new();
        for entry in self.meta.scan(path::PRIVILEGES) {
            let entry = entry?;
            let Some([id, privilege]) = self.split_key(&entry) else { continue };
            // A grant restored from a backup may have no grantor.
            let grantor = if entry.value.is_empty() { ROOT.into() } else { String::from_utf8_lossy(&entry.value) };
            privileges.entry(id.to_owned()).or_default().push((privilege.to_owned(), grantor.into_owned()));
        }
        Ok(privileges)
    }

    /// Milvus stores implied privileges explicitly and revokes them with the privilege that implies them. Roost derives
    /// them instead, so a stored copy would survive the revocation.
    fn remove_implied(&mut self, grantors: &mut BTreeMap<GrantKey, String>) {
        let mut derived = Vec::new();
        for key in grantors.keys() {
            for other in Privilege::from_stored_name(&key.privilege).into_iter().flat_map(scope::implied) {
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

/// Splits `<database>.<object>`. Grants that predate databases in Milvus contain only the object.
fn split_object_name(name: &str) -> (&str, &str) {
    match name.split_once('.') {
        Some((database, rest)) => (database, rest.split('.').next().unwrap_or_default()),
        None => (DEFAULT_DATABASE, name),
    }
}

/// Returns the Roost grant that is equivalent to a Milvus grant, or the reason why there is none. Milvus takes the
/// object type from the privilege, not from the key, and ignores the object of a global privilege.
fn to_roost(stored: &GrantKey, groups: &GroupMembers) -> std::result::Result<GrantKey, &'static str> {
    let mut key = GrantKey { object_type: ObjectType::Global, ..stored.clone() };
    let covers_database =
        match (BuiltInGroup::from_stored_name(&key.privilege), Privilege::from_stored_name(&key.privilege)) {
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
                let mut members = members.iter().filter_map(|member| Privilege::from_name(member)).peekable();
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
