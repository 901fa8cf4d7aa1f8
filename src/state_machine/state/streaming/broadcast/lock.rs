//! Resource locks, which order conflicting broadcast tasks. A pending task has one row per resource that it locks. A
//! resource's rows sort by mode (exclusive first), then by task id, so the first row of each mode is its oldest task.

use std::collections::BTreeMap;
use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::lock_name::LockName;
use crate::pb::messages::ResourceDomain;
use crate::pb::store;
use crate::state::engine::tables::BROADCAST_LOCKS;

/// A resource that a task locks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ResourceKey {
    /// A `messages.ResourceDomain` value.
    pub domain: u8,
    pub key: String,
    /// Whether the lock is shared. Tasks with shared locks on a resource do not wait for each other.
    pub shared: bool,
}

impl ResourceKey {
    pub fn new(domain: ResourceDomain, key: impl Into<String>, shared: bool) -> Self {
        // Milvus' enum values are at most 127.
        ResourceKey { domain: u8::try_from(i32::from(domain)).unwrap_or(u8::MAX), key: key.into(), shared }
    }

    pub fn cluster(shared: bool) -> Self {
        Self::new(ResourceDomain::Cluster, "", shared)
    }

    pub fn database(name: &str, shared: bool) -> Self {
        Self::new(ResourceDomain::DbName, name, shared)
    }

    /// The exclusive lock that covers all users, roles, grants and privilege groups.
    pub fn access() -> Self {
        Self::new(ResourceDomain::Privilege, "", false)
    }

    pub fn collection(database: &str, name: &str) -> Self {
        Self::new(ResourceDomain::CollectionName, format!("{database}:{name}"), false)
    }
}

/// The mode of a lock, as encoded in its key.
const EXCLUSIVE: u8 = 0;
const SHARED: u8 = 1;

fn mode(shared: bool) -> u8 {
    if shared { SHARED } else { EXCLUSIVE }
}

/// Deduplicates the keys; exclusive wins over shared. As in Milvus, every task holds at least a shared cluster lock.
pub(super) fn normalize(keys: &[ResourceKey]) -> Vec<store::ResourceKey> {
    let cluster = ResourceKey::cluster(true);
    let mut locks = BTreeMap::from([((cluster.domain, ""), true)]);
    for key in keys {
        // There is only one cluster, so its key is ignored.
        let name = if key.domain == cluster.domain { "" } else { key.key.as_str() };
        locks.entry((key.domain, name)).and_modify(|shared| *shared &= key.shared).or_insert(key.shared);
    }
    let to_row = |((domain, key), shared): ((u8, &str), bool)| store::ResourceKey {
        domain: domain.into(),
        key: key.to_owned(),
        shared,
    };
    locks.into_iter().map(to_row).collect()
}

pub(super) fn acquire(txn: &mut Txn<'_>, row: &store::BroadcastTask) {
    for key in row.locks() {
        BROADCAST_LOCKS.put(txn, &(LockName::from(key), mode(key.shared), row.id), &store::Present {});
    }
}

pub(super) fn release(txn: &mut Txn<'_>, row: &store::BroadcastTask) {
    for key in row.locks() {
        BROADCAST_LOCKS.delete(txn, &(LockName::from(key), mode(key.shared), row.id));
    }
}

/// Returns an earlier unfinished task that conflicts with this pending one.
pub(super) fn find_blocker(read: &dyn Read, row: &store::BroadcastTask) -> io::Result<Option<i64>> {
    for key in row.locks() {
        let modes: &[u8] = if key.shared { &[EXCLUSIVE] } else { &[EXCLUSIVE, SHARED] };
        for mode in modes {
            let first = BROADCAST_LOCKS.page(read, &(LockName::from(key), *mode), None, 1)?;
            if let Some(((_, _, id), _)) = first.first()
                && *id < row.id
            {
                return Ok(Some(*id));
            }
        }
    }
    Ok(None)
}
