//! The replicated state machine, built by applying the Raft log. Apply is pure, synchronous and deterministic. It uses
//! no clock, no randomness, and no I/O except the tables.
//!
//! [`Roost`] applies one [`Entry`] at a time. It answers duplicate requests from the stored reply (`dedup`), advances
//! the replicated clock (`clock`) and executes the [`Command`]. It then rolls back the writes of a rejected command,
//! stores the reply, and does a bounded amount of cleanup (`reply_gc`). Services read through a [`View`]. A command
//! that hits a broken invariant is rejected and raises an alarm (`invariant`). [`check`] defines the consistency rules
//! between tables.
//!
//! Stored replies are part of the state hash that nodes compare. Changing a command's result or a rejection's code
//! therefore needs a new apply version, the cluster-wide feature version. [`Rules`] preserves the old results
//! for old entries.
//!
//! # Tables
//! All tables are in `Space::STATE`. A key is the tag followed by its parts. Integers are fixed-width and big-endian;
//! ids have their sign bit flipped, so that they sort as numbers. A name comes last, as raw bytes. A value is a message
//! of `proto/roost/store.proto`. Tags are never reused.
//!
//! | tag  | table                 | key                         | value            |
//! |------|-----------------------|-----------------------------|------------------|
//! | 0x01 | clock                 |                             | `Clock`          |
//! | 0x02 | id counter            |                             | `IdCounter`      |
//! | 0x03 | tso bound             |                             | `TsoBound`       |
//! | 0x04 | totals                |                             | `Totals`         |
//! | 0x05 | journal head          |                             | `JournalHead`    |
//! | 0x06 | event                 | id u64                      | `monitor.Event`  |
//! | 0x07 | broken invariant      | command's name              | `BrokenInvariant` |
//! | 0x08 | setting book          |                             | `SettingBook`    |
//! | 0x09 | setting               | name                        | `Setting`        |
//! | 0x0a | migration             |                             | `migration.Import` |
//! | 0x0b | former row            | the row's key               | `migration.FormerRow` |
//! | 0x0c | backup book           |                             | `BackupBook`     |
//! | 0x0d | backup                | name                        | `Backup`         |
//! | 0x0e | operator              | name                        | `Operator`       |
//! | 0x0f | live move             |                             | `migration.LiveMove` |
//! | 0x10 | session               | node u64                    | `Session`        |
//! | 0x11 | reply                 | node, boot, sequence u64    | `StoredReply`    |
//! | 0x12 | retired               | node, boot u64              | `RetiredReplies` |
//! | 0x13 | reply page            | node, boot, page u64        | `ReplyPage`      |
//! | 0x18 | backup's cut          | vchannel                    | `BackupCut`      |
//! | 0x19 | access removal        | number u64                  | `AccessRemoval`  |
//! | 0x20 | database              | id i64                      | `Database`       |
//! | 0x21 | database name         | name                        | `Reference`      |
//! | 0x22 | database use          | database i64                | `DatabaseUse`    |
//! | 0x23 | resource group's database | group n, database i64   | `Present`        |
//! | 0x24 | previous password     | user                        | `PreviousPassword` |
//! | 0x30 | collection            | id i64                      | `Collection`     |
//! | 0x31 | collection name       | database i64, name          | `Reference`      |
//! | 0x32 | database's collection | database, collection i64    | `Present`        |
//! | 0x33 | alias                 | database i64, name          | `Reference`      |
//! | 0x34 | collection's alias    | collection i64, name        | `Present`        |
//! | 0x35 | dropping collection   | database, collection i64    | `Present`        |
//! | 0x36 | user use              | name                        | `UserUse`        |
//! | 0x37 | dropped collection    | id i64                      | `DroppedCollection` |
//! | 0x38 | kept definition       | collection i64              | `Collection`     |
//! | 0x39 | kept partition        | collection, partition i64   | `Partition`      |
//! | 0x3a | kept index            | collection, index i64       | `Index`          |
//! | 0x3b | kept segment          | collection, segment i64     | `Present`        |
//! | 0x3c | due dropped collection | time u64, collection i64   | `Present`        |
//! | 0x3d | closing collection    | id i64                      | `ClosingCollection` |
//! | 0x3e | flushing snapshot     | collection, snapshot i64    | `SnapshotFlush`  |
//! | 0x40 | partition             | collection, partition i64   | `Partition`      |
//! | 0x41 | partition name        | collection i64, name        | `Reference`      |
//! | 0x43 | unread snapshot       | collection, snapshot i64    | `Present`        |
//! | 0x44 | collection snapshot   | id i64                      | `CollectionSnapshot` |
//! | 0x45 | collection snapshot name | collection i64, name     | `Reference`      |
//! | 0x46 | snapshot's definition | snapshot i64                | `SnapshotDefinition` |
//! | 0x47 | snapshot's segment    | snapshot i64, group u8, segment i64 | `SnapshotSegment` |
//! | 0x48 | snapshot's hold       | segment or build, snapshot i64 | `Present`     |
//! | 0x49 | snapshot's progress   | collection i64              | `SnapshotProgress` |
//! | 0x4a | protecting snapshot   | collection, snapshot i64    | `Present`        |
//! | 0x4b | snapshot's pin        | id i64                      | `Reference`      |
//! | 0x4c | restore job           | id i64                      | `RestoreJob`     |
//! | 0x4d | restore task          | job i64, number u64         | `RestoreTask`    |
//! | 0x4e | due snapshot or restore | time u64, id i64          | `Present`        |
//! | 0x4f | export job            | id i64                      | `ExportJob`      |
//! | 0x50 | channel use           | pchannel number u16         | `ChannelUse`     |
//! | 0x51 | channel order         |                             | `ChannelOrder`   |
//! | 0x52 | channel by use        | vchannels u64, number u16   | `Present`        |
//! | 0x53 | index replacement     | collection, new index i64   | `IndexReplacement` |
//! | 0x54 | timeline              |                             | `Timeline`       |
//! | 0x55 | collection's history  | collection i64              | `CollectionHistory` |
//! | 0x56 | catalog version       | collection i64, number u64  | `CatalogVersion` |
//! | 0x57 | segment's versions    | segment i64                 | `SegmentVersions` |
//! | 0x60 | key space             |                             | `KeySpace`       |
//! | 0x61 | lease                 | id i64                      | `Lease`          |
//! | 0x62 | lease's key           | lease i64, key bytes        | `Present`        |
//! | 0x63 | moved key             | the key's bytes             | `mvccpb.KeyValue` |
//! | 0x80 | index                 | collection, index i64       | `Index`          |
//! | 0x90 | load                  | collection i64              | `Load`           |
//! | 0x91 | serving               | collection i64              | `Serving`        |
//! | 0x92 | resource group        | name                        | `ResourceGroup`  |
//! | 0x93 | balance               |                             | `Balance`        |
//! | 0x9a | file resource         | name                        | `FileResource`   |
//! | 0x9b | file resource book    |                             | `FileResourceBook` |
//! | 0x9c | file resource's user  | resource, collection i64    | `Present`        |
//! | 0x70 | user                  | name                        | `User`           |
//! | 0x71 | role                  | name                        | `Role`           |
//! | 0x72 | user's role           | user n, role                | `Present`        |
//! | 0x73 | role's user           | role n, user                | `Present`        |
//! | 0x74 | grant                 | the grant                   | `Grant`          |
//! | 0x75 | object's grant        | database n, object n, grant | `Present`        |
//! | 0x76 | group's grant         | group n, the grant          | `Present`        |
//! | 0x77 | privilege group       | name                        | `PrivilegeGroup` |
//! | 0x78 | access totals         |                             | `AccessTotals`   |
//! | 0x79 | grant shift           | database n, object n, shift | `GrantShift`     |
//! | 0x7a | grant source          | database n, object n, shift | `GrantPlace`     |
//! | 0x7b | role cut              | role                        | `RoleCut`        |
//! | 0xa0 | worker                | server id i64, role u8      | `Worker`         |
//! | 0xa1 | worker book           |                             | `WorkerBook`     |
//! | 0xa2 | worker change         | revision u64                | `WorkerName`     |
//! | 0xa3 | worker request        | request bytes               | `WorkerName`     |
//! | 0xa4 | first use             | feature's name              | `FirstUse`       |
//! | 0xb0 | pchannel              | name                        | `PChannel`       |
//! | 0xb1 | streaming             |                             | `Streaming`      |
//! | 0xb2 | assigning pchannel    | name                        | `Present`        |
//! | 0xb3 | pchannel's term       | name n, term i64            | `PChannelTerm`   |
//! | 0xc0 | broadcast             | id i64                      | `BroadcastTask`  |
//! | 0xc1 | broadcast lock        | resource, mode u8, id i64   | `Present`        |
//! | 0xc2 | broadcast state       | state u8, id i64            | `Present`        |
//! | 0xc3 | broadcast message     | id i64                      | `BroadcastMessage` |
//! | 0xc4 | subject's broadcast   | subject, id i64             | `Present`        |
//! | 0xc5 | broadcast totals      |                             | `BroadcastTotals` |
//! | 0xc8 | replication           |                             | `Replication`    |
//! | 0xd0 | segment               | id i64                      | `Segment`        |
//! | 0xd1 | segment's files       | segment i64                 | `SegmentFiles`   |
//! | 0xd2 | collection's segment  | collection, partition, segment i64 | `Present` |
//! | 0xd3 | vchannel's segment    | vchannel n, state u8, segment i64 | `Segment`  |
//! | 0xd4 | checkpoint            | vchannel                    | `Checkpoint`     |
//! | 0xd5 | segment totals        | collection, partition i64   | `SegmentTotals`  |
//! | 0xd6 | segment sweep         | collection, partition i64   | `SegmentSweep`   |
//! | 0xd7 | truncation            | vchannel                    | `Truncation`     |
//! | 0xd8 | work                  | id i64                      | `Task`           |
//! | 0xd9 | work queue            | place u8, task i64          | `Present`        |
//! | 0xda | segment's work        | segment i64, kind u8, index i64 | `Reference`  |
//! | 0xdb | segment's index       | segment, index i64          | `SegmentIndex`   |
//! | 0xdc | index start           | collection, index i64       | `IndexStart`     |
//! | 0xdd | index totals          | collection, index i64       | `IndexTotals`    |
//! | 0xde | flushed totals        | collection i64              | `FlushedTotals`  |
//! | 0xdf | vchannel's compaction | vchannel n, kind u8, task i64 | `Reference`    |
//! | 0xe0 | compaction            | id i64                      | `Compaction`     |
//! | 0xe1 | work's failure        | collection, index, segment i64, kind u8 | `TaskFailure` |
//! | 0xe2 | clustering            | vchannel n, partition i64   | `Clustering`     |
//! | 0xe3 | partition's statistics | vchannel n, partition i64  | `PartitionStats` |
//! | 0xe4 | segment of storage V3 | segment i64                 | `Present`        |
//! | 0xe8 | import job            | id i64                      | `ImportJob`      |
//! | 0xe9 | import input          | job i64                     | `ImportInput`    |
//! | 0xea | import task           | job, task i64               | `ImportTask`     |
//! | 0xeb | open import           | job i64                     | `Present`        |
//! | 0xec | import key            | collection i64, key         | `ImportKey`      |
//! | 0xf0 | garbage               |                             | `Garbage`        |
//! | 0xf1 | garbage run           | id i64                      | `GarbageRun`     |
//! | 0xf2 | garbage pause         | collection i64, ticket      | `GarbagePause`   |
//! | 0xf3 | discarded segment     | segment i64                 | `DiscardedSegment` |
//! | 0xf4 | collection's discarded segment | collection, partition, segment i64 | `Present`        |
//! | 0xf5 | discarded index       | segment, index i64          | `DiscardedIndex` |
//! | 0xf6 | garbage ownership     |                             | `GarbageOwnership` |
//!
//! `n` marks a name that is not the last key part, and so has a one-byte length prefix. A grant is role n, object type
//! u8 (Milvus' number), database n, object n, privilege. A resource is its domain u8, then its key with a two-byte
//! length prefix. A subject is a collection or a database. A "book" is a feature's single metadata row.
//!
//! The etcd key space has its own spaces, so that a stored key is the user's key and sorts as in etcd. `KEYS` holds the
//! current values; the other two hold the history of all revisions and are not part of the state hash. Nodes
//! differ in the compacted rows that they still have (keyspace/sweep.rs).
//!
//! | space       | key                                    | value                                                |
//! |-------------|----------------------------------------|------------------------------------------------------|
//! | `KEYS`      | the user's                             | `KeyRow`                                             |
//! | `REVISIONS` | main, sub revision i64 big-endian      | `mvccpb.KeyValue` (a deletion: its key), `ChangeHead` |
//! | `VERSIONS`  | escaped key, main, sub revision        | empty, but not for a deletion; only some changes     |
//! | `VERSIONS`  | two zeros, the key of a table's row    | the wording of that row's rejection                  |
//!
//! Counts (totals, database use, channel use, `Collection.partitions` and `.aliases`, `Clock.retired`) change in the
//! same transaction as the rows they count. A missing count row means zero. The very first apply writes the default
//! database (id 1) before its command, with that entry's time.
//!
//! A worker's row holds the contents of its session key, and whether an operator has drained or frozen it. Every
//! command that puts or deletes a session key updates the row in the same transaction (worker/rows.rs).
//!
//! A collection that is being dropped keeps a row in `collection`, in state Dropping, and one in `dropping collection`,
//! until all its dependent rows are deleted. Its name, its database entry and its counts are removed immediately.

pub mod access;
pub mod catalog;
pub mod check;
pub mod cluster;
pub mod data;
pub mod engine;
pub mod keyspace;
pub mod serving;
pub mod streaming;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::panic, reason = "only tests use it")]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod upgrade;

use std::io;

use roost_machine::kv::{Read, Txn};
use roost_machine::machine::{ApplyContext, Machine, RowSweeper};

pub use access::AccessCommand;
pub use catalog::alias::AliasCommand;
pub use catalog::channel::{ChannelNames, PCHANNELS, pchannel_name};
pub use catalog::collection::dialect::{
    check_warmup_policy, dialect, has_seen_milvus3, property_features, schema_features,
};
pub use catalog::collection::field_ids::{check_next_id_unused, check_not_reserved, has_dropped_field};
pub use catalog::collection::{
    AddField, AddFunctionField, AddStructField, AlterField, AlterSettings, ChangeFunction, ConditionalChange,
    ConditionalCommand, DropField, EnableDynamicField, EraseCollection, FieldLimits, FunctionChange, ParamLimits,
    RenameCollection, SchemaPart, TruncateCollection, backfilled_fields, can_backfill, check_added_field, check_ttl,
    check_unique_name, function_inputs, hidden_outputs, user_field_count,
};
pub use catalog::collection::{CollectionChange, CreateCollection, DropCollection};
pub use catalog::collection::{closing, undrop};
pub use catalog::database::{AlterDatabase, CreateDatabase, DropDatabase};
pub use catalog::database::{Ceiling, SetCeilings, max_collections};
pub use catalog::file_resource::FileResourceCommand;
pub use catalog::index::{AdvanceReplacement, ReplaceIndex, ReplacementStep, SUCCESSOR_SUFFIX};
pub use catalog::index::{AlterIndex, CreateIndex, DropIndex, IndexCommand, IndexReply, JSON_PATH};
pub use catalog::partition::{CreatePartition, DropPartition};
pub use catalog::property::AlterCollectionProperties;
pub use catalog::property::{Properties, parse_bool, to_pairs};
pub use catalog::schema::has_text_field;
pub use cluster::backup::reopen;
pub use cluster::id::AllocId;
pub use cluster::migration::MigrationCommand;
pub use cluster::rewind::RewindClock;
pub use cluster::tso::ExtendTso;
pub use cluster::worker::{RegisterWorker, WorkerCommand, WorkerReply};
pub use data::garbage::{GarbageCommand, GarbageReply};
pub use data::import::{ImportCommand, ImportReply};
pub use data::segment::{SegmentCommand, SegmentReply, SegmentView};
pub use data::task::{TaskCommand, TaskReply};
pub use engine::clock::{LOGICAL_BITS, physical_ms};
pub use engine::command::Command;
pub use engine::context::{ApplyError, CommandContext};
pub use engine::dedup::{RequestId, clear_replies};
pub use engine::definition::{Apply, Flags, StoredReply};
pub use engine::entry::Entry;
pub use engine::event::Event;
pub use engine::limits::DdlLimits;
pub use engine::reply::Reply;
pub use engine::table::Table;
pub use engine::view::View;
pub use serving::load::{
    AbortLoad, ClusterReplicas, LoadCollection, LoadCommand, LoadPartitions, LoadReply, LoadSettings,
    ReleaseCollection, ReleasePartitions, SKIP_LOAD, default_load_fields,
};
pub use serving::{
    ChangeReplicas, ConfirmChanges, DEFAULT_GROUP, GroupConfig, IDLE_TIMEOUT_KEYS, PartitionProgress, RecordServing,
    ServedReplica, ServedTarget, ServingCommand, ServingReply, TransferReplicas, UNBOUNDED, group_label, idle_timeout,
};
pub use streaming::broadcast::{BroadcastCommand, BroadcastReply};
pub use streaming::pchannel::{AssignPChannel, BalancePolicyChange, PChannelCommand, PChannelReply};
pub use upgrade::Rules;

/// The database of requests that do not name one.
pub const DEFAULT_DATABASE: &str = "default";
/// The id of the default database, as in Milvus.
pub const DEFAULT_DATABASE_ID: i64 = 1;
/// The property that sets the time zone for times without one. New collections inherit their database's value.
pub const TIME_ZONE: &str = "timezone";
/// The undroppable partition of a collection without a partition key. Also the name prefix of partition-key partitions.
pub const DEFAULT_PARTITION: &str = "_default";

/// The state machine that the Raft host runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Roost;

impl Machine for Roost {
    type Event = Event;

    const APPLY_VERSION: u32 = 13;
    const OLDEST_REPLAYED_VERSION: u32 = upgrade::OLDEST_REPLAYED_VERSION;
    const OLDEST_SERVED_VERSION: u32 = upgrade::OLDEST_SERVED_VERSION;
    const LOG_FILES_VERSION: u32 = 13;

    fn apply(
        &self,
        context: &ApplyContext,
        command: &[u8],
        txn: &mut Txn<'_>,
        events: &mut Vec<Event>,
    ) -> io::Result<Vec<u8>> {
        // Other members may be able to decode the command, so this member must fail rather than skip it.
        let undecodable =
            |error| io::Error::new(io::ErrorKind::InvalidData, format!("log entry {}: {error}", context.index));
        engine::apply::apply_entry(context, &Entry::decode(command).map_err(undecodable)?, txn, events)
    }

    fn is_founding_command(&self, command: &[u8]) -> bool {
        matches!(Entry::decode(command), Ok(Entry { request: None, command: Command::ExtendTso(_), .. }))
    }

    fn counted_bytes(&self, apply_version: u32, reply: &[u8]) -> usize {
        if Rules::at(apply_version).stores_wording_apart() && Reply::is_rejection(reply) {
            engine::wording::COUNTED_BYTES
        } else {
            reply.len()
        }
    }

    fn is_slow(&self, command: &[u8]) -> bool {
        Entry::is_long_running(command)
    }

    fn is_routine(event: &Event) -> bool {
        event.is_non_session_key_change()
    }

    fn sweeper(&self) -> Option<Box<dyn RowSweeper>> {
        Some(Box::new(keyspace::HistorySweeper::default()))
    }

    fn describe(&self, command: &[u8]) -> String {
        match Entry::decode(command) {
            Ok(entry) => entry.to_string(),
            Err(error) => format!("unreadable entry of {} bytes: {error}", command.len()),
        }
    }

    /// Reads the rows that every request needs, to detect foreign or corrupt tables before any request is served.
    fn on_restore(&self, view: &dyn Read) -> io::Result<()> {
        let view = View::new(view);
        view.clock_ms()?;
        view.next_id()?;
        view.tso_bound_ms()?;
        view.totals()?;
        view.database(DEFAULT_DATABASE)?;
        Ok(())
    }
}
