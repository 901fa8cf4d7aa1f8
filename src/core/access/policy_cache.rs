//! This node's compiled access policy, updated incrementally from state machine events.
//!
//! Each reader first applies the pending events, so the policy reflects everything that this node has applied. The
//! events of a Raft entry are published before the entry is reported as applied. After a read barrier, the policy
//! therefore includes every change that any node acknowledged before the barrier began.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};

use super::aliases::AliasCache;
use super::condition::Condition;
use super::groups::members_by_group;
use super::policy::{GroupMembers, RolePolicy, UserPolicy};
use super::supported::SupportedPrivileges;
use crate::cluster::raft_node::{ChangeFeed, RaftNode, StateChange};
use crate::config::PrivilegeGroups;
use crate::pb::store;
use crate::process::shutdown::Shutdown;
use crate::state::Event;
use crate::state::access::{AccessEvent, AccessView, GrantKey, PUBLIC};

#[derive(Debug)]
pub struct AccessPolicy {
    users: HashMap<Box<str>, Arc<UserPolicy>>,
    roles: HashMap<Box<str>, Arc<RolePolicy>>,
    groups: Arc<GroupMembers>,
    public: Arc<RolePolicy>,
    pub supported: SupportedPrivileges,
}

impl AccessPolicy {
    pub fn user(&self, name: &str) -> Option<&Arc<UserPolicy>> {
        self.users.get(name)
    }

    /// The role `public`, which every user has.
    pub fn public(&self) -> &RolePolicy {
        &self.public
    }

    pub fn groups(&self) -> &GroupMembers {
        &self.groups
    }
}

pub struct PolicyCache {
    raft: Arc<dyn RaftNode>,
    settings: PrivilegeGroups,
    current: ArcSwap<AccessPolicy>,
    aliases: RwLock<AliasCache>,
    feed: Mutex<Feed>,
}

struct Feed {
    changes: ChangeFeed,
    /// Set while a full reload is needed: initially, and after a failed read.
    stale: bool,
}

/// The parts of the policy that a batch of events has invalidated.
#[derive(Debug, Default)]
struct PendingChanges {
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
    groups: bool,
    /// A Milvus node registered, changed or left, so the supported privileges may differ.
    workers: bool,
    reload_all: bool,
    aliases: Vec<Event>,
}

impl PendingChanges {
    fn record(&mut self, event: &Event) {
        match event {
            Event::Access(AccessEvent::User { name }) => _ = self.users.insert(name.clone()),
            Event::Access(AccessEvent::Role { name }) => _ = self.roles.insert(name.clone()),
            Event::Access(AccessEvent::Groups) => self.groups = true,
            Event::Access(AccessEvent::Everything) => self.reload_all = true,
            Event::WorkerChanged { .. } => self.workers = true,
            event if AliasCache::is_affected_by(event) => self.aliases.push(event.clone()),
            _ => {}
        }
    }

    fn is_empty(&self) -> bool {
        let no_entities = self.users.is_empty() && self.roles.is_empty() && self.aliases.is_empty();
        no_entities && !self.groups && !self.reload_all
    }
}

impl PolicyCache {
    /// Creates an empty cache; the first [`PolicyCache::current`] reads the tables.
    pub fn new(raft: Arc<dyn RaftNode>, settings: PrivilegeGroups) -> Arc<Self> {
        let feed = Mutex::new(Feed { changes: raft.changes(), stale: true });
        let empty = AccessPolicy {
            users: HashMap::new(),
            roles: HashMap::new(),
            groups: Arc::default(),
            public: Arc::new(RolePolicy::compile(PUBLIC, Vec::new(), &GroupMembers::new())),
            supported: SupportedPrivileges::default(),
        };
        let current = ArcSwap::from_pointee(empty);
        Arc::new(PolicyCache { raft, settings, current, aliases: RwLock::default(), feed })
    }

    /// Returns a policy that reflects every Raft entry applied on this node.
    pub fn current(&self) -> io::Result<Arc<AccessPolicy>> {
        let mut feed = self.feed.lock();
        let mut changes = PendingChanges { reload_all: feed.stale, ..PendingChanges::default() };
        while let Some(change) = feed.changes.try_next() {
            match change {
                StateChange::Events(events) => events.iter().for_each(|event| changes.record(event)),
                StateChange::Reset => changes.reload_all = true,
            }
        }
        if changes.workers {
            feed.stale = true;
            changes.reload_all |=
                SupportedPrivileges::read(self.raft.view()?.access())? != self.current.load().supported;
            feed.stale = changes.reload_all;
        }
        if changes.is_empty() {
            return Ok(self.current.load_full());
        }
        // Stays set if one of the reads below fails.
        feed.stale = true;
        let view = self.raft.view()?;
        if changes.reload_all {
            *self.aliases.write() = AliasCache::load(&view)?;
        } else if !changes.aliases.is_empty() {
            let mut aliases = self.aliases.write();
            changes.aliases.iter().try_for_each(|event| aliases.apply(&view, event))?;
        }
        let policy = match changes.reload_all {
            true => load_policy(view.access(), &self.settings)?,
            false => update_policy(view.access(), &self.settings, &self.current.load(), changes)?,
        };
        let policy = Arc::new(policy);
        self.current.store(policy.clone());
        feed.stale = false;
        Ok(policy)
    }

    /// Returns the collection that `alias` points to, as of the last [`PolicyCache::current`].
    pub fn resolve_alias(&self, database: &str, alias: &str) -> Option<String> {
        self.aliases.read().resolve(database, alias).map(str::to_owned)
    }

    /// Keeps the policy up to date between calls, so that each call has little to apply.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.raft.changes();
        loop {
            if let Err(error) = self.current() {
                tracing::error!(%error, "cannot read the policy");
            }
            tokio::select! {
                _ = shutdown.requested() => return,
                _ = changes.next() => {}
            }
        }
    }
}

fn load_policy(view: AccessView<'_>, settings: &PrivilegeGroups) -> io::Result<AccessPolicy> {
    let supported = SupportedPrivileges::read(view)?;
    let groups = Arc::new(members_by_group(view, settings, supported)?);
    let mut roles = HashMap::new();
    for (name, _) in view.roles(None, usize::MAX)? {
        roles.insert(name.as_str().into(), load_role(view, &name, &groups)?);
    }
    let mut users = HashMap::new();
    for (name, row) in view.users(None, usize::MAX)? {
        users.insert(name.as_str().into(), load_user(view, &name, row, &roles)?);
    }
    let public = public_role(&roles, &groups);
    Ok(AccessPolicy { users, roles, groups, public, supported })
}

/// Reads the changed roles and users again. If groups changed, the roles that have custom groups are recompiled from
/// their cached grants.
fn update_policy(
    view: AccessView<'_>,
    settings: &PrivilegeGroups,
    old: &AccessPolicy,
    changes: PendingChanges,
) -> io::Result<AccessPolicy> {
    let PendingChanges { users: mut stale_users, roles: stale_roles, groups: groups_changed, .. } = changes;
    let (mut users, mut roles) = (old.users.clone(), old.roles.clone());
    let groups =
        if groups_changed { Arc::new(members_by_group(view, settings, old.supported)?) } else { old.groups.clone() };
    let recompiled: Vec<RolePolicy> = match groups_changed {
        true => roles.values().filter(|role| role.has_custom_groups()).map(|role| role.recompile(&groups)).collect(),
        false => Vec::new(),
    };
    for role in recompiled {
        stale_users.extend(view.role_users(&role.name)?);
        roles.insert(role.name.clone(), Arc::new(role));
    }
    for name in stale_roles {
        match view.role(&name)? {
            Some(_) => _ = roles.insert(name.as_str().into(), load_role(view, &name, &groups)?),
            None => _ = roles.remove(name.as_str()),
        }
        stale_users.extend(view.role_users(&name)?);
    }
    for name in stale_users {
        match view.user(&name)? {
            Some(row) => _ = users.insert(name.as_str().into(), load_user(view, &name, row, &roles)?),
            None => _ = users.remove(name.as_str()),
        }
    }
    let public = public_role(&roles, &groups);
    Ok(AccessPolicy { users, roles, groups, public, supported: old.supported })
}

fn public_role(roles: &HashMap<Box<str>, Arc<RolePolicy>>, groups: &GroupMembers) -> Arc<RolePolicy> {
    // The role exists only after the first access command.
    roles.get(PUBLIC).cloned().unwrap_or_else(|| Arc::new(RolePolicy::compile(PUBLIC, Vec::new(), groups)))
}

fn load_role(view: AccessView<'_>, name: &str, groups: &GroupMembers) -> io::Result<Arc<RolePolicy>> {
    let rows = view.role_grants(name)?;
    let grants = rows.into_iter().filter_map(|(key, row)| compile_condition(key, &row)).collect();
    Ok(Arc::new(RolePolicy::compile(name, grants, groups)))
}

/// A grant with a condition that this version cannot compile allows nothing.
fn compile_condition(key: GrantKey, row: &store::Grant) -> Option<(GrantKey, Option<Arc<Condition>>)> {
    if row.condition.is_empty() {
        return Some((key, None));
    }
    match Condition::compile(&row.condition) {
        Ok(condition) => Some((key, Some(Arc::new(condition)))),
        Err(error) => {
            tracing::error!(grant = %key, %error, "cannot compile a stored condition; the grant allows nothing");
            None
        }
    }
}

fn load_user(
    view: AccessView<'_>,
    name: &str,
    row: store::User,
    roles: &HashMap<Box<str>, Arc<RolePolicy>>,
) -> io::Result<Arc<UserPolicy>> {
    let user_roles = view.user_roles(name)?.iter().filter_map(|name| roles.get(name.as_str()).cloned()).collect();
    Ok(Arc::new(UserPolicy::new(row.password_hash.into(), row.generation, user_roles)))
}
