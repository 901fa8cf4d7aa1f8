//! Limits of the state machine. Changing a constant changes the result of old Raft entries, so it needs a new apply
//! version (the cluster-wide feature version). Configurable limits are carried in the command, as [`DdlLimits`].

use serde::{Deserialize, Serialize};

/// Maximum length of an entry or reply: far above the largest schema, far below a gRPC message.
pub const MAX_ENTRY_BYTES: usize = 8 << 20;
/// Maximum length of an encoded schema: 64 fields with large default values fit.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Maximum number of properties of a database or collection. Milvus defines about fifty.
pub const MAX_PROPERTIES: usize = 256;
/// Maximum total length of the keys and values of a database's or collection's properties.
pub const MAX_PROPERTY_BYTES: usize = 64 << 10;
/// Maximum number of indexes of a collection. A field has one; only a JSON field may have one per path.
pub const MAX_INDEXES: usize = 1024;
/// Maximum size of a new index's name and parameters. Every index change reads all indexes of the collection.
pub const MAX_INDEX_DEFINITION_BYTES: usize = 64 * 1024;
/// Maximum number of replicas of a collection. Each replica is on different nodes.
pub const MAX_REPLICAS: usize = 128;
/// Maximum number of resource groups (Milvus: quotaAndLimits.limits.maxResourceGroupNumOfQueryNode).
pub const MAX_RESOURCE_GROUPS: usize = 1024;
/// Maximum number of partitions that a load lists one by one, all in one row.
pub const MAX_LOADED_PARTITIONS: usize = 65_536;
/// Maximum length of any name, in bytes (Milvus: proxy.maxNameLength).
pub const MAX_NAME_BYTES: usize = 255;
/// Maximum number of aliases of a collection, because DescribeCollection lists them all. Milvus has no limit.
pub const MAX_ALIASES: u32 = 1024;
/// Maximum number of aliases of a database, equal to the collection limit. One list call returns them all.
pub const MAX_DATABASE_ALIASES: u64 = 65_536;
/// Maximum number of ids that one command may allocate. A proxy requests 200,000; a mistaken request must not exhaust
/// the id space.
pub const MAX_IDS: u32 = 1 << 28;
/// The first id that is allocated. Milvus reserves lower ids, for example for the default database.
pub const FIRST_ID: i64 = 100;
/// The end of the range of hybrid timestamps, which have 46 bits for milliseconds.
pub const MAX_TSO_BOUND_MS: u64 = 1 << 46;
/// How far the TSO bound may jump ahead of the clock and of its previous value without an operator's override. A window
/// lasts only seconds, and a runaway bound would shift all later timestamps permanently.
pub const MAX_TSO_STEP_MS: u64 = 10 * 60 * 1000;
/// Number of replies per node that are kept to deduplicate retries. Further requests are not executed until the node
/// acknowledges older replies.
pub const REQUEST_WINDOW: u64 = 65_536;
/// Idle time, by the replicated clock, after which a node's deduplication session loses its stored replies.
pub const SESSION_IDLE_MS: u64 = 60 * 60 * 1000;
/// Interval between two checks for idle sessions.
pub const SWEEP_INTERVAL_MS: u64 = 60 * 1000;
/// Number of sessions checked at a time, so that the work of an apply is bounded.
pub const SWEEP_SESSIONS: usize = 16;
/// Acknowledged replies are deleted once this many may have accumulated, so that one range scan finds them all.
pub const REPLY_GC_THRESHOLD: u64 = 64;
/// Number of sequences whose short replies share a row.
pub const REPLIES_PER_PAGE: u64 = 32;
/// Maximum length of a reply that shares a row. A shared row is rewritten with every reply that is added.
pub const MAX_PAGED_REPLY_BYTES: usize = 128;
/// Maximum number of reply pages, and of unpaged replies, that one apply deletes.
pub const REPLY_GC_BATCH: usize = 256;
/// Maximum length of a reply that is stored for deduplication. Up to 65,536 replies are stored per node.
pub const MAX_STORED_REPLY_BYTES: usize = 64 << 10;
/// Maximum length of the reply to a change of the key space. Apply could not write a reply above [`MAX_ENTRY_BYTES`].
pub const MAX_KEYSPACE_REPLY_BYTES: usize = 7 << 20;
/// Maximum length of the reply to a read of the key space. Larger scans should use pages.
pub const MAX_RANGE_BYTES: usize = 256 << 20;
/// Maximum total length of the values that one command rewrites without carrying them (`ignore_value`). A request of a
/// few bytes must not exhaust the memory of every node.
pub const MAX_COPIED_BYTES: usize = 32 << 20;
/// Maximum number of operations and compares in a whole transaction. The service checks etcd's default of 128 per list.
pub const MAX_TXN_OPS: usize = 16_384;
/// Maximum depth of nested transactions.
pub const MAX_TXN_DEPTH: usize = 16;
/// Maximum number of keys that one command may read, because every other command waits for it.
pub const MAX_VISITED_KEYS: usize = 1 << 20;
/// Maximum number of keys that one command may change, which is a few seconds of work. It must exceed the 480,000 keys
/// that `etcdctl check perf --load=l` deletes at the end.
pub const MAX_CHANGED_KEYS: usize = 1 << 19;
/// Maximum total length of the keys that one deletion may remove.
pub const MAX_DELETED_KEY_BYTES: usize = 64 << 20;
/// Maximum number of keys that one `ExpireLeases` command deletes.
pub const MAX_EXPIRED_KEYS: usize = 4096;
/// Maximum number of leases in one `ExpireLeases` or `CheckpointLeases` command.
pub const MAX_LEASE_BATCH: usize = 4096;
/// Maximum TTL of a lease, as in etcd.
pub const MAX_LEASE_TTL_S: i64 = 9_000_000_000;
/// Number of compacted etcd history rows that one cleanup step reads.
pub const RECLAIM_ROWS: usize = 1024;
/// Bytes of compacted etcd history that one cleanup step reads.
pub const RECLAIM_BYTES: usize = 4 << 20;
/// Maximum length of a password hash. A bcrypt hash has 60 bytes, but other algorithms may need more.
pub const MAX_HASH_BYTES: usize = 256;
/// Maximum length of the description of a user or a role (Milvus: proxy.maxUserDescriptionLength,
/// proxy.maxRoleDescriptionLength).
pub const MAX_DESCRIPTION_BYTES: usize = 1024;
/// Maximum number of grants. Every node compiles all of them, and force-dropping a role deletes all of its grants.
pub const MAX_GRANTS: u64 = 1 << 18;
/// Maximum number of grants that one entry deletes or moves, in addition to its other work.
pub const GRANT_BATCH: usize = 64;
/// Maximum number of users from whom one entry removes a dropped role. Operators configure the maximum number of users.
pub const BINDING_BATCH: usize = 64;
/// Maximum number of earlier renames of a collection whose grants have not been moved yet.
pub const MAX_GRANT_SOURCES: usize = 8;
/// Once this many drops and renames have grants left to clean up, further renames must wait.
pub const MAX_GRANT_SHIFTS: u64 = 256;
/// Maximum number of custom privilege groups in the cluster, because one listing returns them all.
pub const MAX_PRIVILEGE_GROUPS: usize = 1024;
/// Maximum number of names in a privilege group. There are fewer than a hundred privileges.
pub const MAX_GROUP_PRIVILEGES: usize = 256;
/// Maximum length of a grant's condition, which is a hand-written expression.
pub const MAX_CONDITION_BYTES: usize = 1024;
/// Maximum total length of the keys and values in one event. Beyond it, the event omits them, because every subscriber
/// buffers the event.
pub const MAX_EVENT_BYTES: usize = 16 << 10;

/// Maximum number of worker nodes in the cluster: planners process all of them at once.
pub const MAX_WORKERS: usize = 4096;
/// Maximum length of a session key's value. Milvus writes a few hundred bytes. The sessions of all workers must fit
/// into one reply.
pub const MAX_SESSION_BYTES: usize = 8 << 10;
/// Maximum number of labels of a worker.
pub const MAX_WORKER_LABELS: usize = 64;
/// Maximum length of a worker's version, and of the value of one of its labels.
pub const MAX_WORKER_TEXT_BYTES: usize = 1024;
/// Maximum length of a registration's request id. A random id has 16 bytes.
pub const MAX_WORKER_REQUEST_BYTES: usize = 64;
/// Minimum TTL of a worker, in seconds. Deadlines are kept in whole seconds, and the shortest lease lasts two.
pub const MIN_WORKER_TTL_S: i64 = 2;
pub const MAX_WORKER_TTL_S: i64 = 3600;
/// Maximum number of physical channels: all are planned at once and sent in one message.
pub const MAX_PCHANNELS: usize = 16_384;
/// Maximum length of the pchannel name prefix.
pub const MAX_CHANNEL_PREFIX_BYTES: usize = 160;
/// Maximum number of physical channels that one command adds.
pub const MAX_PCHANNELS_ADDED: usize = 1024;
/// Maximum number of assignments or confirmations of physical channels in one command. Each writes a few rows.
pub const MAX_PCHANNEL_BATCH: usize = 256;
/// Number of past terms of a physical channel that are kept for operators.
pub const MAX_PCHANNEL_TERMS: i64 = 64;
/// Maximum number of unfinished broadcasts. While streaming nodes are down, every catalog change adds a broadcast.
/// Changes are rejected once the limit is reached.
pub const MAX_PENDING_BROADCASTS: u64 = 1 << 17;
/// Maximum total size of the unfinished broadcasts.
pub const MAX_PENDING_BYTES: u64 = 512 << 20;
/// Maximum size of the message of one broadcast, below [`MAX_ENTRY_BYTES`].
pub const MAX_BROADCAST_BYTES: usize = 4 << 20;
/// Maximum number of vchannels of one broadcast, equal to the pchannel limit.
pub const MAX_BROADCAST_CHANNELS: usize = 16_384;
/// Maximum number of vchannels of an `ack_sync_up` broadcast. Each acknowledges separately, which rewrites the row.
pub const MAX_SYNC_UP_CHANNELS: usize = 1024;
/// Maximum number of resource keys that one broadcast locks. Milvus' own broadcasts use up to four.
pub const MAX_RESOURCE_KEYS: usize = 64;
/// Maximum length of a vchannel's name, and of a resource key: two names and a colon.
pub const MAX_BROADCAST_NAME_BYTES: usize = 1024;
/// Maximum length of an encoded checkpoint: two message ids and a timestamp.
pub const MAX_CHECKPOINT_BYTES: usize = 4096;
/// Maximum number of broadcasts in one command of the leader.
pub const MAX_BROADCAST_BATCH: usize = 256;
/// Maximum number of pending broadcasts that a change of a collection or database checks, to cancel obsolete ones.
pub const MAX_SCANNED_BROADCASTS: usize = 1024;
/// Maximum length of an encoded replicate configuration: one name per pchannel and cluster.
pub const MAX_REPLICATION_BYTES: usize = 1 << 20;
/// Maximum number of finished broadcasts that are kept until the leader sweeps them.
pub const MAX_TOMBSTONES: u64 = 65_536;

/// Minimum number of rows for a segment to be indexed. Searches of smaller segments are as fast without an index
/// (Milvus: indexCoord.segment.minSegmentNumRowsToEnableIndex).
pub const MIN_INDEXED_ROWS: i64 = 1024;
/// Maximum number of existing segments that one entry checks for a new index.
pub const INDEX_SCAN_BATCH: usize = 256;
/// Maximum number of binlog ids for one attempt of a task.
pub const MAX_BINLOG_IDS: u32 = 1 << 28;

/// Maximum number of a dropped collection's rows that one entry deletes per table.
pub const ERASE_BATCH: usize = 256;

#[cfg(test)]
thread_local! {
    /// Replaces all limits that are read through [`test_scaled`] on this thread.
    pub(crate) static LIMIT_OVERRIDE: std::cell::Cell<Option<u8>> = const { std::cell::Cell::new(None) };
}

/// Returns `limit` unchanged, except in tests. Commands read row count limits through this function, so that a test can
/// scale them down and exceed them with only a few rows.
pub(crate) fn test_scaled<T: From<u8>>(limit: T) -> T {
    #[cfg(test)]
    if let Some(small) = LIMIT_OVERRIDE.get() {
        return small.into();
    }
    limit
}

/// Limits configured on the proposing node. The command carries them, so that every node applies the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DdlLimits {
    /// Maximum number of databases, not counting the default one.
    pub max_databases: u64,
    pub max_collections: u64,
    /// A database's ceiling replaces this limit, and its property `database.max.collections` lowers it.
    pub max_collections_per_database: u64,
    /// Maximum number of partitions of one collection.
    pub max_partitions: u64,
    pub max_shards: u64,
    /// Maximum sum of partitions x shards over all collections.
    pub max_general_capacity: u64,
}

impl From<&crate::limits::Limits> for DdlLimits {
    fn from(config: &crate::limits::Limits) -> Self {
        DdlLimits {
            max_databases: config.max_databases,
            max_collections: config.max_collections,
            max_collections_per_database: config.max_collections_per_database,
            max_partitions: config.max_partitions,
            max_shards: config.max_shards.into(),
            max_general_capacity: config.max_general_capacity,
        }
    }
}

impl Default for DdlLimits {
    /// Returns Milvus' defaults.
    fn default() -> Self {
        DdlLimits::from(&crate::limits::Limits::default())
    }
}
