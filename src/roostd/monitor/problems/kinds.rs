//! The kinds of problem. A test writes their comments into `docs/reference/problems.md`.

use crate::monitor::finding::HealthState;

/// Defines a constant for each kind, and their list. Each kind needs two lines of comment: its meaning and its remedy.
macro_rules! kinds {
    ($(#[doc = $meaning:literal] #[doc = $remedy:literal] $constant:ident = $name:literal,)*) => {
        $(#[doc = $meaning] pub(super) const $constant: &str = $name;)*
        /// Causes come before their possible effects.
        pub const KINDS: [&str; [$($name),*].len()] = [$($name),*];
        #[cfg(test)]
        pub(super) const EXPLAINED: [[&str; 3]; KINDS.len()] = [$([$name, $meaning, $remedy]),*];
    };
}

kinds! {
    /// This node belongs to no cluster yet, so it serves no calls.
    /// Start all nodes that its configuration lists, or add it to a running cluster.
    UNINITIALIZED = "uninitialized",
    /// No majority of the Roost nodes can be reached with their own disks, so reads and writes fail.
    /// Start the missing nodes or repair the network. If their disks are lost, use `roostctl cluster recover`.
    NO_QUORUM = "no_quorum",
    /// The nodes answer, but no leader can be reached.
    /// An election takes about a second. If this lasts, check that the nodes reach each other's peer ports.
    NO_LEADER = "no_leader",
    /// The stored state of a node, or of the whole cluster, is damaged.
    /// Replace that node with an empty one and clear the alarm. If it is the whole cluster, restore a backup.
    CORRUPT_STATE = "corrupt_state",
    /// A node's disk is nearly full. Writes fail unless the other nodes form a majority.
    /// Enlarge the disk, or delete other programs' files. The node then catches up by itself.
    DISK_FULL = "disk_full",
    /// A Roost node does not answer, or is stopping.
    /// Start it again or repair the network. If its disk is lost, replace it as the report says.
    MEMBER_DOWN = "member_down",
    /// A node was removed from the cluster, but still runs.
    /// Stop it. To add it again, start it with an empty data directory and use `roostctl member add`.
    MEMBER_REMOVED = "member_removed",
    /// A node has the data directory of another cluster, or a backup was restored on it alone.
    /// Start it with its own data directory. If that is lost, replace the node as the report says.
    MEMBER_FOREIGN = "member_foreign",
    /// A node syncs its Raft log so slowly that writes wait and elections may follow.
    /// Stop other programs that write to this disk, or move the data directory to a faster one.
    SLOW_DISK = "slow_disk",
    /// A node gets too little CPU time, which delays all calls.
    /// Stop other programs on its machine, or give it more CPUs.
    STARVED_CPU = "starved_cpu",
    /// A node has closed connections with calls in progress, because its callers held too much memory.
    /// Give the node more memory, or let the clients send fewer or smaller calls at once.
    CALLERS_EVICTED = "callers_evicted",
    /// There were more than four new leaders in 15 minutes.
    /// Look for restarts, slow disks, CPU limits and lost packets, or raise the election timeouts.
    FREQUENT_ELECTIONS = "frequent_elections",
    /// Fewer nodes vote than `cluster.join` lists, so the cluster tolerates fewer failures.
    /// Start the others with empty data directories, or take them out of the list.
    FEW_VOTERS = "few_voters",
    /// A node lags behind the leader, or cannot reach another node.
    /// After a restart it catches up by itself. Otherwise check its disk and its network.
    MEMBER_BEHIND = "member_behind",
    /// A command found inconsistent metadata and was rejected.
    /// Report this bug with the output of `roostctl doctor` and a debug bundle. Then clear the alarm.
    BROKEN_INVARIANT = "broken_invariant",
    /// An import from Milvus is unfinished, so the cluster serves no clients.
    /// Let `roostctl import milvus` finish. If it was interrupted, repeat it or abort it.
    MIGRATION_OPEN = "migration_open",
    /// The cluster was exported to Milvus, so it serves no clients.
    /// Stop the Roost nodes. Use `roostctl export undo` only if Milvus has never run on the export.
    EXPORTED = "exported",
    /// The leader cannot allocate timestamps, so writes and searches fail.
    /// Check that the nodes' clocks agree. If only the leader's is wrong, use `roostctl leader transfer`.
    NO_TIMESTAMPS = "no_timestamps",
    /// The leader is not ready, so calls may fail.
    /// This is normal for a few seconds during startup or shutdown. If it lasts, use `roostctl leader transfer`.
    LEADER_NOT_READY = "leader_not_ready",
    /// Timestamps are ahead of the leader's clock, so new rows expire late.
    /// Correct the clocks. Timestamps never go back, so this lasts until the real time has caught up.
    CLOCK_AHEAD = "clock_ahead",
    /// The object store cannot be reached, refuses Roost's key, or is read-only.
    /// Repair the store, or correct the settings of `object_storage` and restart the nodes one at a time.
    OBJECT_STORE = "object_store",
    /// A restored cluster assigns no channel yet, or some of its collections reject writes.
    /// Stop the old cluster and its streaming nodes, and wait. For the WAL or single collections, follow the report.
    RESTORE_UNFINISHED = "restore_unfinished",
    /// A Milvus process has a different etcd root path, channel prefix, store, bucket or WAL type than Roost.
    /// Correct the side that is wrong, and restart it. With `milvus.config_dir`, Roost reads Milvus' own files.
    NAME_MISMATCH = "name_mismatch",
    /// Channels are in different kinds of WAL, so every streaming node needs access to all of them.
    /// Keep these WALs running, and move all channels to one of them with `roostctl wal change`.
    WAL_MISMATCH = "log_mismatch",
    /// A change of the WAL makes no progress. A channel that is draining, closing or opening takes no writes.
    /// Remove the reported cause, and the change goes on by itself. Keep both WALs running until it has ended.
    WAL_CHANGE_BLOCKED = "wal_change_blocked",
    /// Some channels are not open on a streaming node, so writes to them wait or fail.
    /// Start a streaming node. If there is one, read its log, and look for frozen nodes and pinned channels.
    CHANNEL_UNSERVED = "channel_unserved",
    /// Channels cannot move yet, because their old streaming node might still write.
    /// Make sure that the old process has ended. The channels then move by themselves.
    CHANNEL_WAITING = "channel_waiting",
    /// Catalog changes are slow to reach Milvus' WALs, so their callers wait.
    /// Read the log of the streaming node. Usually it cannot write to its WAL in time.
    BROADCAST_LATE = "broadcast_late",
    /// Rows of a collection could not be saved, and may be lost.
    /// Count the collection's rows, and write the missing ones again. This problem clears after an hour.
    SAVE_REJECTED = "save_rejected",
    /// The object store lacks files of collections or of their snapshots.
    /// Correct `object_storage`, put the files back, or drop their owners. Then use `roostctl gc run --dry-run`.
    FILES_MISSING = "files_missing",
    /// No replica of a loaded collection answers, so its searches fail.
    /// Start the missing query or streaming node, or add memory. Roost then loads the collection by itself.
    COLLECTION_UNSERVED = "collection_unserved",
    /// A Milvus process does not answer, so its work waits.
    /// Restart it or repair the network. When its session ends, other nodes take its work.
    WORKER_DOWN = "worker_down",
    /// A proxy answers, but has not confirmed changes of its caches, so catalog changes wait.
    /// Read its log, and restart it. If it misses a change of rights for a minute, Roost ends its session.
    PROXY_STALE = "proxy_stale",
    /// The grants are more than a proxy can read, so proxies deny some calls that are allowed.
    /// Revoke grants, or replace those on many collections by one on `*`.
    GRANTS_TOO_LARGE = "grants_too_large",
    /// No data node is left, so indexes, compactions and imports wait.
    /// Start a data node. The tasks then continue by themselves.
    NO_DATA_NODE = "no_data_node",
    /// A Milvus node is short of memory, so loads and writes may be refused.
    /// Give it more memory, start another node of its kind, or release collections.
    WORKER_MEMORY = "worker_memory",
    /// A quota of the cluster or an operator's setting denies reads, writes or catalog changes.
    /// `roostctl quota describe` names the quota. Free what it limits, raise it, or turn the denial off.
    REQUESTS_DENIED = "requests_denied",
    /// Searches use old segments, so imports and backfills cannot complete.
    /// Wait while large segments load. Otherwise reduce the load on the reported node, or add the missing node.
    COLLECTION_STALE = "collection_stale",
    /// Searches work, but a replica is missing or a load fails.
    /// Start the missing nodes, or give them more memory. Each replica needs nodes of its own.
    COLLECTION_DEGRADED = "collection_degraded",
    /// The builds of an index keep failing, or have failed permanently.
    /// Remove the cause on the data node. If the index has failed permanently, drop it and create it again.
    INDEX_FAILING = "index_failing",
    /// Compactions or other non-index tasks of a collection keep failing, so its segments are not sorted or merged.
    /// Remove the cause on the data node, whose log says more. Roost tries again by itself.
    TASKS_FAILING = "tasks_failing",
    /// A sort, an index, a compaction or a backfill is unfinished after `compaction.task_wait_max_ms`.
    /// The report says what it waits for. Start more data nodes, or end a hung task with `roostctl task cancel`.
    TASKS_LATE = "tasks_late",
    /// A bulk import keeps failing, so its rows do not appear.
    /// Remove the cause, and Roost tries again. If the files are wrong, use `roostctl import-job abort`.
    IMPORT_FAILING = "import_failing",
    /// Nodes cannot fetch the files that analyzers need.
    /// Put the missing file back into the object store, or remove its resource.
    FILE_RESOURCES = "file_resources",
    /// New rows are not saved to the object store in time, so the WAL grows.
    /// Read the log of the channel's streaming node. Usually it cannot write to the object store.
    CHECKPOINT_LAG = "checkpoint_lag",
    /// Backups are not written, are incomplete or missing, fail their verification, or cannot be removed.
    /// Make sure that every node can write and delete at `backup.url`. Then run `roostctl backup now`.
    BACKUP_FAILING = "backup_failing",
    /// Garbage collection is held back, because a deletion could destroy rows.
    /// Remove the reason, look at `roostctl gc run --dry-run`, and then use `roostctl gc release`.
    GC_HELD = "gc_held",
    /// A garbage collection run has failed, so unused files stay.
    /// Remove the cause that the report names, and use `roostctl gc run`.
    GC_FAILING = "gc_failing",
    /// The manifest of a Storage V3 segment is damaged, or has a format that Roost does not know.
    /// Restore the file or upgrade Roost, and use `roostctl gc run`.
    STORAGE_FORMAT = "storage_format",
    /// A Milvus process has a version that Roost does not support.
    /// Replace it with a process of a supported version.
    WORKER_VERSION = "worker_version",
    /// Milvus' processes send request metadata that Roost does not know, so a feature of their release may not work.
    /// Upgrade Roost. If Milvus' release notes show that a key is harmless, list it in `milvus.ignored_metadata`.
    UNKNOWN_METADATA = "unknown_metadata",
    /// A Milvus node is draining or frozen.
    /// Stop it when it has no work left, or repeat the drain or the freeze with `--undo`.
    WORKER_CORDONED = "worker_withdrawn",
    /// A load is not complete, so searches of that collection are refused.
    /// Wait while it advances. If it does not, `roostctl load explain` says what it waits for.
    COLLECTION_LOADING = "collection_loading",
    /// A setting that is stored in the cluster is ignored.
    /// Set a valid value with `roostctl config set`, or remove it with `roostctl config unset`.
    SETTING_IGNORED = "setting_ignored",
    /// The nodes have different settings, so the cluster acts differently after an election.
    /// `roostctl config diff` lists them. Make the configuration files match, and restart the nodes that differ.
    SETTINGS_DIFFER = "settings_differ",
    /// A node's TLS certificate expires within 14 days.
    /// Put a new certificate and its key into the same files. The node reads them without a restart.
    CERT_EXPIRING = "certificate_ends",
    /// Only Roost checks users, so a proxy is open. Or only a proxy does, and Roost then serves no clients.
    /// Set both `security.authorization_enabled` and Milvus' common.security.authorizationEnabled to true.
    OPEN_ACCESS = "open_access",
    /// Replication between clusters is configured, but Roost replicates no data.
    /// Do not rely on the other cluster. Call UpdateReplicateConfiguration with an empty topology.
    REPLICATION_UNSUPPORTED = "replication_unsupported",
    /// A new leader has not checked all loaded collections yet. Searches continue.
    /// Wait a few seconds. If this lasts, look for a query node that does not answer.
    LEADER_STARTING = "leader_starting",
    /// The leader could not finish one of its checks.
    /// Read the leader's log. If this lasts, use `roostctl leader transfer`, and report it with a debug bundle.
    CHECK_FAILED = "check_failed",
    /// The cluster makes no backups, so the loss of its disks would lose all collections.
    /// Set `backup.url` and `backup.schedule`. If you save the state in another way, set `backup.external`.
    NO_BACKUPS = "no_backups",
    /// One database has reached its limit of disk, memory or collections. The cluster stays healthy.
    /// Its users can free what is limited. `roostctl ceiling list` shows its limits, and an operator can raise them.
    DATABASE_LIMIT = "database_limit",
}

/// Returns the states that the metrics have for a kind.
pub(in crate::monitor) fn states(kind: &str) -> &'static [HealthState] {
    if kind == DATABASE_LIMIT { &[HealthState::Healthy] } else { &[HealthState::Degraded, HealthState::Unhealthy] }
}
