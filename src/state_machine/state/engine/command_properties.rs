//! The static properties of each command. No match here has a wildcard, so a new command does not compile until it is
//! listed.

use super::command::{
    AccessCommand, AliasCommand, BackupCommand, BroadcastCommand, CollectionChange, Command, GarbageCommand,
    ImportCommand, IndexCommand, KeyspaceCommand, LoadCommand, MigrationCommand, PChannelCommand, SegmentCommand,
    ServingCommand, TaskCommand, WorkerCommand,
};
use crate::state::catalog::collection::ConditionalChange;
use crate::state::data::collection_snapshot::{self, SnapshotCommand};

/// A command that lists more objects than this is long-running.
const MAX_INLINE_OBJECTS: usize = 32;

impl Command {
    /// Returns the apply version (cluster-wide feature version) from which this command may be proposed.
    pub fn min_apply_version(&self) -> u32 {
        properties(self).min_apply_version
    }

    /// Whether applying the command again changes nothing. Its reply is not stored for deduplication, and one request
    /// may propose several idempotent commands.
    pub fn is_idempotent(&self) -> bool {
        properties(self).is_idempotent
    }

    /// Whether the command is accepted even while the disks are full, usually because it helps to free space.
    pub fn frees_space(&self) -> bool {
        properties(self).frees_space
    }

    /// Whether the command changes data that is replicated to secondary clusters: the catalog and access control.
    pub fn is_sent_to_secondaries(&self) -> bool {
        properties(self).is_sent_to_secondaries
    }

    /// Whether the command must be applied off the Raft thread, where it could delay heartbeats and cause an election.
    ///
    /// A command is long-running if the rows it touches grow with the state, beyond a few dozen. Switching threads
    /// costs only microseconds, so when in doubt, a rare command counts as long-running.
    pub fn is_long_running(&self) -> bool {
        properties(self).is_long_running
    }

    /// Whether the command may be a step of a worker's registration, which must succeed even while the disks are full.
    pub fn is_registration(&self) -> bool {
        match self {
            // A put counts as a registration only if it writes a session key.
            Command::Keyspace(command) => command.is_registration(),
            other => properties(other).is_registration,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Properties {
    min_apply_version: u32,
    is_idempotent: bool,
    frees_space: bool,
    is_sent_to_secondaries: bool,
    is_registration: bool,
    is_long_running: bool,
}

/// Returns the default properties of a command introduced in this apply version.
fn since(min_apply_version: u32) -> Properties {
    Properties { min_apply_version, ..Properties::default() }
}

impl Properties {
    fn idempotent(self) -> Self {
        Properties { is_idempotent: true, ..self }
    }

    fn frees_space(self) -> Self {
        Properties { frees_space: true, ..self }
    }

    fn sent_to_secondaries(self) -> Self {
        Properties { is_sent_to_secondaries: true, ..self }
    }

    fn long_running(self) -> Self {
        Properties { is_long_running: true, ..self }
    }

    fn long_running_if_many(self, objects: usize) -> Self {
        Properties { is_long_running: objects > MAX_INLINE_OBJECTS, ..self }
    }

    fn registration(self) -> Self {
        Properties { is_registration: true, ..self }
    }
}

fn properties(command: &Command) -> Properties {
    match command {
        Command::CreateDatabase(_) | Command::CreatePartition(_) => since(1).sent_to_secondaries(),
        Command::AlterCollectionProperties(_) => since(1).sent_to_secondaries(),
        Command::CreateCollection(create) => {
            since(1).sent_to_secondaries().long_running_if_many(create.partitions.len())
        }
        Command::DropDatabase(_) => since(1).sent_to_secondaries().frees_space().long_running(),
        Command::DropCollection(_) => since(1).sent_to_secondaries().frees_space().long_running(),
        Command::DropPartition(_) => since(1).sent_to_secondaries().frees_space().long_running(),
        Command::AllocId(_) | Command::ExtendTso(_) => since(1),
        Command::AlterDatabase(_) => since(4).sent_to_secondaries(),
        Command::Disarm(_) => since(10).frees_space(),
        // A settings change may be needed to recover from full disks.
        Command::Settings(_) => since(crate::state::cluster::settings::SINCE).frees_space().long_running(),
        // Full disks must not prevent granting or revoking an operator's access.
        Command::Operator(_) => since(crate::state::access::operator::SINCE).frees_space().long_running(),
        Command::FileResource(_) => since(crate::state::catalog::file_resource::SINCE).long_running(),
        Command::Keyspace(command) => keyspace(command),
        Command::Collection(command) => collection(command),
        Command::Conditional(command) => conditional(&command.change).long_running(),
        Command::Alias(command) => alias(command),
        Command::Index(command) => index(command),
        Command::Load(command) => load(command).long_running(),
        Command::Access(command) => access(command),
        Command::Worker(command) => worker(command),
        Command::PChannel(command) => pchannel(command),
        Command::Broadcast(command) => broadcast(command),
        Command::Segment(command) => segment(command),
        Command::Task(command) => task(command),
        Command::Serving(command) => serving(command),
        Command::Import(command) => import(command),
        Command::Garbage(command) => garbage(command),
        Command::CollectionSnapshot(command) => snapshot(command).long_running(),
        Command::Backup(command) => backup(command),
        Command::Migration(command) => migration(command).long_running(),
        Command::RewindClock(_) => since(11).idempotent().frees_space(),
    }
}

fn keyspace(command: &KeyspaceCommand) -> Properties {
    use KeyspaceCommand::*;
    match command {
        Put(_) | GrantLease { .. } => since(2),
        Txn(_) => since(2).long_running(),
        DeleteRange(_) | ReclaimHistory => since(2).frees_space().long_running(),
        Compact { .. } => since(2).frees_space(),
        RevokeLease { .. } | ExpireLeases { .. } | CheckpointLeases { .. } => since(2).frees_space().long_running(),
    }
}

fn collection(command: &CollectionChange) -> Properties {
    use CollectionChange::*;
    match command {
        Rename(_) | Truncate(_) => since(4).sent_to_secondaries().long_running(),
        AddField(_) | AlterField(_) | Function(_) | Settings(_) => since(4).sent_to_secondaries(),
        EnableDynamicField(_) => since(4).sent_to_secondaries().long_running(),
        Erase(_) => since(4).frees_space().long_running(),
        // Dropping a field also drops its indexes.
        Undrop(_) | DropField(_) => since(10).sent_to_secondaries().long_running(),
        AddStructField(_) => since(10).sent_to_secondaries(),
        AddFunctionField(_) => since(12).sent_to_secondaries().long_running(),
        AdvanceDropped(_) => since(10).frees_space().long_running(),
        Close(_) => since(crate::state::closing::SINCE).frees_space().long_running(),
    }
}

fn conditional(command: &ConditionalChange) -> Properties {
    use ConditionalChange::*;
    match command {
        Create(_) | Properties(_) | Settings(_) | EnableDynamicField(_) => since(6).sent_to_secondaries(),
        Drop(_) => since(6).sent_to_secondaries().frees_space(),
    }
}

fn alias(command: &AliasCommand) -> Properties {
    use AliasCommand::*;
    match command {
        Create { .. } | Alter { .. } => since(4).sent_to_secondaries(),
        Drop { .. } => since(4).sent_to_secondaries().frees_space(),
    }
}

fn index(command: &IndexCommand) -> Properties {
    use IndexCommand::*;
    match command {
        // A collection has up to 1,024 indexes.
        Create(_) | Alter(_) => since(4).sent_to_secondaries().long_running(),
        Drop(_) => since(4).sent_to_secondaries().frees_space().long_running(),
    }
}

fn load(command: &LoadCommand) -> Properties {
    use LoadCommand::*;
    match command {
        Collection(_) | Partitions(_) => since(4).sent_to_secondaries(),
        NumberedCollection(_) | NumberedPartitions(_) => since(10).sent_to_secondaries(),
        // A loaded partition, or the index of a loaded collection, can only be dropped after a release.
        ReleaseCollection(_) | ReleasePartitions(_) => since(4).sent_to_secondaries().frees_space(),
        Abort(_) => since(crate::state::LOAD_ABORT_SINCE).sent_to_secondaries().frees_space(),
    }
}

fn access(command: &AccessCommand) -> Properties {
    use AccessCommand::*;
    match command {
        CreateRoot(_) => since(4),
        CreateUser(_) | UpdateUser(_) | CreateRole(_) | AlterRole(_) | BindRole(_) => since(4).sent_to_secondaries(),
        Grant(_) | SetCondition(_) => since(4).sent_to_secondaries(),
        CreateGroup(_) | ChangeGroup(_) | Restore(_) => since(4).sent_to_secondaries().long_running(),
        DropUser(_) | DropRole(_) | DropGroup(_) => since(4).sent_to_secondaries().frees_space().long_running(),
        Revoke(_) => since(4).sent_to_secondaries().frees_space(),
        Sweep => since(7).frees_space().long_running(),
        LimitCollections { .. } => since(9).sent_to_secondaries(),
    }
}

fn worker(command: &WorkerCommand) -> Properties {
    use WorkerCommand::*;
    match command {
        SetPrefix { .. } | Freeze { .. } => since(6).long_running(),
        Drain { .. } => since(6),
        Register(_) => since(6).registration(),
        Leave { .. } => since(6).frees_space().long_running(),
        Configure { .. } => since(10).long_running(),
    }
}

fn pchannel(command: &PChannelCommand) -> Properties {
    use PChannelCommand::*;
    match command {
        Add { .. } | Assign { .. } | AssignDone { .. } | MarkUnavailable { .. } => since(6).long_running(),
        SetPolicy(_) => since(6).long_running(),
        Pin { .. } => since(6),
        SetPrefix { .. } => since(9),
        SetChannels { .. } => since(10).idempotent().long_running(),
    }
}

fn broadcast(command: &BroadcastCommand) -> Properties {
    use BroadcastCommand::*;
    match command {
        Submit(_) => since(6),
        Replicate(_) => since(6).long_running(),
        Begin { ids } => since(6).frees_space().long_running_if_many(ids.len()),
        // Acknowledging a truncation drops segments.
        Acked(_) | Finish { .. } | Sweep { .. } => since(6).frees_space().long_running(),
        Abandon { .. } => since(6).frees_space(),
        Replicated(_) => since(7).long_running(),
        Announce { .. } => since(9).long_running(),
    }
}

fn segment(command: &SegmentCommand) -> Properties {
    use SegmentCommand::*;
    match command {
        Alloc(_) => since(9).idempotent(),
        AllocWithDetails(..) => since(10).idempotent(),
        // A streaming node exits if it cannot save its segments, and its WAL keeps growing.
        Save(_) => since(9).idempotent().frees_space(),
        // A checkpoint that passes a truncation drops segments.
        Checkpoints(_) | DropChannel { .. } | SetState(_) => since(9).idempotent().frees_space().long_running(),
        SweepPartition { .. } | SweepChannel { .. } => since(9).idempotent().frees_space().long_running(),
    }
}

fn task(command: &TaskCommand) -> Properties {
    use TaskCommand::*;
    match command {
        // A task has up to 4,096 inputs, and deletes apply to all segments of their partition.
        Assign(_) | Finish(_) | Fail { .. } | Abandon { .. } => since(9).long_running(),
        Start { .. } | Compact(_) | BeginCompaction { .. } => since(9).long_running(),
        FailAttempt(_) | Statistics { .. } | EndClustering(_) => since(10).long_running(),
        Configure(_) | UseNewIndexVersion => since(10),
        FinishWithManifests(..) => since(12).long_running(),
        UseStorageV3 => since(12),
        DeferCompaction(_) | EndDeferral { .. } => since(crate::state::data::task::DEFERRED_SINCE),
    }
}

fn serving(command: &ServingCommand) -> Properties {
    use ServingCommand::*;
    match command {
        // These read all groups, nodes or loads.
        CreateGroup { .. } | UpdateGroups { .. } | DropGroup { .. } | TransferNodes { .. } => since(9).long_running(),
        PlaceNodes => since(9).long_running(),
        Record(_) | SetBalance { .. } => since(9),
        ChangeReplicas(_) => since(9).long_running(),
        ConfigureLoads { .. } => since(9).idempotent().long_running(),
        SetClusterReplicas(_) => since(10),
        CompleteReplicas { .. } => since(11),
        TransferReplicas(_) => since(11).long_running(),
        SetSlowSwitches { .. } => since(crate::state::SLOW_SWITCHES_SINCE),
        ReleaseIdle { .. } | Wake { .. } => since(crate::state::IDLE_RELEASE_SINCE),
        ConfirmChanges(_) => since(crate::state::MIN_VERSION_SINCE),
    }
}

fn import(command: &ImportCommand) -> Properties {
    use ImportCommand::*;
    match command {
        Submit(_) | Assign(_) | Scan { .. } | Write(_) => since(9).long_running(),
        Advance { .. } => since(9),
        Release { .. } | Complete { .. } | Drop { .. } | Purge { .. } => since(9).long_running(),
        Fail { .. } => since(9).frees_space().long_running(),
        Size { .. } => since(10),
        Retry { .. } => since(10).long_running(),
        SubmitInTwoPhases(_) | Commit { .. } => since(10).long_running(),
        Abort { .. } => since(10).frees_space(),
        SubmitOnce(_) => since(crate::state::data::import::IMPORT_KEYS_SINCE).long_running(),
    }
}

fn garbage(command: &GarbageCommand) -> Properties {
    use GarbageCommand::*;
    match command {
        // Garbage collection keeps running while the disks are full, so operators must be able to control it.
        Resume { .. } | Pause { .. } | Request { .. } | Hold { .. } | Release => since(9).frees_space(),
        Begin(_) | End { .. } => since(9).frees_space(),
        Step(_) | Discard(_) | Purge(_) => since(9).frees_space().long_running(),
        RecordFindings(_) | Adopt => since(10).frees_space(),
        Skipped { .. } => since(11).frees_space(),
        DamagedManifests(_) => since(12).frees_space(),
    }
}

fn snapshot(command: &SnapshotCommand) -> Properties {
    use SnapshotCommand::*;
    let base = since(collection_snapshot::SINCE);
    match command {
        Create(_) | Pin { .. } | Assign(_) | Finish { .. } => base,
        // A restore creates a collection.
        Restore(_) => base.sent_to_secondaries(),
        Claim { .. } | Ingest(_) | Export(_) | ReportExport(_) => since(collection_snapshot::BUNDLES_SINCE),
        RestoreBundle(_) => since(collection_snapshot::BUNDLES_SINCE).sent_to_secondaries(),
        Begin(_) | Cut { .. } => since(collection_snapshot::CUT_SINCE),
        Drop { .. } | Unpin { .. } | Advance { .. } | Fail { .. } => base.frees_space(),
    }
}

fn backup(command: &BackupCommand) -> Properties {
    use BackupCommand::*;
    match command {
        // A backup to external storage matters most when the local disks are full or failing.
        Request | Begin { .. } | Keep(_) | Fail { .. } | Configure { .. } => since(10).frees_space(),
        Remove { .. } => since(10).frees_space().long_running(),
        RecordCuts(_) => since(crate::state::cluster::backup::CUTS_SINCE).frees_space().long_running(),
        Verified { .. } => since(13).idempotent().frees_space(),
        Reopen(_) => since(crate::state::cluster::backup::CUTS_SINCE).long_running(),
    }
}

fn migration(command: &MigrationCommand) -> Properties {
    use MigrationCommand::*;
    match command {
        Begin(_) | Add(_) | Verify { .. } | Finish { .. } | Fail { .. } => since(10).idempotent(),
        // A rollback to Milvus must remain possible when the disks are full.
        Abort | Clear | PrepareExport => since(10).idempotent().frees_space(),
        CloseForExport | Reopen => since(11).idempotent().frees_space(),
    }
}
