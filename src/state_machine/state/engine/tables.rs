//! All tables of the state machine. A table's tag is the first byte of its keys, and is never reused.

use super::table::{KeyName, Table};
use crate::pb::etcd::kv;
use crate::pb::{migration, monitor, store};
use crate::state::access::grant_key::GrantKey;
use crate::state::streaming::broadcast::lock_name::LockName;

pub const CLOCK: Table<(), store::Clock> = Table::new(0x01, "clock");
pub const ID_COUNTER: Table<(), store::IdCounter> = Table::new(0x02, "id counter");
pub const TSO_BOUND: Table<(), store::TsoBound> = Table::new(0x03, "tso bound");
pub const TOTALS: Table<(), store::Totals> = Table::new(0x04, "totals");
pub const JOURNAL_HEAD: Table<(), store::JournalHead> = Table::new(0x05, "journal head");
/// Keyed by id.
pub const JOURNAL: Table<u64, monitor::Event> = Table::new(0x06, "event");
/// Alarms for commands that found inconsistent rows. Keyed by command name.
pub const BROKEN_INVARIANTS: Table<String, store::BrokenInvariant> = Table::new(0x07, "broken invariant");
pub const SETTINGS_META: Table<(), store::SettingBook> = Table::new(0x08, "setting book");
/// Keyed by Roost's setting name.
pub const SETTINGS: Table<String, store::Setting> = Table::new(0x09, "setting");
/// The latest import from Milvus.
pub const MIGRATION: Table<(), migration::Import> = Table::new(0x0a, "migration");
/// Keyed by the full key of a row that the import in progress has replaced.
pub const REPLACED_ROWS: Table<Vec<u8>, migration::FormerRow> = Table::new(0x0b, "former row");
/// The latest live move from Milvus.
pub const LIVE_MOVE: Table<(), migration::LiveMove> = Table::new(0x0f, "live move");
/// Keyed by the key's bytes. Holds the keys of Milvus' nodes during the cut of a live move.
pub const MOVED_KEYS: Table<Vec<u8>, kv::KeyValue> = Table::new(0x63, "moved key");
/// Keyed by name. The tag is low because an import from Milvus preserves the tables in this tag range.
pub const OPERATORS: Table<String, store::Operator> = Table::new(0x0e, "operator");

/// Request deduplication state, as are the next three tables. Keyed by the proposing Roost node.
pub const SESSIONS: Table<u64, store::Session> = Table::new(0x10, "session");
/// Keyed by node, boot (which run of the node's process), request sequence number.
pub const REPLIES: Table<(u64, u64, u64), store::StoredReply> = Table::new(0x11, "reply");
/// Keyed by node, boot, sequence / `REPLIES_PER_PAGE`.
pub const REPLY_PAGES: Table<(u64, u64, u64), store::ReplyPage> = Table::new(0x13, "reply page");
/// The replies of ended sessions that await deletion. Keyed by node, boot.
pub const RETIRED_REPLIES: Table<(u64, u64), store::RetiredReplies> = Table::new(0x12, "retired");

/// Keyed by id.
pub const DATABASES: Table<i64, store::Database> = Table::new(0x20, "database");
pub const DATABASE_NAMES: Table<String, store::Reference> = Table::new(0x21, "database name");
/// Keyed by database id.
pub const DATABASE_USAGE: Table<i64, store::DatabaseUse> = Table::new(0x22, "database use");
/// Keyed by resource group, database id. Contains the groups that the databases' ceilings list.
pub const GROUP_DATABASES: Table<(KeyName, i64), store::Present> = Table::new(0x23, "resource group's database");
/// Keyed by user.
pub const PREVIOUS_PASSWORDS: Table<String, store::PreviousPassword> = Table::new(0x24, "previous password");

/// Keyed by id.
pub const COLLECTIONS: Table<i64, store::Collection> = Table::new(0x30, "collection");
/// A read-only view of [`COLLECTIONS`] that decodes only the fields needed for listing.
pub const COLLECTION_SUMMARIES: Table<i64, store::CollectionLine> = Table::new(0x30, "collection");
/// Keyed by database id, name.
pub const COLLECTION_NAMES: Table<(i64, String), store::Reference> = Table::new(0x31, "collection name");
/// Keyed by database id, collection id.
pub const DATABASE_COLLECTIONS: Table<(i64, i64), store::Present> = Table::new(0x32, "database's collection");
/// Keyed by database id, collection id.
pub const DROPPING: Table<(i64, i64), store::Present> = Table::new(0x35, "dropping collection");
/// Keyed by the name of the user who created the collections.
pub const USER_USAGE: Table<String, store::UserUse> = Table::new(0x36, "user use");

/// Keyed by database id, name. Rows refer to the collection.
pub const ALIASES: Table<(i64, String), store::Reference> = Table::new(0x33, "alias");
/// Keyed by collection id, name.
pub const COLLECTION_ALIASES: Table<(i64, String), store::Present> = Table::new(0x34, "collection's alias");

/// Keyed by collection id, partition id.
pub const PARTITIONS: Table<(i64, i64), store::Partition> = Table::new(0x40, "partition");
/// Keyed by collection id, name.
pub const PARTITION_NAMES: Table<(i64, String), store::Reference> = Table::new(0x41, "partition name");

/// Keyed by pchannel number.
pub const CHANNEL_USAGE: Table<u16, store::ChannelUse> = Table::new(0x50, "channel use");
/// The bounds of [`CHANNELS_BY_USAGE`].
pub const CHANNEL_ORDER: Table<(), store::ChannelOrder> = Table::new(0x51, "channel order");
/// Keyed by number of vchannels, pchannel number.
pub const CHANNELS_BY_USAGE: Table<(u64, u16), store::Present> = Table::new(0x52, "channel by use");

/// Keyed by collection id, index id.
pub const INDEXES: Table<(i64, i64), store::Index> = Table::new(0x80, "index");
/// Keyed by collection id and the id of the new index.
pub const INDEX_REPLACEMENTS: Table<(i64, i64), store::IndexReplacement> = Table::new(0x53, "index replacement");
/// Keyed by collection id.
pub const LOADS: Table<i64, store::Load> = Table::new(0x90, "load");
/// What query nodes serve: the current target, delegators and load progress. Keyed by collection id.
pub const SERVINGS: Table<i64, store::Serving> = Table::new(0x91, "serving");
pub const RESOURCE_GROUPS: Table<String, store::ResourceGroup> = Table::new(0x92, "resource group");
pub const BALANCE: Table<(), store::Balance> = Table::new(0x93, "balance");

/// Keyed by id.
pub const SEGMENTS: Table<i64, store::Segment> = Table::new(0xd0, "segment");
/// Keyed by segment.
pub const SEGMENT_FILES: Table<i64, store::SegmentFiles> = Table::new(0xd1, "segment's files");
/// Keyed by collection, partition, segment.
pub const COLLECTION_SEGMENTS: Table<(i64, i64, i64), store::Present> = Table::new(0xd2, "collection's segment");
/// Keyed by vchannel, `common::SegmentState`, segment. Rows are copies of [`SEGMENTS`], so that one scan reads a
/// vchannel. The rows of growing segments are left empty, because they would change with every save.
pub const CHANNEL_SEGMENTS: Table<(KeyName, (u8, i64)), store::Segment> = Table::new(0xd3, "vchannel's segment");
/// Keyed by vchannel.
pub const CHECKPOINTS: Table<String, store::Checkpoint> = Table::new(0xd4, "checkpoint");
/// Keyed by collection, partition.
pub const SEGMENT_TOTALS: Table<(i64, i64), store::SegmentTotals> = Table::new(0xd5, "segment totals");
/// Keyed by collection, dropped partition.
pub const SEGMENT_SWEEPS: Table<(i64, i64), store::SegmentSweep> = Table::new(0xd6, "segment sweep");
/// Keyed by vchannel.
pub const TRUNCATIONS: Table<String, store::Truncation> = Table::new(0xd7, "truncation");

/// Keyed by id.
pub const TASKS: Table<i64, store::Task> = Table::new(0xd8, "work");
/// Keyed by the task's rank in the queue (assigned first, then by urgency), id.
pub const TASK_QUEUE: Table<(u8, i64), store::Present> = Table::new(0xd9, "work queue");
/// Keyed by segment, `store::TaskKind`, index. Rows refer to the task.
pub const SEGMENT_TASKS: Table<(i64, u8, i64), store::Reference> = Table::new(0xda, "segment's work");
/// Keyed by segment, index.
pub const SEGMENT_INDEXES: Table<(i64, i64), store::SegmentIndex> = Table::new(0xdb, "segment's index");
/// Keyed by collection, index.
pub const INDEX_BACKFILLS: Table<(i64, i64), store::IndexStart> = Table::new(0xdc, "index start");
/// The settings that commands need when they queue tasks.
pub const TASK_RULES: Table<(), store::TaskRules> = Table::new(0xe5, "task rules");
/// Keyed by collection, index.
pub const INDEX_TOTALS: Table<(i64, i64), store::IndexTotals> = Table::new(0xdd, "index totals");
/// Keyed by collection.
pub const FLUSHED_TOTALS: Table<i64, store::FlushedTotals> = Table::new(0xde, "flushed totals");
/// Keyed by vchannel, `store::TaskKind`, task. Contains compactions and assigned sorts. Rows hold the partition id.
pub const CHANNEL_COMPACTIONS: Table<(KeyName, (u8, i64)), store::Reference> =
    Table::new(0xdf, "vchannel's compaction");
/// Manual compactions, keyed by id.
pub const COMPACTIONS: Table<i64, store::Compaction> = Table::new(0xe0, "compaction");
/// Keyed by collection, index (0: none), segment, `store::TaskKind`.
pub const TASK_FAILURES: Table<(i64, i64, (i64, u8)), store::TaskFailure> = Table::new(0xe1, "work's failure");
/// Keyed by vchannel, partition.
pub const CLUSTERINGS: Table<(KeyName, i64), store::Clustering> = Table::new(0xe2, "clustering");
/// Keyed by vchannel, partition.
pub const PARTITION_STATS: Table<(KeyName, i64), store::PartitionStats> = Table::new(0xe3, "partition's statistics");
/// Keyed by segment. Lists the live segments in Milvus' storage format V3.
pub const V3_SEGMENTS: Table<i64, store::Present> = Table::new(0xe4, "segment of storage V3");

/// The current and the compacted revision of the etcd key space.
pub const KEY_SPACE: Table<(), store::KeySpace> = Table::new(0x60, "key space");
/// Keyed by id.
pub const LEASES: Table<i64, store::Lease> = Table::new(0x61, "lease");
/// Keyed by lease id, the key's bytes.
pub const LEASE_KEYS: Table<(i64, Vec<u8>), store::Present> = Table::new(0x62, "lease's key");

/// The worker registry's session prefix, revision and worker count.
pub const WORKER_META: Table<(), store::WorkerBook> = Table::new(0xa1, "worker book");
/// Keyed by server id, `store::WorkerRole`.
pub const WORKERS: Table<(i64, u8), store::Worker> = Table::new(0xa0, "worker");
/// Keyed by worker registry revision. Contains only the latest changes.
pub const WORKER_CHANGES: Table<u64, store::WorkerName> = Table::new(0xa2, "worker change");
/// Keyed by the request id with which a live worker was registered.
pub const WORKER_REQUESTS: Table<Vec<u8>, store::WorkerName> = Table::new(0xa3, "worker request");
/// Keyed by the name of a feature that is incompatible with Milvus 2.6 nodes.
pub const FIRST_USES: Table<String, store::FirstUse> = Table::new(0xa4, "first use");

/// Keyed by name.
pub const USERS: Table<String, store::User> = Table::new(0x70, "user");
/// Keyed by name.
pub const ROLES: Table<String, store::Role> = Table::new(0x71, "role");
/// Keyed by user, role.
pub const USER_ROLES: Table<(KeyName, String), store::Binding> = Table::new(0x72, "user's role");
/// Keyed by role, user.
pub const ROLE_USERS: Table<(KeyName, String), store::Binding> = Table::new(0x73, "role's user");
/// Keyed by role, object type, database, object, privilege.
pub const GRANTS: Table<GrantKey, store::Grant> = Table::new(0x74, "grant");
/// Keyed by database, object, grant. Contains the grants that name an object.
pub const OBJECT_GRANTS: Table<((KeyName, KeyName), GrantKey), store::Present> = Table::new(0x75, "object's grant");
/// Keyed by group, grant. Contains the grants of custom privilege groups.
pub const GROUP_GRANTS: Table<(KeyName, GrantKey), store::Present> = Table::new(0x76, "group's grant");
/// Keyed by name.
pub const PRIVILEGE_GROUPS: Table<String, store::PrivilegeGroup> = Table::new(0x77, "privilege group");
pub const ACCESS_TOTALS: Table<(), store::AccessTotals> = Table::new(0x78, "access totals");
/// Pending moves or deletions ("shifts") of an object's grants. Keyed by database and object, shift number.
pub const GRANT_SHIFTS: Table<((KeyName, KeyName), u64), store::GrantShift> = Table::new(0x79, "grant shift");
/// Keyed by a shift's target database and object, shift number. Rows hold the source.
pub const GRANT_SOURCES: Table<((KeyName, KeyName), u64), store::GrantPlace> = Table::new(0x7a, "grant source");
/// Tombstones of dropped roles, keyed by role.
pub const ROLE_CUTS: Table<String, store::RoleCut> = Table::new(0x7b, "role cut");

/// Keyed by name.
pub const PCHANNEL_ROWS: Table<String, store::PChannel> = Table::new(0xb0, "pchannel");
pub const STREAMING: Table<(), store::Streaming> = Table::new(0xb1, "streaming");
/// Keyed by name. Contains the pchannels that are being assigned.
pub const PCHANNELS_ASSIGNING: Table<String, store::Present> = Table::new(0xb2, "assigning pchannel");
/// Keyed by name, term. Contains only the latest terms.
pub const PCHANNEL_TERMS: Table<(KeyName, i64), store::PChannelTerm> = Table::new(0xb3, "pchannel's term");
/// Keyed by id.
pub const BROADCASTS: Table<i64, store::BroadcastTask> = Table::new(0xC0, "broadcast");
/// Keyed by resource, 0 for exclusive or 1 for shared, id. Contains only pending tasks.
pub const BROADCAST_LOCKS: Table<(LockName, u8, i64), store::Present> = Table::new(0xC1, "broadcast lock");
/// Keyed by state, id.
pub const BROADCAST_STATES: Table<(u8, i64), store::Present> = Table::new(0xC2, "broadcast state");
/// Keyed by id. Contains only pending tasks.
pub const BROADCAST_MESSAGES: Table<i64, store::BroadcastMessage> = Table::new(0xC3, "broadcast message");
/// Keyed by collection or database id, broadcast id. Contains only pending tasks that the catalog created.
pub const SUBJECT_BROADCASTS: Table<(i64, i64), store::Present> = Table::new(0xC4, "subject's broadcast");
pub const BROADCAST_TOTALS: Table<(), store::BroadcastTotals> = Table::new(0xC5, "broadcast totals");
pub const REPLICATION: Table<(), store::Replication> = Table::new(0xC8, "replication");
