//! Refuses a change that would make the policy too large for Milvus' proxies. A change that adds nothing always passes,
//! so a policy that is too large can shrink.
//!
//! The leader checks this, not `apply`: the size depends on its settings and on Milvus' version.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::{CommandLimit, Metastore, Reservation};
use roost_state_machine::error::Rejection;
use roost_state_machine::state::access::{
    AccessCommand, AlterPrivilegeGroup, BindRole, GrantKey, GroupMember, RestoreRbac,
};
use roost_state_machine::state::catalog::name::database_or_default;
use roost_state_machine::state::{CollectionChange, Command, RenameCollection};
use tokio::sync::RwLock;

use super::policy::GroupMembers;
use super::policy_cache::{AccessPolicy, PolicyCache};
use super::proxy_policy::{POLICY_BYTES_MAX, ProxyPolicy};

pub struct PolicyLimit {
    policy: Arc<PolicyCache>,
    /// The growth by commands that are not applied yet.
    reserved_bytes: Arc<AtomicUsize>,
    /// A change of groups alters the growth of other commands, so it runs alone.
    groups_lock: Arc<RwLock<()>>,
}

/// Counts a command's growth until it is dropped.
struct ReservedBytes {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

/// A change that may grow the policy.
enum Addition {
    Grant(GrantKey),
    UserRole(BindRole),
    GroupMembers(AlterPrivilegeGroup),
    Restore(RestoreRbac),
    Rename(RenameCollection),
}

impl PolicyLimit {
    pub fn new(policy: Arc<PolicyCache>) -> Arc<Self> {
        Arc::new(PolicyLimit { policy, reserved_bytes: Arc::default(), groups_lock: Arc::default() })
    }
}

#[tonic::async_trait]
impl CommandLimit for PolicyLimit {
    async fn reserve(&self, store: &Metastore, call: &Call, command: &Command) -> Result<Reservation, CallError> {
        let Some(addition) = Addition::of(command) else { return Ok(Box::new(())) };
        let lock = async {
            match addition {
                Addition::GroupMembers(_) => Box::new(self.groups_lock.clone().write_owned().await) as Reservation,
                _ => Box::new(self.groups_lock.clone().read_owned().await),
            }
        };
        let lock = tokio::time::timeout_at(call.deadline.into(), lock).await;
        let lock = lock.map_err(|_| Rejection::Unavailable { detail: "other grants are being changed".into() })?;
        let policy = self.policy.clone();
        let total = self.reserved_bytes.clone();
        let reserved = store.list(call, move |_| reserve_bytes(&policy, total, &addition)).await?;
        Ok(Box::new((reserved, lock)))
    }
}

fn reserve_bytes(
    cache: &PolicyCache,
    total: Arc<AtomicUsize>,
    addition: &Addition,
) -> Result<ReservedBytes, CallError> {
    let bytes = addition.growth(cache)?;
    // The reservations are read first. One that ends in between is then counted twice, instead of not at all.
    let reserved = total.fetch_add(bytes, Ordering::SeqCst) + bytes;
    let reservation = ReservedBytes { total, bytes };
    let needed = reserved + cache.for_proxies()?.bytes();
    if bytes > 0 && needed > POLICY_BYTES_MAX {
        let detail = format!(
            "Milvus' proxies would have to read {needed} bytes of grants, at most {POLICY_BYTES_MAX}: revoke some, or \
             grant on `*` instead of on each collection"
        );
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    Ok(reservation)
}

impl Addition {
    fn of(command: &Command) -> Option<Self> {
        let access = match command {
            Command::Access(access) => access,
            Command::Collection(CollectionChange::Rename(rename)) => return Some(Addition::Rename(rename.clone())),
            _ => return None,
        };
        match access {
            AccessCommand::Grant(grant) => Some(Addition::Grant(grant.key.clone())),
            // Proxies get a grant when it loses its condition.
            AccessCommand::SetCondition(set) => set.condition.is_empty().then(|| Addition::Grant(set.key.clone())),
            AccessCommand::BindRole(bind) => bind.bind.then(|| Addition::UserRole(bind.clone())),
            AccessCommand::ChangeGroup(change) => change.add.then(|| Addition::GroupMembers(change.clone())),
            AccessCommand::Restore(restore) => Some(Addition::Restore(restore.clone())),
            AccessCommand::CreateRoot(_)
            | AccessCommand::CreateUser(_)
            | AccessCommand::UpdateUser(_)
            | AccessCommand::DropUser(_)
            | AccessCommand::CreateRole(_)
            | AccessCommand::AlterRole(_)
            | AccessCommand::DropRole(_)
            | AccessCommand::Revoke(_)
            | AccessCommand::CreateGroup(_)
            | AccessCommand::DropGroup(_)
            | AccessCommand::Sweep(_)
            | AccessCommand::RotatePassword(_)
            | AccessCommand::EndOverlap(_)
            | AccessCommand::LimitCollections(_) => None,
        }
    }

    /// Returns by how many bytes the policy would grow.
    fn growth(&self, cache: &PolicyCache) -> io::Result<usize> {
        let policy = cache.current()?;
        let mut added = ProxyPolicy::default();
        let mut removed = ProxyPolicy::default();
        match self {
            Addition::Grant(key) => added.add_grant(key, policy.groups()),
            Addition::UserRole(BindRole { user, role, .. }) => added.add_user_role(user, role),
            Addition::GroupMembers(change) => add_group_members(&mut added, &policy, change),
            Addition::Restore(restore) => add_restored(&mut added, &policy, restore),
            Addition::Rename(RenameCollection { database, name, new_database, new_name, .. }) => {
                let database = database_or_default(database);
                let new_database = if new_database.is_empty() { database } else { new_database };
                for key in policy.roles().flat_map(|role| role.unconditional_grants_on(database, name)) {
                    removed.add_grant(&key, policy.groups());
                    let moved = GrantKey { database: new_database.to_owned(), object: new_name.clone(), ..key };
                    added.add_grant(&moved, policy.groups());
                }
            }
        }
        Ok(cache.for_proxies()?.growth(&added, &removed))
    }
}

fn add_group_members(added: &mut ProxyPolicy, policy: &AccessPolicy, change: &AlterPrivilegeGroup) {
    let groups = with_members(policy.groups(), [(&change.name, &change.members)]);
    let has_grown = |key: &GrantKey| groups.expand(&key.privilege) != policy.groups().expand(&key.privilege);
    let grants = policy.roles().flat_map(|role| role.grants_where(has_grown));
    for (key, _) in grants.filter(|(_, condition)| condition.is_none()) {
        added.add_grant(&key, &groups);
    }
}

fn add_restored(added: &mut ProxyPolicy, policy: &AccessPolicy, restore: &RestoreRbac) {
    let groups = with_members(policy.groups(), restore.groups.iter().map(|(name, members)| (name, members)));
    for grant in &restore.grants {
        added.add_grant(&grant.key, &groups);
    }
    for user in &restore.users {
        for role in &user.roles {
            added.add_user_role(&user.name, role);
        }
    }
}

fn with_members<'a>(
    groups: &GroupMembers,
    additions: impl IntoIterator<Item = (&'a String, &'a Vec<GroupMember>)>,
) -> GroupMembers {
    let mut members = (**groups).clone();
    for (name, added) in additions {
        members.entry(name.clone()).or_default().extend(added.iter().map(|member| member.name.clone()));
    }
    members.into_iter().collect()
}
