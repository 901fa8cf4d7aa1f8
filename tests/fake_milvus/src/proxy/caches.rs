//! A proxy's two caches: collection metadata and shard leaders. Each invalidation evicts exactly what it evicts in
//! Milvus, so an invalidation that the coordinator fails to send shows up as a stale response.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use roost_state_machine::pb::common::MsgType;
use roost_state_machine::pb::proxy::InvalidateCollMetaCacheRequest;
use roost_state_machine::pb::query::ShardLeadersList;

use super::collection::CollectionInfo;

/// A database name and a collection name or alias, as sent by the client.
pub type QualifiedName = (String, String);

#[derive(Default)]
pub struct ProxyCaches(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    descriptions: BTreeMap<QualifiedName, Arc<CollectionInfo>>,
    /// By collection id: descriptions requested before this timestamp are not cached.
    versions: BTreeMap<i64, u64>,
    /// The collection id and the shard leaders.
    leaders: BTreeMap<QualifiedName, (i64, Arc<[ShardLeadersList]>)>,
}

impl ProxyCaches {
    pub fn clear(&self) {
        *self.0.lock() = Entries::default();
    }

    pub fn description(&self, name: &QualifiedName) -> Option<Arc<CollectionInfo>> {
        self.0.lock().descriptions.get(name).cloned()
    }

    pub fn put_description(&self, name: &QualifiedName, description: &Arc<CollectionInfo>) {
        let mut entries = self.0.lock();
        let version = entries.versions.entry(description.id).or_default();
        if description.request_ts >= *version {
            *version = description.request_ts;
            entries.descriptions.insert(name.clone(), description.clone());
        }
    }

    pub fn leaders(&self, name: &QualifiedName, id: i64, is_v3: bool) -> Option<Arc<[ShardLeadersList]>> {
        self.0.lock().leaders.get(&leaders_key(name, id, is_v3)).map(|(_, shards)| shards.clone())
    }

    pub fn put_leaders(&self, name: &QualifiedName, id: i64, is_v3: bool, shards: Arc<[ShardLeadersList]>) {
        self.0.lock().leaders.insert(leaders_key(name, id, is_v3), (id, shards));
    }

    /// Handles InvalidateShardLeaderCache.
    pub fn evict_leaders(&self, ids: &[i64]) {
        self.0.lock().leaders.retain(|_, (id, _)| !ids.contains(id));
    }

    /// Handles InvalidateCollectionMetaCache.
    pub fn evict(&self, request: &InvalidateCollMetaCacheRequest, is_v3: bool) {
        let base = request.base.clone().unwrap_or_default();
        let name = (request.db_name.clone(), request.collection_name.clone());
        let id = request.collection_id;
        let mut entries = self.0.lock();
        let mut names = match base.msg_type() {
            MsgType::DropDatabase | MsgType::AlterDatabase => {
                return entries.evict_database(&name.0, base.msg_type(), is_v3);
            }
            MsgType::CreatePartition | MsgType::DropPartition => return drop(entries.evict_id(id, base.timestamp)),
            MsgType::LoadCollection | MsgType::ReleaseCollection => entries.evict_id(id, 0),
            MsgType::AlterCollection | MsgType::AlterCollectionField if !is_v3 => entries.evict_id(id, 0),
            _ => {
                entries.descriptions.remove(&name);
                entries.leaders.remove(&name);
                entries.evict_id(id, base.timestamp)
            }
        };
        // Milvus 2.6 evicts leaders only in the request's database, and a request for a load names no database.
        names.retain(|(database, _)| *database == request.db_name);
        entries.leaders.retain(|name, (cached_id, _)| if is_v3 { *cached_id != id } else { !names.contains(name) });
    }
}

/// Milvus 2.6 caches shard leaders by collection name, and 3.0 by collection id.
fn leaders_key(name: &QualifiedName, id: i64, is_v3: bool) -> QualifiedName {
    if is_v3 { (String::new(), id.to_string()) } else { name.clone() }
}

impl Entries {
    /// Evicts a collection's descriptions and returns their names. A `time` of 0 leaves the version unchanged.
    fn evict_id(&mut self, id: i64, time: u64) -> Vec<QualifiedName> {
        let version = self.versions.entry(id).or_default();
        if time != 0 && std::mem::replace(version, time) > time {
            return Vec::new();
        }
        let matching = self.descriptions.iter().filter(|(_, description)| description.id == id);
        let names = matching.map(|(name, _)| name.clone()).collect();
        self.descriptions.retain(|_, description| description.id != id);
        names
    }

    fn evict_database(&mut self, database: &str, msg_type: MsgType, is_v3: bool) {
        let is_dropped = msg_type == MsgType::DropDatabase;
        if is_dropped || !is_v3 {
            self.descriptions.retain(|(db, _), _| db != database);
        }
        if is_dropped && !is_v3 {
            self.leaders.retain(|(db, _), _| db != database);
        }
    }
}
