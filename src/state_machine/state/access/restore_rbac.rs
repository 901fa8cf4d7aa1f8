//! RestoreRBAC: atomically restores an RBAC backup. Fails if any part already exists, so nothing is merged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::alter_privilege_group::AlterPrivilegeGroup;
use super::event::AccessEvent;
use super::grant::Grant;
use super::group::GroupMember;
use super::names::ROOT;
use super::view::AccessView;
use super::{grant, group, role, totals, user};
use crate::error::Rejection;
use crate::state::engine::reply::AccessChanged;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredUser {
    pub name: String,
    pub password_hash: String,
    pub roles: Vec<String>,
}

/// Omits the hash, because commands are printed.
impl fmt::Debug for RestoredUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestoredUser").field("name", &self.name).field("roles", &self.roles).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRbac {
    pub users: Vec<RestoredUser>,
    /// Names and descriptions.
    pub roles: Vec<(String, String)>,
    pub grants: Vec<Grant>,
    pub groups: Vec<(String, Vec<GroupMember>)>,
    pub max_users: u64,
    pub max_roles: u64,
}

impl Apply for RestoreRbac {
    const NAME: &'static str = "restore_access";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        for (name, description) in &self.roles {
            if AccessView::new(ctx.txn).role(name)?.is_some() {
                return Err(Rejection::invalid(format!("role [{name}] already exists")).into());
            }
            role::insert(ctx, name, description)?;
        }
        let group_count = group::count(ctx.txn)?;
        for (index, (name, _)) in self.groups.iter().enumerate() {
            if group::lookup(ctx.txn, name)?.is_some() {
                return Err(Rejection::invalid(format!("privilege group [{name}] already exists")).into());
            }
            group::insert(ctx, name, group_count.saturating_add(index))?;
        }
        self.fill_groups(ctx)?;
        for grant in &self.grants {
            if AccessView::new(ctx.txn).role(&grant.key.role)?.is_none() {
                return Err(Rejection::invalid(format!("role [{}] does not exist", grant.key.role)).into());
            }
            grant::restore(ctx, grant)?;
        }
        for restored in &self.users {
            if restored.name == ROOT || AccessView::new(ctx.txn).user(&restored.name)?.is_some() {
                return Err(Rejection::invalid(format!("user [{}] already exists", restored.name)).into());
            }
            user::insert(ctx, &restored.name, &restored.password_hash, "")?;
            for name in &restored.roles {
                if AccessView::new(ctx.txn).role(name)?.is_none() {
                    return Err(Rejection::invalid(format!("role [{name}] does not exist")).into());
                }
                role::bind(ctx, &restored.name, name)?;
            }
        }
        let totals = totals::get(ctx.txn)?;
        if totals.users > self.max_users || totals.roles > self.max_roles {
            let detail = "unable to restore: the number of users or roles would pass the limit".to_owned();
            return Err(Rejection::QuotaExceeded { detail }.into());
        }
        outbox::rbac_restored(ctx, self)?;
        ctx.events.push(Event::Access(AccessEvent::Everything));
        Ok(AccessChanged)
    }
}

impl fmt::Display for RestoreRbac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "restore {} users, {} roles, {} grants, {} privilege groups",
            self.users.len(),
            self.roles.len(),
            self.grants.len(),
            self.groups.len()
        )
    }
}

impl RestoreRbac {
    /// Adds the groups' members in dependency order. A group may contain a group that comes later in the backup, so
    /// each round fills only the groups whose nested groups are already filled.
    fn fill_groups(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let mut deps: Vec<BTreeSet<&str>> = Vec::with_capacity(self.groups.len());
        let mut dependents: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, (_, members)) in self.groups.iter().enumerate() {
            let custom = members.iter().filter(|member| member.level.is_none()).map(|member| member.name.as_str());
            let mut pending = BTreeSet::new();
            for name in custom.collect::<BTreeSet<&str>>() {
                if group::lookup(ctx.txn, name)?.is_none_or(|row| row.level == 0) {
                    pending.insert(name);
                    dependents.entry(name).or_default().push(index);
                }
            }
            deps.push(pending);
        }
        let non_empty_group = |index: &usize| self.groups.get(*index).filter(|(_, members)| !members.is_empty());
        let is_ready = |deps: &[BTreeSet<&str>], index: &usize| deps.get(*index).is_some_and(BTreeSet::is_empty);
        let mut ready: BTreeSet<usize> = (0..self.groups.len()).filter(|index| is_ready(&deps, index)).collect();
        let mut remaining = self.groups.iter().filter(|(_, members)| !members.is_empty()).count();
        while remaining > 0 {
            let mut next = BTreeSet::new();
            let round: Vec<_> = ready.iter().filter_map(non_empty_group).collect();
            if round.is_empty() {
                return Err(Rejection::invalid("privilege groups name groups that are not there").into());
            }
            for (name, members) in round {
                AlterPrivilegeGroup { name: name.clone(), members: members.clone(), add: true }.write(ctx)?;
                remaining -= 1;
                for index in dependents.remove(name.as_str()).unwrap_or_default() {
                    let pending = deps.get_mut(index);
                    if pending.is_some_and(|pending| pending.remove(name.as_str()) && pending.is_empty()) {
                        next.insert(index);
                    }
                }
            }
            ready = next;
        }
        Ok(())
    }
}
