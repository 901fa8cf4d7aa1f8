//! All commands of the log. Each command's data, display and execution are in the file of its subject.

use std::fmt;

use serde::{Deserialize, Serialize};

pub use super::access::AccessCommand;
pub use super::alias::AliasCommand;
pub use super::backup::BackupCommand;
pub use super::broadcast::BroadcastCommand;
pub use super::collection::{CollectionChange, Conditional, CreateCollection, DropCollection};
use super::context::{CommandContext, Outcome};
pub use super::database::{AlterDatabase, CreateDatabase, DropDatabase};
pub use super::garbage::GarbageCommand;
pub use super::id::AllocId;
pub use super::import::ImportCommand;
pub use super::index::IndexCommand;
pub use super::invariant::Disarm;
pub use super::keyspace::KeyspaceCommand;
pub use super::load::LoadCommand;
pub use super::partition::{CreatePartition, DropPartition};
pub use super::pchannel::PChannelCommand;
pub use super::property::AlterCollectionProperties;
pub use super::segment::SegmentCommand;
pub use super::serving::ServingCommand;
pub use super::task::TaskCommand;
pub use super::tso::ExtendTso;
pub use super::worker::WorkerCommand;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    CreateDatabase(CreateDatabase),
    DropDatabase(DropDatabase),
    CreateCollection(CreateCollection),
    DropCollection(DropCollection),
    CreatePartition(CreatePartition),
    DropPartition(DropPartition),
    AlterCollectionProperties(AlterCollectionProperties),
    AllocId(AllocId),
    ExtendTso(ExtendTso),
    Keyspace(KeyspaceCommand),
    Collection(CollectionChange),
    AlterDatabase(AlterDatabase),
    Alias(AliasCommand),
    Index(IndexCommand),
    Load(LoadCommand),
    Access(AccessCommand),
    Worker(WorkerCommand),
    Conditional(Conditional),
    PChannel(PChannelCommand),
    Broadcast(BroadcastCommand),
    Segment(SegmentCommand),
    Task(TaskCommand),
    Serving(ServingCommand),
    Import(ImportCommand),
    Garbage(GarbageCommand),
    Disarm(Disarm),
    Backup(BackupCommand),
}

impl Command {
    /// Returns the apply version that all members need before this command may be proposed.
    pub fn min_apply_version(&self) -> u32 {
        match self {
            Command::CreateDatabase(_)
            | Command::DropDatabase(_)
            | Command::CreateCollection(_)
            | Command::DropCollection(_)
            | Command::CreatePartition(_)
            | Command::DropPartition(_)
            | Command::AlterCollectionProperties(_)
            | Command::AllocId(_)
            | Command::ExtendTso(_) => 1,
            Command::Keyspace(_) => 2,
            Command::Collection(CollectionChange::Undrop(_) | CollectionChange::TendDropped(_)) => 10,
            Command::Disarm(_) | Command::Backup(_) => 10,
            Command::Collection(_)
            | Command::AlterDatabase(_)
            | Command::Alias(_)
            | Command::Index(_)
            | Command::Load(_) => 4,
            Command::Access(AccessCommand::Sweep) => 7,
            Command::Access(AccessCommand::LimitCollections { .. }) => 9,
            Command::Access(_) => 4,
            Command::Worker(WorkerCommand::Configure { .. }) => 10,
            Command::Worker(_) | Command::Conditional(_) => 6,
            Command::PChannel(command) => command.min_apply_version(),
            Command::Broadcast(command) => command.min_apply_version(),
            Command::Task(command) => command.min_apply_version(),
            Command::Import(command) => command.min_apply_version(),
            Command::Garbage(GarbageCommand::Found(_) | GarbageCommand::Adopt) => 10,
            Command::Segment(_) | Command::Serving(_) | Command::Garbage(_) => 9,
        }
    }

    /// Whether the command states facts, so that executing it again changes nothing. Its reply is not stored for copies
    /// of the request, and one request may propose several such commands.
    pub fn is_repeatable(&self) -> bool {
        matches!(self, Command::Segment(_) | Command::Serving(ServingCommand::ConfigureLoads { .. }))
    }

    /// Whether the command must succeed even while the disks are full, because they would stay full without it.
    pub fn frees_space(&self) -> bool {
        match self {
            Command::DropCollection(_) | Command::DropPartition(_) | Command::DropDatabase(_) => true,
            Command::Alias(command) => matches!(command, AliasCommand::Drop { .. }),
            Command::Index(command) => matches!(command, IndexCommand::Drop(_)),
            // A loaded partition, or the index of a loaded collection, cannot be dropped.
            Command::Load(command) => {
                matches!(command, LoadCommand::ReleaseCollection(_) | LoadCommand::ReleasePartitions(_))
            }
            Command::Import(command) => matches!(command, ImportCommand::Fail { .. }),
            // Garbage collection goes on while the disks are full, so operators must be able to control it.
            Command::Garbage(_) => true,
            // A backup at another place is wanted most when the disks are in trouble.
            Command::Backup(_) => true,
            Command::Disarm(_) => true,
            Command::Keyspace(command) => command.frees_space(),
            Command::Collection(command) => command.frees_space(),
            Command::Access(command) => command.frees_space(),
            Command::Worker(command) => command.frees_space(),
            Command::Conditional(command) => command.change.frees_space(),
            Command::Broadcast(command) => command.frees_space(),
            Command::Segment(command) => command.frees_space(),
            Command::CreateDatabase(_)
            | Command::CreateCollection(_)
            | Command::CreatePartition(_)
            | Command::AlterCollectionProperties(_)
            | Command::AlterDatabase(_)
            | Command::AllocId(_)
            | Command::ExtendTso(_)
            | Command::PChannel(_)
            | Command::Task(_)
            | Command::Serving(_) => false,
        }
    }

    /// Whether the command may be a step of a worker's registration, which must succeed even while the disks are full.
    pub fn is_registration(&self) -> bool {
        match self {
            Command::Worker(command) => matches!(command, WorkerCommand::Register(_)),
            Command::Keyspace(command) => command.is_registration(),
            _ => false,
        }
    }

    /// Whether the command changes data that replicas of this cluster also have: the catalogue and access.
    pub fn is_sent_to_secondaries(&self) -> bool {
        match self {
            Command::CreateDatabase(_)
            | Command::DropDatabase(_)
            | Command::CreateCollection(_)
            | Command::DropCollection(_)
            | Command::CreatePartition(_)
            | Command::DropPartition(_)
            | Command::AlterCollectionProperties(_)
            | Command::AlterDatabase(_)
            | Command::Alias(_)
            | Command::Index(_)
            | Command::Load(_)
            | Command::Conditional(_) => true,
            Command::Collection(change) => {
                !matches!(change, CollectionChange::Erase(_) | CollectionChange::TendDropped(_))
            }
            Command::Access(command) => !matches!(command, AccessCommand::CreateRoot(_) | AccessCommand::Sweep),
            Command::AllocId(_)
            | Command::ExtendTso(_)
            | Command::Disarm(_)
            | Command::Keyspace(_)
            | Command::Worker(_)
            | Command::PChannel(_)
            | Command::Broadcast(_)
            | Command::Segment(_)
            | Command::Task(_)
            | Command::Serving(_)
            | Command::Import(_)
            | Command::Backup(_)
            | Command::Garbage(_) => false,
        }
    }

    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            Command::CreateDatabase(_) => "create_database",
            Command::DropDatabase(_) => "drop_database",
            Command::CreateCollection(_) => "create_collection",
            Command::DropCollection(_) => "drop_collection",
            Command::CreatePartition(_) => "create_partition",
            Command::DropPartition(_) => "drop_partition",
            Command::AlterCollectionProperties(_) => "alter_collection_properties",
            Command::AllocId(_) => "alloc_id",
            Command::ExtendTso(_) => "extend_tso",
            Command::Keyspace(command) => command.name(),
            Command::Collection(command) => command.name(),
            Command::AlterDatabase(_) => "alter_database",
            Command::Alias(command) => command.name(),
            Command::Index(command) => command.name(),
            Command::Load(command) => command.name(),
            Command::Access(command) => command.name(),
            Command::Worker(command) => command.name(),
            Command::Conditional(command) => command.change.name(),
            Command::PChannel(command) => command.name(),
            Command::Broadcast(command) => command.name(),
            Command::Segment(command) => command.name(),
            Command::Task(command) => command.name(),
            Command::Serving(command) => command.name(),
            Command::Import(command) => command.name(),
            Command::Garbage(command) => command.name(),
            Command::Backup(command) => command.name(),
            Command::Disarm(_) => "disarm",
        }
    }

    /// Executes the command. The caller rolls back the writes of a rejected command.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            Command::CreateDatabase(command) => command.apply(ctx),
            Command::DropDatabase(command) => command.apply(ctx),
            Command::CreateCollection(command) => command.apply(ctx),
            Command::DropCollection(command) => command.apply(ctx),
            Command::CreatePartition(command) => command.apply(ctx),
            Command::DropPartition(command) => command.apply(ctx),
            Command::AlterCollectionProperties(command) => command.apply(ctx),
            Command::AllocId(command) => command.apply(ctx),
            Command::ExtendTso(command) => command.apply(ctx),
            Command::Keyspace(command) => command.apply(ctx),
            Command::Collection(command) => command.apply(ctx),
            Command::AlterDatabase(command) => command.apply(ctx),
            Command::Alias(command) => command.apply(ctx),
            Command::Index(command) => command.apply(ctx),
            Command::Load(command) => command.apply(ctx),
            Command::Access(command) => command.apply(ctx),
            Command::Worker(command) => command.apply(ctx),
            Command::Conditional(command) => command.apply(ctx),
            Command::PChannel(command) => command.apply(ctx),
            Command::Broadcast(command) => command.apply(ctx),
            Command::Segment(command) => command.apply(ctx),
            Command::Task(command) => command.apply(ctx),
            Command::Serving(command) => command.apply(ctx),
            Command::Import(command) => command.apply(ctx),
            Command::Garbage(command) => command.apply(ctx),
            Command::Backup(command) => command.apply(ctx),
            Command::Disarm(command) => command.apply(ctx),
        }
    }
}

/// Prints one human-readable line.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::CreateDatabase(command) => command.fmt(f),
            Command::DropDatabase(command) => command.fmt(f),
            Command::CreateCollection(command) => command.fmt(f),
            Command::DropCollection(command) => command.fmt(f),
            Command::CreatePartition(command) => command.fmt(f),
            Command::DropPartition(command) => command.fmt(f),
            Command::AlterCollectionProperties(command) => command.fmt(f),
            Command::AllocId(command) => command.fmt(f),
            Command::ExtendTso(command) => command.fmt(f),
            Command::Keyspace(command) => command.fmt(f),
            Command::Collection(command) => command.fmt(f),
            Command::AlterDatabase(command) => command.fmt(f),
            Command::Alias(command) => command.fmt(f),
            Command::Index(command) => command.fmt(f),
            Command::Load(command) => command.fmt(f),
            Command::Access(command) => command.fmt(f),
            Command::Worker(command) => command.fmt(f),
            Command::Conditional(command) => command.fmt(f),
            Command::PChannel(command) => command.fmt(f),
            Command::Broadcast(command) => command.fmt(f),
            Command::Segment(command) => command.fmt(f),
            Command::Task(command) => command.fmt(f),
            Command::Serving(command) => command.fmt(f),
            Command::Import(command) => command.fmt(f),
            Command::Garbage(command) => command.fmt(f),
            Command::Backup(command) => command.fmt(f),
            Command::Disarm(command) => command.fmt(f),
        }
    }
}
