//! This node's compiled access policy, updated incrementally from state machine events.
//!
//! Each reader first applies the pending events, so the policy reflects everything that this node has applied. The
//! events of a Raft entry are published before the entry is reported as applied. After a read barrier, the policy
//! therefore includes every change that any node acknowledged before the barrier began.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard, RwLock};
use roost_cluster::raft_node::{ChangeFeed, RaftNode, StateChange};
use roost_config::PrivilegeGroups;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::pb::store;
use roost_state_machine::state::Event;
use roost_state_machine::state::access::{AccessEvent, AccessView, GrantKey, PUBLIC, stand_in};

use super::aliases::AliasCache;
use super::condition::Condition;
use super::groups::members_by_group;
use super::policy::{GrantCondition, GroupMembers, RolePolicy, UserPolicy};
use super::proxy_policy::ProxyPolicy;
use super::supported::SupportedPrivileges;

/// The users, roles and groups at one moment. The grants of its roles may be newer.
#[derive(Clone, Debug)]
pub struct AccessPolicy {
    users: Arc<HashMap<Box<str>, Arc<UserPolicy>>>,
    roles: Arc<HashMap<Box<str>, Arc<RolePolicy>>>,
    groups: Arc<GroupMembers>,
    public: Arc<RolePolicy>,
    pub supported: SupportedPrivileges,
}

impl AccessPolicy {
    fn empty(groups: GroupMembers, supported: SupportedPrivileges) -> Self {
        // The role exists in the tables only after the first access command.
        let public = Arc::new(RolePolicy::compile(PUBLIC, Vec::new(), &groups));
        let roles = Arc::new(HashMap::from([(PUBLIC.into(), public.clone())]));
        AccessPolicy { users: Arc::default(), roles, groups: Arc::new(groups), public, supported }
    }

    pub(super) fn users(&self) -> impl Iterator<Item = (&str, &UserPolicy)> {
        self.users.iter().map(|(name, user)| (&**name, &**user))
    }

    pub(super) fn roles(&self) -> impl Iterator<Item = &RolePolicy> {
        self.roles.values().map(AsRef::as_ref)
    }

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
    /// Locked after `feed`.
    for_proxies: Mutex<ProxyPolicy>,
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
    grants: BTreeSet<Arc<GrantKey>>,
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
            Event::Access(AccessEvent::Grant(key)) => _ = self.grants.insert(Arc::new(GrantKey::clone(key))),
            Event::Access(AccessEvent::Groups) => self.groups = true,
            Event::Access(AccessEvent::Everything) => self.reload_all = true,
            Event::WorkerChanged { .. } => self.workers = true,
            event if AliasCache::is_affected_by(event) => self.aliases.push(event.clone()),
            _ => {}
        }
    }

    /// Whether anything but aliases has changed.
    fn affects_rights(&self) -> bool {
        self.groups || self.reload_all || !(self.users.is_empty() && self.roles.is_empty() && self.grants.is_empty())
    }
}

impl PolicyCache {
    /// Creates an empty cache; the first [`PolicyCache::current`] reads the tables.
    pub fn new(raft: Arc<dyn RaftNode>, settings: PrivilegeGroups) -> Arc<Self> {
        let feed = Mutex::new(Feed { changes: raft.changes(), stale: true });
        let current = ArcSwap::from_pointee(AccessPolicy::empty(GroupMembers::new(), SupportedPrivileges::default()));
        Arc::new(PolicyCache {
            raft,
            settings,
            current,
            aliases: RwLock::default(),
            feed,
            for_proxies: Mutex::default(),
        })
    }

    /// Returns a policy that reflects every Raft entry applied on this node.
    pub fn current(&self) -> io::Result<Arc<AccessPolicy>> {
        let mut feed = self.feed.lock();
        let mut changes = PendingChanges { reload_all: feed.stale, ..PendingChanges::default() };
        while let Some(change) = feed.changes.try_next() {
            match change {
                StateChange::Events(events) => {
                    for event in events.iter() {
                        changes.record(event);
                    }
                }
                StateChange::Reset => changes.reload_all = true,
            }
        }
        if changes.workers {
            feed.stale = true;
            changes.reload_all |=
                SupportedPrivileges::read(self.raft.view()?.access())? != self.current.load().supported;
            feed.stale = changes.reload_all;
        }
        if !changes.affects_rights() && changes.aliases.is_empty() {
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
        if changes.affects_rights() {
            self.current.store(Arc::new(self.update(view.access(), changes)?));
        }
        feed.stale = false;
        Ok(self.current.load_full())
    }

    /// Returns the policy of Milvus' proxies, as of every Raft entry applied on this node.
    pub fn for_proxies(&self) -> io::Result<MutexGuard<'_, ProxyPolicy>> {
        self.current()?;
        Ok(self.for_proxies.lock())
    }

    fn update(&self, view: AccessView<'_>, mut changes: PendingChanges) -> io::Result<AccessPolicy> {
        let mut for_proxies = self.for_proxies.lock();
        let policy = if changes.reload_all {
            for_proxies.clear();
            changes.roles = view.roles(None, usize::MAX)?.into_iter().map(|(name, _)| name).collect();
            changes.users = view.users(None, usize::MAX)?.into_iter().map(|(name, _)| name).collect();
            let supported = SupportedPrivileges::read(view)?;
            AccessPolicy::empty(members_by_group(view, &self.settings, supported)?, supported)
        } else {
            for_proxies.next_version();
            AccessPolicy::clone(&self.current.load())
        };
        let many_roles = policy.users.values().filter(|user| user.has_many_roles()).cloned().collect();
        let mut update = PolicyUpdate { view, policy, for_proxies: &mut for_proxies, many_roles };
        if changes.groups {
            update.set_groups(members_by_group(view, &self.settings, update.policy.supported)?);
        }
        for name in &changes.roles {
            update.read_role(name)?;
            changes.users.extend(view.role_users(name)?);
        }
        for key in &changes.grants {
            update.set_grant(key, view.grant(key)?.and_then(|row| compile_condition(key, &row)));
        }
        changes.users.iter().try_for_each(|name| update.read_user(name))?;
        Ok(update.policy)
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

/// Reads changed parts of the policy again, and keeps both of its forms in step.
struct PolicyUpdate<'a> {
    view: AccessView<'a>,
    policy: AccessPolicy,
    for_proxies: &'a mut ProxyPolicy,
    /// The users who may have a merged table.
    many_roles: Vec<Arc<UserPolicy>>,
}

impl PolicyUpdate<'_> {
    /// Compiles the grants of those groups again whose privileges have changed.
    fn set_groups(&mut self, groups: GroupMembers) {
        let old = std::mem::replace(&mut self.policy.groups, Arc::new(groups));
        let new = self.policy.groups.clone();
        let changed: BTreeSet<&String> =
            old.keys().chain(new.keys()).filter(|name| old.expand(name) != new.expand(name)).collect();
        if changed.is_empty() {
            return;
        }
        let grants = self.policy.roles().flat_map(|role| role.grants_where(|key| changed.contains(&key.privilege)));
        for (key, condition) in Vec::from_iter(grants) {
            self.replace_grant(&key, Some(condition), &old);
        }
    }

    fn read_role(&mut self, name: &str) -> io::Result<()> {
        let roles = Arc::make_mut(&mut self.policy.roles);
        let new = || Arc::new(RolePolicy::compile(name, Vec::new(), &self.policy.groups));
        let mut gone: BTreeSet<_> =
            roles.entry(name.into()).or_insert_with(new).grants().into_iter().map(|(key, _)| key).collect();
        for (key, row) in self.view.role_grants(name)? {
            gone.remove(&key);
            let grant = compile_condition(&key, &row);
            self.set_grant(&Arc::new(key), grant);
        }
        for key in &gone {
            self.set_grant(key, None);
        }
        if name != PUBLIC && self.view.role(name)?.is_none() {
            Arc::make_mut(&mut self.policy.roles).remove(name);
        }
        Ok(())
    }

    fn set_grant(&mut self, key: &Arc<GrantKey>, grant: Option<GrantCondition>) {
        self.replace_grant(key, grant, &self.policy.groups.clone());
    }

    /// `old_groups` are those with which the previous grant of this key was compiled.
    fn replace_grant(&mut self, key: &Arc<GrantKey>, grant: Option<GrantCondition>, old_groups: &GroupMembers) {
        let Some(role) = self.policy.roles.get(key.role.as_str()) else { return };
        let groups = &self.policy.groups;
        let previous = role.set_grant(key, grant.as_ref(), groups);
        for user in self.many_roles.iter() {
            user.set_merged_grant(key, grant.as_ref(), groups);
        }
        if grant.is_some_and(|condition| condition.is_none()) {
            self.for_proxies.add_grant(key, groups);
        }
        if previous.is_some_and(|condition| condition.is_none()) {
            self.for_proxies.remove_grant(key, old_groups);
        }
    }

    fn read_user(&mut self, name: &str) -> io::Result<()> {
        let users = Arc::make_mut(&mut self.policy.users);
        let previous = match self.view.user(name)? {
            Some(row) => {
                let names = self.view.user_roles(name)?;
                let roles =
                    Vec::from_iter(names.iter().filter_map(|role| self.policy.roles.get(role.as_str()).cloned()));
                for role in &roles {
                    self.for_proxies.add_user_role(name, &role.name);
                }
                let mut user = UserPolicy::new(row.password_hash.into(), row.generation, roles);
                user.previous = self.view.previous_password(name)?;
                for role in user.stand_in_roles() {
                    self.for_proxies.add_user_role(&stand_in(name), role);
                }
                users.insert(name.into(), Arc::new(user))
            }
            None => users.remove(name),
        };
        let old_roles = previous.iter().flat_map(|user| &user.roles);
        for role in old_roles {
            self.for_proxies.remove_user_role(name, &role.name);
        }
        for role in previous.iter().flat_map(|user| user.stand_in_roles()) {
            self.for_proxies.remove_user_role(&stand_in(name), role);
        }
        Ok(())
    }
}

/// Returns `None` for a grant with a condition that this version cannot compile. It allows nothing.
fn compile_condition(key: &GrantKey, row: &store::Grant) -> Option<GrantCondition> {
    if row.condition.is_empty() {
        return Some(None);
    }
    match Condition::compile(&row.condition) {
        Ok(condition) => Some(Some(Arc::new(condition))),
        Err(error) => {
            tracing::error!(grant = %key, %error, "cannot compile a stored condition; the grant allows nothing");
            None
        }
    }
}
