//! The static properties of each command. No match here has a wildcard, so a new command does not compile until it is
//! listed. `long_running` decides in the same way which commands are applied off the Raft thread.

use super::collection::ConditionalChange;
use super::collection_snapshot::{self, SnapshotCommand};
use super::command::{
    AccessCommand, AliasCommand, BackupCommand, BroadcastCommand, CollectionChange, Command, GarbageCommand,
    ImportCommand, IndexCommand, KeyspaceCommand, LoadCommand, MigrationCommand, PChannelCommand, SegmentCommand,
    ServingCommand, TaskCommand, WorkerCommand,
};

impl Command {
    /// Returns the apply version that all members need before this command may be proposed.
    pub fn min_apply_version(&self) -> u32 {
        properties(self).min_apply_version
    }

    /// Whether applying the command again changes nothing. Its reply is not stored for deduplication, and one request
    /// may propose several idempotent commands.
    pub fn is_idempotent(&self) -> bool {
        properties(self).is_idempotent
    }

    /// Whether the command must succeed even while the disks are full, because they would stay full without it.
    pub fn frees_space(&self) -> bool {
        properties(self).frees_space
    }

    /// Whether the command changes data that is replicated to secondary clusters: the catalog and access control.
    pub fn is_sent_to_secondaries(&self) -> bool {
        properties(self).is_sent_to_secondaries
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

    fn registration(self) -> Self {
        Properties { is_registration: true, ..self }
    }
}

fn properties(command: &Command) -> Properties {
    match command {
        Command::CreateDatabase(_)
        | Command::CreateCollection(_)
        | Command::CreatePartition(_)
        | Command::AlterCollectionProperties(_) => since(1).sent_to_secondaries(),
        Command::DropDatabase(_) | Command::DropCollection(_) | Command::DropPartition(_) => {
            since(1).sent_to_secondaries().frees_space()
        }
        Command::AllocId(_) | Command::ExtendTso(_) => since(1),
        Command::AlterDatabase(_) => since(4).sent_to_secondaries(),
        Command::Disarm(_) => since(10).frees_space(),
        // A settings change may be needed to recover from full disks.
        Command::Settings(_) => since(super::settings::SINCE).frees_space(),
        // Full disks must not prevent granting or revoking an operator's access.
        Command::Operator(_) => since(super::operator::SINCE).frees_space(),
        Command::FileResource(_) => since(super::file_resource::SINCE),
        Command::Keyspace(command) => keyspace(command),
        Command::Collection(command) => collection(command),
        Command::Conditional(command) => conditional(&command.change),
        Command::Alias(command) => alias(command),
        Command::Index(command) => index(command),
        Command::Load(command) => load(command),
        Command::Access(command) => access(command),
        Command::Worker(command) => worker(command),
        Command::PChannel(command) => pchannel(command),
        Command::Broadcast(command) => broadcast(command),
        Command::Segment(command) => segment(command),
        Command::Task(command) => task(command),
        Command::Serving(command) => serving(command),
        Command::Import(command) => import(command),
        Command::Garbage(command) => garbage(command),
        Command::CollectionSnapshot(command) => snapshot(command),
        Command::Backup(command) => backup(command),
        Command::Migration(command) => migration(command),
        Command::RewindClock(_) => since(11).idempotent().frees_space(),
    }
}

fn keyspace(command: &KeyspaceCommand) -> Properties {
    use KeyspaceCommand::*;
    match command {
        Put(_) | Txn(_) | GrantLease { .. } => since(2),
        DeleteRange(_) | Compact { .. } | ReclaimHistory => since(2).frees_space(),
        RevokeLease { .. } | ExpireLeases { .. } | CheckpointLeases { .. } => since(2).frees_space(),
    }
}

fn collection(command: &CollectionChange) -> Properties {
    use CollectionChange::*;
    match command {
        Rename(_) | Settings(_) | Truncate(_) => since(4).sent_to_secondaries(),
        AddField(_) | EnableDynamicField(_) | AlterField(_) | Function(_) => since(4).sent_to_secondaries(),
        Erase(_) => since(4).frees_space(),
        Undrop(_) | DropField(_) | AddStructField(_) => since(10).sent_to_secondaries(),
        AdvanceDropped(_) => since(10).frees_space(),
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
        Create(_) | Alter(_) => since(4).sent_to_secondaries(),
        Drop(_) => since(4).sent_to_secondaries().frees_space(),
    }
}

fn load(command: &LoadCommand) -> Properties {
    use LoadCommand::*;
    match command {
        Collection(_) | Partitions(_) => since(4).sent_to_secondaries(),
        NumberedCollection(_) | NumberedPartitions(_) => since(10).sent_to_secondaries(),
        // A loaded partition, or the index of a loaded collection, can only be dropped after a release.
        ReleaseCollection(_) | ReleasePartitions(_) => since(4).sent_to_secondaries().frees_space(),
        Abort(_) => since(super::LOAD_ABORT_SINCE).sent_to_secondaries().frees_space(),
    }
}

fn access(command: &AccessCommand) -> Properties {
    use AccessCommand::*;
    match command {
        CreateRoot(_) => since(4),
        CreateUser(_) | UpdateUser(_) | CreateRole(_) | AlterRole(_) | BindRole(_) => since(4).sent_to_secondaries(),
        Grant(_) | SetCondition(_) | CreateGroup(_) | ChangeGroup(_) | Restore(_) => since(4).sent_to_secondaries(),
        DropUser(_) | DropRole(_) | Revoke(_) | DropGroup(_) => since(4).sent_to_secondaries().frees_space(),
        Sweep => since(7).frees_space(),
        LimitCollections { .. } => since(9).sent_to_secondaries(),
    }
}

fn worker(command: &WorkerCommand) -> Properties {
    use WorkerCommand::*;
    match command {
        SetPrefix { .. } | Drain { .. } | Freeze { .. } => since(6),
        Register(_) => since(6).registration(),
        Leave { .. } => since(6).frees_space(),
        Configure { .. } => since(10),
    }
}

fn pchannel(command: &PChannelCommand) -> Properties {
    use PChannelCommand::*;
    match command {
        Add { .. } | Assign { .. } | AssignDone { .. } | MarkUnavailable { .. } | SetPolicy(_) | Pin { .. } => since(6),
        SetPrefix { .. } => since(9),
        SetChannels { .. } => since(10).idempotent(),
    }
}

fn broadcast(command: &BroadcastCommand) -> Properties {
    use BroadcastCommand::*;
    match command {
        Submit(_) | Replicate(_) => since(6),
        Begin { .. } | Acked(_) | Finish { .. } | Abandon { .. } | Sweep { .. } => since(6).frees_space(),
        Replicated(_) => since(7),
        Announce { .. } => since(9),
    }
}

fn segment(command: &SegmentCommand) -> Properties {
    use SegmentCommand::*;
    match command {
        Alloc(_) => since(9).idempotent(),
        AllocWithDetails(..) => since(10).idempotent(),
        // A streaming node exits if it cannot save its segments, and its WAL keeps growing.
        Save(_) | Checkpoints(_) | DropChannel { .. } | SetState(_) => since(9).idempotent().frees_space(),
        SweepPartition { .. } | SweepChannel { .. } => since(9).idempotent().frees_space(),
    }
}

fn task(command: &TaskCommand) -> Properties {
    use TaskCommand::*;
    match command {
        Assign(_) | Finish(_) | Fail { .. } | Abandon { .. } => since(9),
        Start { .. } | Compact(_) | BeginCompaction { .. } => since(9),
        FailAttempt(_) | Statistics { .. } | EndClustering(_) | Configure(_) => since(10),
        UseNewIndexVersion => since(10),
        DeferCompaction(_) | EndDeferral { .. } => since(super::task::DEFERRED_SINCE),
    }
}

fn serving(command: &ServingCommand) -> Properties {
    use ServingCommand::*;
    match command {
        CreateGroup { .. } | UpdateGroups { .. } | DropGroup { .. } | TransferNodes { .. } | PlaceNodes => since(9),
        Record(_) | ChangeReplicas(_) | SetBalance { .. } => since(9),
        ConfigureLoads { .. } => since(9).idempotent(),
        SetClusterReplicas(_) => since(10),
        CompleteReplicas { .. } | TransferReplicas(_) => since(11),
        SetSlowSwitches { .. } => since(super::SLOW_SWITCHES_SINCE),
    }
}

fn import(command: &ImportCommand) -> Properties {
    use ImportCommand::*;
    match command {
        Submit(_) | Assign(_) | Scan { .. } | Advance { .. } | Write(_) => since(9),
        Release { .. } | Complete { .. } | Drop { .. } | Purge { .. } => since(9),
        Fail { .. } => since(9).frees_space(),
        Size { .. } | Retry { .. } => since(10),
        SubmitInTwoPhases(_) | Commit { .. } => since(10),
        Abort { .. } => since(10).frees_space(),
    }
}

fn garbage(command: &GarbageCommand) -> Properties {
    use GarbageCommand::*;
    match command {
        // Garbage collection keeps running while the disks are full, so operators must be able to control it.
        Resume { .. } | Pause { .. } | Request { .. } | Hold { .. } | Release => since(9).frees_space(),
        Begin(_) | Step(_) | End { .. } | Discard(_) | Purge(_) => since(9).frees_space(),
        RecordFindings(_) | Adopt => since(10).frees_space(),
        Skipped { .. } => since(11).frees_space(),
    }
}

fn snapshot(command: &SnapshotCommand) -> Properties {
    use SnapshotCommand::*;
    let base = since(collection_snapshot::SINCE);
    match command {
        Create(_) | Pin { .. } | Assign(_) | Finish { .. } => base,
        // A restore creates a collection.
        Restore(_) => base.sent_to_secondaries(),
        Drop { .. } | Unpin { .. } | Advance { .. } | Fail { .. } => base.frees_space(),
    }
}

fn backup(command: &BackupCommand) -> Properties {
    use BackupCommand::*;
    match command {
        // A backup to external storage matters most when the local disks are full or failing.
        Request | Begin { .. } | Keep(_) | Fail { .. } | Remove { .. } | Configure { .. } => since(10).frees_space(),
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
