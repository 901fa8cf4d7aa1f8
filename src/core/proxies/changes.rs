//! The cache entries of proxies that a change of the catalogue or of access control makes stale. A proxy keeps a
//! collection's description and its shard leaders apart, and a notice about one of them may leave the other.

use std::io;

use super::invalidation::{Invalidation, StaleMeta};
use crate::pb::common::MsgType;
use crate::state::access::AccessEvent;
use crate::state::{Event, View};

/// With this type a proxy also discards a description that it has requested before, and the shard leaders of the name.
/// With `AlterCollection`, one of 2.6 would cache such a description until the next change.
const WITH_LATE_REPLIES: MsgType = MsgType::RenameCollection;

/// Returns what the event makes stale. `view` includes the event and perhaps later ones.
pub fn stale_after(view: &View<'_>, event: &Event) -> io::Result<Vec<Invalidation>> {
    let things = match event {
        // A late reply may have brought back the entry of a dropped one with this name.
        Event::DatabaseCreated { name, .. } | Event::DatabaseDropped { name, .. } => {
            vec![of_database(MsgType::DropDatabase, name)]
        }
        Event::CollectionCreated { database_id, collection_id, name }
        | Event::CollectionRenamed { old_database_id: database_id, old_name: name, collection_id, .. } => {
            collection(view, WITH_LATE_REPLIES, *database_id, *collection_id, name)?
        }
        Event::DatabaseAltered { name, .. } => vec![of_database(MsgType::AlterDatabase, name)],
        // Only the notice of a drop makes a proxy forget the vchannels of an id, and it may have missed the first one.
        Event::CollectionDropped { database_id, collection_id, name }
        | Event::CollectionUndropped { database_id, collection_id, name, .. } => {
            collection(view, MsgType::DropCollection, *database_id, *collection_id, name)?
        }
        Event::CollectionAltered { database_id, collection_id, name }
        | Event::CollectionTruncated { database_id, collection_id, name } => {
            altered(view, *database_id, *collection_id, name)?
        }
        Event::AliasSet { database_id, collection_id, name } => {
            collection(view, MsgType::AlterAlias, *database_id, *collection_id, name)?
        }
        Event::AliasDropped { database_id, collection_id, name } => {
            collection(view, MsgType::DropAlias, *database_id, *collection_id, name)?
        }
        Event::PartitionCreated { collection_id, name, .. } => {
            partition(view, MsgType::CreatePartition, *collection_id, name)?
        }
        Event::PartitionAnnounced { collection_id, partition_id } => announced(view, *collection_id, *partition_id)?,
        Event::PartitionDropped { collection_id, name, .. } => {
            partition(view, MsgType::DropPartition, *collection_id, name)?
        }
        Event::LoadChanged { collection_id } => of_load(MsgType::LoadCollection, *collection_id),
        Event::LoadEnded { collection_id } => of_load(MsgType::ReleaseCollection, *collection_id),
        Event::ServingChanged { collection_id: 0 } => Vec::new(),
        Event::ServingChanged { collection_id } => vec![Invalidation::Leaders(*collection_id)],
        Event::Access(event) => of_access(event),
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
        | Event::GarbageChanged => Vec::new(),
    };
    Ok(things)
}

fn of_access(event: &AccessEvent) -> Vec<Invalidation> {
    match event {
        AccessEvent::User { name } => vec![Invalidation::User(name.clone()), Invalidation::Policy],
        AccessEvent::Role { .. } | AccessEvent::Groups => vec![Invalidation::Policy],
        AccessEvent::Everything => vec![Invalidation::Everything],
    }
}

fn collection(view: &View<'_>, why: MsgType, database_id: i64, id: i64, name: &str) -> io::Result<Vec<Invalidation>> {
    // If the database is already dropped, its own event invalidates it.
    let database = view.database_by_id(database_id)?.map(|row| row.name).unwrap_or_default();
    // Without the database, the name would denote a collection of the default database.
    let collection = if database.is_empty() { String::new() } else { name.to_owned() };
    Ok(vec![Invalidation::Meta(StaleMeta { why, database, collection, collection_id: id, partition: String::new() })])
}

fn altered(view: &View<'_>, database_id: i64, id: i64, name: &str) -> io::Result<Vec<Invalidation>> {
    let notice = |why| collection(view, why, database_id, id, name);
    Ok([notice(MsgType::AlterCollection)?, notice(WITH_LATE_REPLIES)?].concat())
}

/// Whether the event is one of the frequent ones, from the key space or the oracle, that never concern proxies. They do
/// not need a view of the tables.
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
            | Event::GarbageChanged
    )
}

/// Whether the event changes the tree of limits.
pub fn changes_limits(event: &Event) -> bool {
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
pub fn of_database(why: MsgType, name: &str) -> Invalidation {
    let nothing = String::new;
    Invalidation::Meta(StaleMeta {
        why,
        database: name.to_owned(),
        collection: nothing(),
        collection_id: 0,
        partition: nothing(),
    })
}

/// A proxy of 2.6 keeps the shard leaders after the first notice, and would go on calling released delegators.
fn of_load(why: MsgType, collection_id: i64) -> Vec<Invalidation> {
    let nothing = String::new;
    let meta = StaleMeta { why, database: nothing(), collection: nothing(), collection_id, partition: nothing() };
    vec![Invalidation::Meta(meta), Invalidation::Leaders(collection_id)]
}

/// Until now, proxies were shown the collection without this partition.
fn announced(view: &View<'_>, collection_id: i64, partition_id: i64) -> io::Result<Vec<Invalidation>> {
    let Some(row) = view.partition_by_id(collection_id, partition_id)? else { return Ok(Vec::new()) };
    partition(view, MsgType::CreatePartition, collection_id, &row.name)
}

/// Returns nothing for a dropped collection, which has an event of its own.
fn partition(view: &View<'_>, why: MsgType, collection_id: i64, name: &str) -> io::Result<Vec<Invalidation>> {
    let Some(row) = view.collection_by_id(collection_id)? else { return Ok(Vec::new()) };
    let Some(database) = view.database_by_id(row.database_id)? else { return Ok(Vec::new()) };
    let (collection, partition) = (row.name, name.to_owned());
    Ok(vec![Invalidation::Meta(StaleMeta { why, database: database.name, collection, collection_id, partition })])
}
