//! The events that commands emit for watches, caches and leader tasks. An event's revision is its Raft log index.

use std::sync::Arc;

use crate::pb::etcd::kv;
use crate::state::access::event::AccessEvent;
use crate::state::cluster::worker::session;

/// One change, with ids and names only. Subscribers that need the row read it at that revision or later.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    DatabaseCreated {
        database_id: i64,
        name: String,
    },
    DatabaseDropped {
        database_id: i64,
        name: String,
    },
    DatabaseAltered {
        database_id: i64,
        name: String,
    },
    CollectionCreated {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    /// The collection's name is free again. Its dependent records are deleted by this entry or soon after.
    CollectionDropped {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    /// Follows the `CollectionCreated` of a collection recovered after a drop, with the same id and new vchannels.
    CollectionUndropped {
        database_id: i64,
        collection_id: i64,
        name: String,
        old_name: String,
    },
    CollectionAltered {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    /// All rows inserted before the truncation are discarded.
    CollectionTruncated {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    CollectionRenamed {
        old_database_id: i64,
        old_name: String,
        database_id: i64,
        name: String,
        collection_id: i64,
    },
    /// The alias was created, or moved to this collection after it was dropped from another one.
    AliasSet {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    AliasDropped {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    PartitionCreated {
        collection_id: i64,
        partition_id: i64,
        name: String,
    },
    /// The CreatePartition message has been appended to the WAL of every vchannel of the collection.
    PartitionAnnounced {
        collection_id: i64,
        partition_id: i64,
    },
    PartitionDropped {
        collection_id: i64,
        partition_id: i64,
        name: String,
    },
    TsoExtended {
        bound_ms: u64,
    },
    /// Keys of the etcd key space changed.
    KeysChanged(Arc<KeysChanged>),
    /// History below this revision can no longer be read.
    HistoryCompacted {
        revision: i64,
    },
    LeaseGranted {
        id: i64,
        generation: u64,
        ttl_s: i64,
    },
    /// The lease was revoked or has expired.
    LeaseEnded {
        id: i64,
    },
    IndexCreated {
        collection_id: i64,
        index_id: i64,
    },
    IndexAltered {
        collection_id: i64,
        index_id: i64,
    },
    IndexDropped {
        collection_id: i64,
        index_id: i64,
    },
    /// The collection's load config changed: its partitions, its replicas or its fields.
    LoadChanged {
        collection_id: i64,
    },
    /// The collection is no longer loaded.
    LoadEnded {
        collection_id: i64,
    },
    /// Users, roles, grants or privilege groups changed.
    Access(AccessEvent),
    /// A role of this worker was registered, changed, drained, frozen or removed.
    WorkerChanged {
        id: i64,
    },
    /// The pchannels, their assignments or their balance policy changed. `revision` is the new assignment revision.
    AssignmentsChanged {
        revision: u64,
        /// Whether a pchannel may have to be assigned to another node.
        needs_balance: bool,
    },
    /// A broadcast was submitted, started, acknowledged, finished or deleted.
    BroadcastChanged {
        id: i64,
    },
    /// WAL replication to or from other clusters was reconfigured.
    ReplicationChanged,
    /// Segments of the collection changed, so its query nodes may need a new target.
    SegmentsChanged {
        collection_id: i64,
    },
    /// Emitted instead of `SegmentsChanged` for segments that are growing or waiting to be sorted. They change whenever
    /// a streaming node saves binlogs, and cannot be compacted. Excludes dropped and importing segments.
    UnsortedSegmentsChanged {
        collection_id: i64,
    },
    /// A flushed segment is waiting to be sorted by a data node.
    SortQueued,
    /// A checkpoint of the collection's vchannels advanced.
    CheckpointsChanged {
        collection_id: i64,
    },
    /// Indexes of the collection's segments were requested or built.
    TasksChanged {
        collection_id: i64,
    },
    /// A bulk import or one of its tasks was added, changed or deleted.
    ImportsChanged {
        job: i64,
    },
    /// A file resource was added or removed.
    FileResourcesChanged,
    /// A snapshot of the collection, or the restore into it, was added, changed or deleted.
    CollectionSnapshotsChanged {
        collection_id: i64,
    },
    /// Garbage collection was paused, resumed or run, or an operator requested a run.
    GarbageChanged,
    /// The collection's query target changed or, with [`Event::CLUSTER_WIDE`], resource groups or balance settings did.
    ServingChanged {
        collection_id: i64,
    },
    /// A delegator is no longer published, but its node may still serve it. It follows an [`Event::ServingChanged`].
    DelegatorWithdrawn,
    /// A cluster setting was set or removed. `name` is a Roost setting or a Milvus config key.
    SettingChanged {
        name: String,
        is_set: bool,
    },
    /// A migration from Milvus started or ended. Anything may have changed, so subscribers are told to reload instead.
    MigrationChanged,
    /// A live move from Milvus has another stage, or another way to its etcd.
    MoveChanged,
}

/// The keys that one command changed, in the order of the changes.
#[derive(Clone, Debug, PartialEq)]
pub struct KeysChanged {
    pub revision: i64,
    /// Each event has `prev_kv` if the key existed before. `None` if the events are too large to buffer for every
    /// subscriber; use [`crate::state::keyspace::changes`] to read them.
    pub events: Option<Vec<kv::Event>>,
}

impl Event {
    /// The `collection_id` of an [`Event::ServingChanged`] that is not about a single collection.
    pub const CLUSTER_WIDE: i64 = 0;

    /// Whether the event changes only etcd keys that cannot be worker sessions.
    pub fn is_non_session_key_change(&self) -> bool {
        let Event::KeysChanged(changed) = self else { return false };
        let is_plain =
            |event: &kv::Event| event.kv.as_ref().is_some_and(|row| !session::is_under_session_prefix(&row.key));
        changed.events.as_ref().is_some_and(|events| events.iter().all(is_plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_changed(keys: &[&str]) -> Event {
        let event = |key: &&str| kv::Event {
            kv: Some(kv::KeyValue { key: key.as_bytes().to_vec(), ..Default::default() }),
            ..Default::default()
        };
        Event::KeysChanged(Arc::new(KeysChanged { revision: 7, events: Some(keys.iter().map(event).collect()) }))
    }

    #[test]
    fn plain_keys_cannot_be_sessions() {
        assert!(keys_changed(&["by-dev/meta/x", "x", "", "by-dev/meta/session"]).is_non_session_key_change());
        for session in ["by-dev/meta/session/proxy-1", "/meta/session/id", "a/b/meta/session/c/d", "a/meta/session/"] {
            assert!(!keys_changed(&["x", session]).is_non_session_key_change(), "{session}");
        }
        let unknown = Event::KeysChanged(Arc::new(KeysChanged { revision: 7, events: None }));
        assert!(!unknown.is_non_session_key_change(), "unlisted keys may be sessions");
        assert!(!Event::WorkerChanged { id: 1 }.is_non_session_key_change());
    }
}
