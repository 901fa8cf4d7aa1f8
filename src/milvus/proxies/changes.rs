//! Maps catalog and RBAC events to proxy cache invalidations. A proxy caches a collection's metadata and its shard
//! leaders separately, and invalidating one may leave the other in place.

use std::collections::BTreeSet;
use std::io;

use roost_cluster::leader::Leader;
use roost_state_machine::pb::common::MsgType;
use roost_state_machine::pb::common::MsgType::{CreatePartition, DropPartition};
use roost_state_machine::state::access::{AccessEvent, stand_in};
use roost_state_machine::state::{Event, View};

use super::dropped_names::DroppedNames;
use super::invalidation::{Invalidation, StaleMeta};

/// This message type makes a proxy also discard in-flight DescribeCollection responses, and the name's shard leaders.
/// With `AlterCollection`, a 2.6 proxy would cache such a stale response until the next change.
const EVICT_IN_FLIGHT: MsgType = MsgType::RenameCollection;
/// Maximum number of collections in one shard leader invalidation.
const LEADERS_BATCH_SIZE: usize = 4096;

/// Returns the invalidations for an event. `view` reflects this event and possibly later ones.
pub fn invalidations_for(view: &View<'_>, event: &Event) -> io::Result<Vec<Invalidation>> {
    Ok(match event {
        // On creation too: a late response may have re-cached a dropped database of the same name.
        Event::DatabaseCreated { name, .. } | Event::DatabaseDropped { name, .. } => {
            vec![evict_database(MsgType::DropDatabase, name)]
        }
        Event::CollectionCreated { database_id, collection_id, name }
        | Event::CollectionRenamed { old_database_id: database_id, old_name: name, collection_id, .. } => {
            evict_collection(view, EVICT_IN_FLIGHT, *database_id, *collection_id, name)?
        }
        Event::DatabaseAltered { name, .. } => vec![evict_database(MsgType::AlterDatabase, name)],
        // Only DropCollection evicts a collection's cached vchannels. Resend it on undrop, in case the proxy missed it.
        Event::CollectionDropped { database_id, collection_id, name }
        | Event::CollectionUndropped { database_id, collection_id, name, .. } => {
            evict_collection(view, MsgType::DropCollection, *database_id, *collection_id, name)?
        }
        Event::CollectionAltered { database_id, collection_id, name }
        | Event::CollectionTruncated { database_id, collection_id, name } => {
            evict_altered(view, *database_id, *collection_id, name)?
        }
        Event::AliasSet { database_id, collection_id, name } => {
            evict_collection(view, MsgType::AlterAlias, *database_id, *collection_id, name)?
        }
        Event::AliasDropped { database_id, collection_id, name } => {
            evict_collection(view, MsgType::DropAlias, *database_id, *collection_id, name)?
        }
        Event::PartitionCreated { collection_id: id, name, .. } => evict_partition(view, CreatePartition, *id, name)?,
        Event::PartitionAnnounced { collection_id, partition_id: id } => evict_announced(view, *collection_id, *id)?,
        Event::PartitionDropped { collection_id: id, name, .. } => evict_partition(view, DropPartition, *id, name)?,
        Event::LoadChanged { collection_id } => evict_load(MsgType::LoadCollection, *collection_id),
        Event::LoadEnded { collection_id } => evict_load(MsgType::ReleaseCollection, *collection_id),
        Event::ServingChanged { collection_id: Event::CLUSTER_WIDE } => Vec::new(),
        Event::ServingChanged { collection_id } => vec![Invalidation::ShardLeaders(*collection_id)],
        Event::Access(event) => evict_access(event),
        Event::IndexCreated { .. }
        | Event::IndexAltered { .. }
        | Event::IndexDropped { .. }
        | Event::TsoExtended { .. }
        | Event::KeysChanged(_)
        | Event::HistoryCompacted { .. }
        | Event::LeaseGranted { .. }
        | Event::LeaseEnded { .. }
        | Event::WorkerChanged { .. }
        | Event::AssignmentsChanged { .. }
        | Event::BroadcastChanged { .. }
        | Event::ReplicationChanged
        | Event::SegmentsChanged { .. }
        | Event::UnsortedSegmentsChanged { .. }
        | Event::SortQueued
        | Event::CheckpointsChanged { .. }
        | Event::TasksChanged { .. }
        | Event::ImportsChanged { .. }
        | Event::FileResourcesChanged
        | Event::CollectionSnapshotsChanged { .. }
        | Event::SettingChanged { .. }
        | Event::MigrationChanged
        | Event::MoveChanged
        | Event::DelegatorWithdrawn
        | Event::GarbageChanged => Vec::new(),
    })
}

fn evict_access(event: &AccessEvent) -> Vec<Invalidation> {
    match event {
        AccessEvent::User { name } => vec![Invalidation::User(name.clone()), Invalidation::Policy],
        AccessEvent::Role { .. } | AccessEvent::Grant(_) | AccessEvent::Groups => vec![Invalidation::Policy],
        AccessEvent::Everything => vec![Invalidation::Everything],
    }
}

fn evict_collection(
    view: &View<'_>,
    msg_type: MsgType,
    database_id: i64,
    id: i64,
    name: &str,
) -> io::Result<Vec<Invalidation>> {
    // If the database is already dropped, its own event invalidates it.
    let database = view.database_by_id(database_id)?.map(|row| row.name).unwrap_or_default();
    // Without the database, the name would denote a collection of the default database.
    let collection = if database.is_empty() { String::new() } else { name.to_owned() };
    Ok(vec![Invalidation::Meta(StaleMeta {
        msg_type,
        database,
        collection,
        collection_id: id,
        partition: String::new(),
    })])
}

fn evict_altered(view: &View<'_>, database_id: i64, id: i64, name: &str) -> io::Result<Vec<Invalidation>> {
    let evict = |msg_type| evict_collection(view, msg_type, database_id, id, name);
    Ok([evict(MsgType::AlterCollection)?, evict(EVICT_IN_FLIGHT)?].concat())
}

/// Whether this is a frequent event, such as a KV or TSO update, that never affects proxies. Callers skip these events
/// without opening a state view.
pub fn is_irrelevant(event: &Event) -> bool {
    matches!(
        event,
        Event::KeysChanged(_)
            | Event::TsoExtended { .. }
            | Event::LeaseGranted { .. }
            | Event::LeaseEnded { .. }
            | Event::WorkerChanged { .. }
            | Event::AssignmentsChanged { .. }
            | Event::BroadcastChanged { .. }
            | Event::SegmentsChanged { .. }
            | Event::UnsortedSegmentsChanged { .. }
            | Event::SortQueued
            | Event::CheckpointsChanged { .. }
            | Event::TasksChanged { .. }
            | Event::ImportsChanged { .. }
            | Event::FileResourcesChanged
            | Event::SettingChanged { .. }
            | Event::MigrationChanged
            | Event::MoveChanged
            | Event::GarbageChanged
    )
}

/// Whether the event changes the limiter tree that proxies receive.
pub fn affects_limits(event: &Event) -> bool {
    matches!(
        event,
        Event::DatabaseCreated { .. }
            | Event::DatabaseDropped { .. }
            | Event::DatabaseAltered { .. }
            | Event::CollectionCreated { .. }
            | Event::CollectionDropped { .. }
            | Event::CollectionAltered { .. }
            | Event::CollectionRenamed { .. }
            | Event::PartitionCreated { .. }
            | Event::PartitionDropped { .. }
    )
}

/// Invalidates everything that a proxy caches for a database.
fn evict_database(msg_type: MsgType, name: &str) -> Invalidation {
    let empty = String::new;
    Invalidation::Meta(StaleMeta {
        msg_type,
        database: name.to_owned(),
        collection: empty(),
        collection_id: 0,
        partition: empty(),
    })
}

/// A 2.6 proxy keeps its shard leaders after a metadata invalidation, and would keep calling released delegators.
fn evict_load(msg_type: MsgType, collection_id: i64) -> Vec<Invalidation> {
    let empty = String::new;
    let meta = StaleMeta { msg_type, database: empty(), collection: empty(), collection_id, partition: empty() };
    vec![Invalidation::Meta(meta), Invalidation::ShardLeaders(collection_id)]
}

/// Proxies see a partition only once it is announced (written to every vchannel's WAL), so their caches lack it.
fn evict_announced(view: &View<'_>, collection_id: i64, partition_id: i64) -> io::Result<Vec<Invalidation>> {
    let Some(row) = view.partition_by_id(collection_id, partition_id)? else { return Ok(Vec::new()) };
    evict_partition(view, MsgType::CreatePartition, collection_id, &row.name)
}

/// Returns nothing for a dropped collection, which has an event of its own.
fn evict_partition(
    view: &View<'_>,
    msg_type: MsgType,
    collection_id: i64,
    name: &str,
) -> io::Result<Vec<Invalidation>> {
    let Some(row) = view.collection_by_id(collection_id)? else { return Ok(Vec::new()) };
    let Some(database) = view.database_by_id(row.database_id)? else { return Ok(Vec::new()) };
    let collection = row.name;
    let partition = name.to_owned();
    Ok(vec![Invalidation::Meta(StaleMeta { msg_type, database: database.name, collection, collection_id, partition })])
}

/// Expands `Everything` into invalidations for all existing and recently dropped databases and users.
pub(super) fn expand(
    items: BTreeSet<Invalidation>,
    leader: &Leader,
    dropped_names: &DroppedNames,
    is_milvus_3: bool,
) -> io::Result<Vec<Invalidation>> {
    if !items.contains(&Invalidation::Everything) {
        return Ok(items.into_iter().collect());
    }
    let view = leader.view()?;
    let mut databases: BTreeSet<String> = dropped_names.databases().into_iter().collect();
    let mut users: BTreeSet<String> = dropped_names.users().into_iter().collect();
    let mut collections = Vec::new();
    for database in view.databases(None, usize::MAX)? {
        // On DropDatabase, a 2.6 proxy also evicts the shard leaders of the database's collections. A 3.0 proxy caches
        // them by id and keeps them, even for a collection whose release it missed.
        if is_milvus_3 {
            collections.extend(view.collection_ids(database.id, None, usize::MAX)?);
        }
        databases.insert(database.name);
    }
    users.extend(view.access().users(None, usize::MAX)?.into_iter().map(|(name, _)| name));
    users.extend(view.access().previous_passwords()?.iter().map(|(name, _)| stand_in(name)));
    let leaders = collections.chunks(LEADERS_BATCH_SIZE).map(<[i64]>::to_vec);
    let databases = databases.iter().map(|name| evict_database(MsgType::DropDatabase, name));
    let caches = databases.chain(leaders.map(Invalidation::ShardLeadersBatch));
    Ok([Invalidation::Policy].into_iter().chain(users.into_iter().map(Invalidation::User)).chain(caches).collect())
}
