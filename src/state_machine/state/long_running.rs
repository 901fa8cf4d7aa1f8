//! Classifies commands as long-running. These are applied off the Raft thread, where they could delay heartbeats long
//! enough to trigger an election.
//!
//! A command is long-running if the rows it touches grow with the state, beyond a few dozen. Switching threads costs
//! only microseconds, so when in doubt, a rare command counts as long-running. No match here has a wildcard.

use super::keyspace::KeyspaceCommand;
use super::{
    AccessCommand, BroadcastCommand, CollectionChange, Command, GarbageCommand, ImportCommand, IndexCommand,
    PChannelCommand, SegmentCommand, ServingCommand, TaskCommand, WorkerCommand,
};

impl Command {
    /// Whether the command must be applied off the Raft thread.
    pub fn is_long_running(&self) -> bool {
        match self {
            Command::DropDatabase(_)
            | Command::DropCollection(_)
            | Command::DropPartition(_)
            | Command::Conditional(_)
            | Command::Settings(_)
            | Command::Operator(_)
            | Command::FileResource(_)
            | Command::Migration(_)
            | Command::CollectionSnapshot(_)
            | Command::Load(_) => true,
            Command::CreateDatabase(_)
            | Command::AlterDatabase(_)
            | Command::CreatePartition(_)
            | Command::AlterCollectionProperties(_)
            | Command::Alias(_)
            | Command::AllocId(_)
            | Command::ExtendTso(_)
            | Command::RewindClock(_)
            | Command::Backup(_)
            | Command::Disarm(_) => false,
            Command::CreateCollection(create) => create.partitions.len() > MAX_INLINE_OBJECTS,
            Command::Keyspace(command) => keyspace(command),
            Command::Collection(command) => collection(command),
            Command::Index(command) => index(command),
            Command::Access(command) => access(command),
            Command::Worker(command) => worker(command),
            Command::PChannel(command) => pchannel(command),
            Command::Broadcast(command) => broadcast(command),
            Command::Segment(command) => segment(command),
            Command::Task(command) => task(command),
            Command::Serving(command) => serving(command),
            Command::Import(command) => import(command),
            Command::Garbage(command) => garbage(command),
        }
    }
}

/// A command that lists more objects than this is long-running.
const MAX_INLINE_OBJECTS: usize = 32;

fn keyspace(command: &KeyspaceCommand) -> bool {
    use KeyspaceCommand::*;
    match command {
        DeleteRange(_) | Txn(_) | RevokeLease { .. } | ExpireLeases { .. } | CheckpointLeases { .. } => true,
        ReclaimHistory => true,
        Put(_) | Compact { .. } | GrantLease { .. } => false,
    }
}

fn collection(command: &CollectionChange) -> bool {
    use CollectionChange::*;
    match command {
        Rename(_) | Erase(_) | Truncate(_) | Undrop(_) | AdvanceDropped(_) => true,
        // Dropping a field also drops its indexes.
        DropField(_) | EnableDynamicField(_) => true,
        AddField(_) | AddStructField(_) | AlterField(_) | Function(_) | Settings(_) => false,
    }
}

fn index(command: &IndexCommand) -> bool {
    use IndexCommand::*;
    match command {
        // A collection has up to 1,024 indexes.
        Create(_) | Alter(_) | Drop(_) => true,
    }
}

fn access(command: &AccessCommand) -> bool {
    use AccessCommand::*;
    match command {
        DropUser(_) | DropRole(_) | Restore(_) | Sweep | CreateGroup(_) | DropGroup(_) | ChangeGroup(_) => true,
        CreateRoot(_) | CreateUser(_) | UpdateUser(_) | CreateRole(_) | AlterRole(_) | BindRole(_) => false,
        Grant(_) | Revoke(_) | SetCondition(_) | LimitCollections { .. } => false,
    }
}

fn worker(command: &WorkerCommand) -> bool {
    use WorkerCommand::*;
    match command {
        SetPrefix { .. } | Configure { .. } | Freeze { .. } | Leave { .. } => true,
        Register(_) | Drain { .. } => false,
    }
}

fn pchannel(command: &PChannelCommand) -> bool {
    use PChannelCommand::*;
    match command {
        Add { .. } | Assign { .. } | AssignDone { .. } | MarkUnavailable { .. } | SetPolicy(_) => true,
        SetChannels { .. } => true,
        Pin { .. } | SetPrefix { .. } => false,
    }
}

fn broadcast(command: &BroadcastCommand) -> bool {
    use BroadcastCommand::*;
    match command {
        // Acknowledging a truncation drops segments.
        Acked(_) | Finish { .. } | Sweep { .. } | Announce { .. } | Replicate(_) | Replicated(_) => true,
        Begin { ids } => ids.len() > MAX_INLINE_OBJECTS,
        Submit(_) | Abandon { .. } => false,
    }
}

fn segment(command: &SegmentCommand) -> bool {
    use SegmentCommand::*;
    match command {
        // A checkpoint that passes a truncation drops segments.
        Checkpoints(_) | DropChannel { .. } | SetState(_) | SweepPartition { .. } | SweepChannel { .. } => true,
        Alloc(_) | AllocWithDetails(..) | Save(_) => false,
    }
}

fn task(command: &TaskCommand) -> bool {
    use TaskCommand::*;
    match command {
        // A task has up to 4,096 inputs, and deletes apply to all segments of their partition.
        Assign(_) | Finish(_) | Fail { .. } | Abandon { .. } | FailAttempt(_) => true,
        Start { .. } | Compact(_) | BeginCompaction { .. } | Statistics { .. } | EndClustering(_) => true,
        Configure(_) | UseNewIndexVersion | DeferCompaction(_) | EndDeferral { .. } => false,
    }
}

fn serving(command: &ServingCommand) -> bool {
    use ServingCommand::*;
    match command {
        // These read all groups, nodes or loads.
        CreateGroup { .. } | UpdateGroups { .. } | DropGroup { .. } | TransferNodes { .. } | PlaceNodes => true,
        ChangeReplicas(_) | TransferReplicas(_) | ConfigureLoads { .. } => true,
        Record(_) | SetBalance { .. } | SetClusterReplicas(_) | CompleteReplicas { .. } => false,
        SetSlowSwitches { .. } => false,
    }
}

fn import(command: &ImportCommand) -> bool {
    use ImportCommand::*;
    match command {
        Submit(_) | Assign(_) | Scan { .. } | Write(_) | Release { .. } | Complete { .. } => true,
        Fail { .. } | Drop { .. } | Purge { .. } | Retry { .. } => true,
        SubmitInTwoPhases(_) | Commit { .. } => true,
        Advance { .. } | Size { .. } | Abort { .. } => false,
    }
}

fn garbage(command: &GarbageCommand) -> bool {
    use GarbageCommand::*;
    match command {
        Step(_) | Discard(_) | Purge(_) => true,
        RecordFindings(_) | Adopt | Skipped { .. } => false,
        Resume { .. } | Pause { .. } | Request { .. } | Hold { .. } | Release | Begin(_) | End { .. } => false,
    }
}
