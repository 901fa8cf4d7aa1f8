//! The node's compiled policy, updated incrementally as the log changes the tables.
//!
//! Each reader first applies the pending events, so the policy reflects everything that this node has applied. The host
//! publishes the events of an entry before it reports the entry as applied. After a read barrier, the policy therefore
//! includes every change that any node acknowledged before the barrier began.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};

use super::aliases::Aliases;
use super::condition::Condition;
use super::groups::members_by_group;
use super::offered::OfferedPrivileges;
use super::policy::{Groups, RolePolicy, UserPolicy};
use crate::cluster::replica::{Change, ChangeFeed, Replica};
use crate::config::PrivilegeGroups;
use crate::pb::store;
use crate::process::shutdown::Shutdown;
use crate::state::Event;
use crate::state::access::{AccessEvent, AccessView, GrantKey, PUBLIC};

#[derive(Debug)]
pub struct Policy {
    users: HashMap<Box<str>, Arc<UserPolicy>>,
    roles: HashMap<Box<str>, Arc<RolePolicy>>,
    groups: Arc<Groups>,
    public: Arc<RolePolicy>,
    pub offered: OfferedPrivileges,
}

impl Policy {
    pub fn user(&self, name: &str) -> Option<&Arc<UserPolicy>> {
        self.users.get(name)
    }

    /// The permissions of every user.
    pub fn public(&self) -> &RolePolicy {
        &self.public
    }

    pub fn groups(&self) -> &Groups {
        &self.groups
    }
}

/// Compiles the policy from the tables and keeps it up to date.
pub struct PolicyCache {
    replica: Arc<dyn Replica>,
    settings: PrivilegeGroups,
    current: ArcSwap<Policy>,
    aliases: RwLock<Aliases>,
    feed: Mutex<Feed>,
}

struct Feed {
    changes: ChangeFeed,
    /// Set until the tables have been read, and after events were missed.
    stale: bool,
}

/// The changes of several events, collected.
#[derive(Debug, Default)]
struct Changes {
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
    groups: bool,
    workers: bool,
    everything: bool,
    aliases: Vec<Event>,
}

impl Changes {
    fn record(&mut self, event: &Event) {
        match event {
            Event::Access(AccessEvent::User { name }) => _ = self.users.insert(name.clone()),
            Event::Access(AccessEvent::Role { name }) => _ = self.roles.insert(name.clone()),
            Event::Access(AccessEvent::Groups) => self.groups = true,
            Event::Access(AccessEvent::Everything) => self.everything = true,
            Event::WorkerChanged { .. } => self.workers = true,
            event if Aliases::concerns(event) => self.aliases.push(event.clone()),
            _ => {}
        }
    }

    fn is_empty(&self) -> bool {
        let named = self.users.is_empty() && self.roles.is_empty() && self.aliases.is_empty();
        named && !self.groups && !self.everything
    }
}

impl PolicyCache {
    /// Creates an empty cache; the first [`PolicyCache::current`] reads the tables.
    pub fn new(replica: Arc<dyn Replica>, settings: PrivilegeGroups) -> Arc<Self> {
        let feed = Mutex::new(Feed { changes: replica.changes(), stale: true });
        let nothing = Policy {
            users: HashMap::new(),
            roles: HashMap::new(),
            groups: Arc::default(),
            public: Arc::new(RolePolicy::compile(PUBLIC, Vec::new(), &Groups::new())),
            offered: OfferedPrivileges::default(),
        };
        let current = ArcSwap::from_pointee(nothing);
        Arc::new(PolicyCache { replica, settings, current, aliases: RwLock::default(), feed })
    }

    /// Returns the policy with every entry that this node has applied.
    pub fn current(&self) -> io::Result<Arc<Policy>> {
        let mut feed = self.feed.lock();
        let mut changes = Changes { everything: feed.stale, ..Changes::default() };
        while let Some(change) = feed.changes.try_next() {
            match change {
                Change::Events(events) => events.iter().for_each(|event| changes.record(event)),
                Change::Reset => changes.everything = true,
            }
        }
        if changes.workers {
            feed.stale = true;
            changes.everything |= OfferedPrivileges::of(self.replica.view()?.access())? != self.current.load().offered;
            feed.stale = changes.everything;
        }
        if changes.is_empty() {
            return Ok(self.current.load_full());
        }
        // Stays set if one of the reads below fails.
        feed.stale = true;
        let view = self.replica.view()?;
        if changes.everything {
            *self.aliases.write() = Aliases::read(&view)?;
        } else if !changes.aliases.is_empty() {
            let mut aliases = self.aliases.write();
            changes.aliases.iter().try_for_each(|event| aliases.record(&view, event))?;
        }
        let policy = match changes.everything {
            true => read(view.access(), &self.settings)?,
            false => amended(view.access(), &self.settings, &self.current.load(), changes)?,
        };
        let policy = Arc::new(policy);
        self.current.store(policy.clone());
        feed.stale = false;
        Ok(policy)
    }

    /// The collection's own name if `alias` is an alias, as of the last [`PolicyCache::current`].
    pub fn collection_of(&self, database: &str, alias: &str) -> Option<String> {
        self.aliases.read().resolve(database, alias).map(str::to_owned)
    }

    /// Keeps the policy up to date between calls, so that each call has little to apply.
    pub async fn follow(self: Arc<Self>, shutdown: Shutdown) {
        let mut changes = self.replica.changes();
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

/// Reads the whole policy from the tables.
fn read(view: AccessView<'_>, settings: &PrivilegeGroups) -> io::Result<Policy> {
    let offered = OfferedPrivileges::of(view)?;
    let groups = Arc::new(members_by_group(view, settings, offered)?);
    let mut roles = HashMap::new();
    for (name, _) in view.roles(None, usize::MAX)? {
        roles.insert(name.as_str().into(), role(view, &name, &groups)?);
    }
    let mut users = HashMap::new();
    for (name, row) in view.users(None, usize::MAX)? {
        users.insert(name.as_str().into(), user(view, &name, row, &roles)?);
    }
    let public = public(&roles, &groups);
    Ok(Policy { users, roles, groups, public, offered })
}

/// Reads the changed roles and users again. If groups changed, the roles that have custom groups are recompiled from
/// their cached grants.
fn amended(view: AccessView<'_>, settings: &PrivilegeGroups, old: &Policy, changes: Changes) -> io::Result<Policy> {
    let Changes { users: mut touched, roles: changed, groups: regrouped, .. } = changes;
    let (mut users, mut roles) = (old.users.clone(), old.roles.clone());
    let groups = if regrouped { Arc::new(members_by_group(view, settings, old.offered)?) } else { old.groups.clone() };
    let with_groups: Vec<RolePolicy> = match regrouped {
        true => roles.values().filter(|role| role.has_groups()).map(|role| role.recompiled(&groups)).collect(),
        false => Vec::new(),
    };
    for role in with_groups {
        touched.extend(view.users_of(&role.name)?);
        roles.insert(role.name.clone(), Arc::new(role));
    }
    for name in changed {
        match view.role(&name)? {
            Some(_) => _ = roles.insert(name.as_str().into(), role(view, &name, &groups)?),
            None => _ = roles.remove(name.as_str()),
        }
        touched.extend(view.users_of(&name)?);
    }
    for name in touched {
        match view.user(&name)? {
            Some(row) => _ = users.insert(name.as_str().into(), user(view, &name, row, &roles)?),
            None => _ = users.remove(name.as_str()),
        }
    }
    let public = public(&roles, &groups);
    Ok(Policy { users, roles, groups, public, offered: old.offered })
}

fn public(roles: &HashMap<Box<str>, Arc<RolePolicy>>, groups: &Groups) -> Arc<RolePolicy> {
    // The role exists only after the first access command.
    roles.get(PUBLIC).cloned().unwrap_or_else(|| Arc::new(RolePolicy::compile(PUBLIC, Vec::new(), groups)))
}

fn role(view: AccessView<'_>, name: &str, groups: &Groups) -> io::Result<Arc<RolePolicy>> {
    let rows = view.grants_of(name)?;
    let grants = rows.into_iter().filter_map(|(key, row)| with_condition(key, &row)).collect();
    Ok(Arc::new(RolePolicy::compile(name, grants, groups)))
}

/// A grant with a condition that this version cannot compile allows nothing.
fn with_condition(key: GrantKey, row: &store::Grant) -> Option<(GrantKey, Option<Arc<Condition>>)> {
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

fn user(
    view: AccessView<'_>,
    name: &str,
    row: store::User,
    roles: &HashMap<Box<str>, Arc<RolePolicy>>,
) -> io::Result<Arc<UserPolicy>> {
    let given = view.roles_of(name)?.iter().filter_map(|name| roles.get(name.as_str()).cloned()).collect();
    Ok(Arc::new(UserPolicy::new(row.password_hash.into(), row.generation, given)))
}
