//! Changes made by apply, for watches, caches and leader tasks. The host adds the log index as the revision.

use std::sync::Arc;

use super::access::AccessEvent;
use super::keyspace::KeysChanged;
use super::worker;
use crate::pb::etcd::kv;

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
    /// The collection's name is free. Its parts are deleted with this entry or soon after.
    CollectionDropped {
        database_id: i64,
        collection_id: i64,
        name: String,
    },
    /// Follows the `CollectionCreated` of a collection that is back after a drop, with the same id and new vchannels.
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
    /// The collection's earlier rows no longer count.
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
    /// All logs of the collection have the partition's creation.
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
    /// The load of the collection changed: its partitions, its replicas or its fields.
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
        /// A pchannel may need another node.
        unsettled: bool,
    },
    /// A broadcast was submitted, started, acknowledged, finished or deleted.
    BroadcastChanged {
        id: i64,
    },
    /// The replication of the logs to or from other clusters was reconfigured.
    ReplicationChanged,
    /// Segments of the collection changed, so its query nodes may have to load others.
    SegmentsChanged {
        collection_id: i64,
    },
    /// Replaces `SegmentsChanged` for segments that grow or wait for their sort. They change with every save of a
    /// streaming node, and cannot be compacted. Dropped ones and those of imports are not meant.
    UnsortedSegmentsChanged {
        collection_id: i64,
    },
    /// A flushed segment waits for a data node that sorts it.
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
    /// Garbage collection was paused, resumed or run, or an operator asks for a run.
    GarbageChanged,
    /// The target of the collection's query nodes changed. Id 0 means the resource groups or the balance.
    ServingChanged {
        collection_id: i64,
    },
    /// A setting of the cluster was set or removed, under Roost's name or as a key of Milvus.
    SettingChanged {
        name: String,
        is_set: bool,
    },
    /// An import from Milvus has begun or ended. Anything may have changed, so subscribers get a reset in its place.
    MigrationChanged,
}

impl Event {
    /// Whether the event concerns only keys that cannot be sessions.
    pub fn is_of_plain_keys(&self) -> bool {
        let Event::KeysChanged(changed) = self else { return false };
        let plain = |event: &kv::Event| event.kv.as_ref().is_some_and(|row| !worker::is_below_sessions(&row.key));
        changed.events.as_ref().is_some_and(|events| events.iter().all(plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(keys: &[&str]) -> Event {
        let event = |key: &&str| kv::Event {
            kv: Some(kv::KeyValue { key: key.as_bytes().to_vec(), ..Default::default() }),
            ..Default::default()
        };
        Event::KeysChanged(Arc::new(KeysChanged { revision: 7, events: Some(keys.iter().map(event).collect()) }))
    }

    #[test]
    fn plain_keys_cannot_be_sessions() {
        assert!(changed(&["by-dev/meta/x", "x", "", "by-dev/meta/session"]).is_of_plain_keys());
        for session in ["by-dev/meta/session/proxy-1", "/meta/session/id", "a/b/meta/session/c/d", "a/meta/session/"] {
            assert!(!changed(&["x", session]).is_of_plain_keys(), "{session}");
        }
        let unknown = Event::KeysChanged(Arc::new(KeysChanged { revision: 7, events: None }));
        assert!(!unknown.is_of_plain_keys(), "unlisted keys may be sessions");
        assert!(!Event::WorkerChanged { id: 1 }.is_of_plain_keys());
    }
}
