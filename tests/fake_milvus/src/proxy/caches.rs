//! What a proxy remembers until the coordinator tells it otherwise: descriptions of collections, and apart from them
//! their shard leaders. Each notice evicts exactly what it evicts in Milvus, so a missing one shows as a stale answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::collection::Description;
use roost_core::pb::common::MsgType;
use roost_core::pb::proxy::InvalidateCollMetaCacheRequest;
use roost_core::pb::query::ShardLeadersList;

/// A database and a name in it, as a client has given them. The name may be an alias.
pub type GivenName = (String, String);

#[derive(Default)]
pub struct ProxyCaches(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    descriptions: BTreeMap<GivenName, Arc<Description>>,
    /// By collection: descriptions that were requested before this time are not kept.
    versions: BTreeMap<i64, u64>,
    /// Each with the id of its collection.
    leaders: BTreeMap<GivenName, (i64, Arc<[ShardLeadersList]>)>,
}

impl ProxyCaches {
    /// Forgets everything, as a process that starts again.
    pub fn clear(&self) {
        *self.0.lock() = Entries::default();
    }

    pub fn description(&self, name: &GivenName) -> Option<Arc<Description>> {
        self.0.lock().descriptions.get(name).cloned()
    }

    pub fn keep_description(&self, name: &GivenName, description: &Arc<Description>) {
        let mut entries = self.0.lock();
        let version = entries.versions.entry(description.id).or_default();
        if description.requested >= *version {
            *version = description.requested;
            entries.descriptions.insert(name.clone(), description.clone());
        }
    }

    pub fn leaders(&self, name: &GivenName, id: i64, is_3: bool) -> Option<Arc<[ShardLeadersList]>> {
        self.0.lock().leaders.get(&leaders_key(name, id, is_3)).map(|(_, shards)| shards.clone())
    }

    pub fn keep_leaders(&self, name: &GivenName, id: i64, is_3: bool, shards: Arc<[ShardLeadersList]>) {
        self.0.lock().leaders.insert(leaders_key(name, id, is_3), (id, shards));
    }

    /// Follows InvalidateShardLeaderCache.
    pub fn evict_leaders(&self, ids: &[i64]) {
        self.0.lock().leaders.retain(|_, (id, _)| !ids.contains(id));
    }

    /// Follows InvalidateCollectionMetaCache.
    pub fn evict(&self, notice: &InvalidateCollMetaCacheRequest, is_3: bool) {
        let base = notice.base.clone().unwrap_or_default();
        let name = (notice.db_name.clone(), notice.collection_name.clone());
        let id = notice.collection_id;
        let mut entries = self.0.lock();
        let mut names = match base.msg_type() {
            MsgType::DropDatabase | MsgType::AlterDatabase => {
                return entries.evict_database(&name.0, base.msg_type(), is_3);
            }
            MsgType::CreatePartition | MsgType::DropPartition => return drop(entries.evict_id(id, base.timestamp)),
            MsgType::LoadCollection | MsgType::ReleaseCollection => entries.evict_id(id, 0),
            MsgType::AlterCollection | MsgType::AlterCollectionField if !is_3 => entries.evict_id(id, 0),
            _ => {
                entries.descriptions.remove(&name);
                entries.leaders.remove(&name);
                entries.evict_id(id, base.timestamp)
            }
        };
        // 2.6 looks for them in the database of the notice, and that about a load names none.
        names.retain(|(database, _)| *database == notice.db_name);
        entries.leaders.retain(|name, (of, _)| if is_3 { *of != id } else { !names.contains(name) });
    }
}

/// A proxy of 2.6 finds shard leaders by the name, and one of 3.0 by the id.
fn leaders_key(name: &GivenName, id: i64, is_3: bool) -> GivenName {
    if is_3 { (String::new(), id.to_string()) } else { name.clone() }
}

impl Entries {
    /// Evicts the descriptions of a collection, and returns their names. A `time` of 0 does not affect later ones.
    fn evict_id(&mut self, id: i64, time: u64) -> Vec<GivenName> {
        let version = self.versions.entry(id).or_default();
        if time != 0 && std::mem::replace(version, time) > time {
            return Vec::new();
        }
        let own = self.descriptions.iter().filter(|(_, description)| description.id == id);
        let names = own.map(|(name, _)| name.clone()).collect();
        self.descriptions.retain(|_, description| description.id != id);
        names
    }

    fn evict_database(&mut self, database: &str, why: MsgType, is_3: bool) {
        let is_dropped = why == MsgType::DropDatabase;
        if is_dropped || !is_3 {
            self.descriptions.retain(|(of, _), _| of != database);
        }
        if is_dropped && !is_3 {
            self.leaders.retain(|(of, _), _| of != database);
        }
    }
}
