//! The top-level enum of all commands in the Raft log. Each command is defined, formatted and applied in the module of
//! its domain. Its static properties are in `command_properties`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::context::{CommandContext, CommandResult};
pub use super::invariant::DisarmAlarm;
pub use crate::state::access::AccessCommand;
pub use crate::state::access::operator::ChangeOperator;
pub use crate::state::catalog::alias::AliasCommand;
pub use crate::state::catalog::collection::{CollectionChange, ConditionalCommand, CreateCollection, DropCollection};
pub use crate::state::catalog::database::{AlterDatabase, CreateDatabase, DropDatabase};
pub use crate::state::catalog::file_resource::FileResourceCommand;
pub use crate::state::catalog::index::IndexCommand;
pub use crate::state::catalog::partition::{CreatePartition, DropPartition};
pub use crate::state::catalog::property::AlterCollectionProperties;
pub use crate::state::cluster::backup::BackupCommand;
pub use crate::state::cluster::id::AllocId;
pub use crate::state::cluster::migration::MigrationCommand;
use crate::state::cluster::rewind::RewindClock;
pub use crate::state::cluster::settings::ChangeSettings;
pub use crate::state::cluster::tso::ExtendTso;
pub use crate::state::cluster::worker::WorkerCommand;
pub use crate::state::data::collection_snapshot::SnapshotCommand;
pub use crate::state::data::garbage::GarbageCommand;
pub use crate::state::data::import::ImportCommand;
pub use crate::state::data::segment::SegmentCommand;
pub use crate::state::data::task::TaskCommand;
pub use crate::state::keyspace::KeyspaceCommand;
pub use crate::state::serving::ServingCommand;
pub use crate::state::serving::load::LoadCommand;
pub use crate::state::streaming::broadcast::BroadcastCommand;
pub use crate::state::streaming::pchannel::PChannelCommand;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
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
    Conditional(ConditionalCommand),
    PChannel(PChannelCommand),
    Broadcast(BroadcastCommand),
    Segment(SegmentCommand),
    Task(TaskCommand),
    Serving(ServingCommand),
    Import(ImportCommand),
    Garbage(GarbageCommand),
    Disarm(DisarmAlarm),
    Backup(BackupCommand),
    Settings(ChangeSettings),
    Migration(MigrationCommand),
    Operator(ChangeOperator),
    FileResource(FileResourceCommand),
    CollectionSnapshot(SnapshotCommand),
    RewindClock(RewindClock),
}

impl Command {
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
            Command::RewindClock(_) => "rewind_clock",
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
            Command::CollectionSnapshot(command) => command.name(),
            Command::Backup(command) => command.name(),
            Command::Disarm(_) => "disarm",
            Command::Settings(_) => "change_settings",
            Command::Migration(command) => command.name(),
            Command::Operator(_) => "change_operator",
            Command::FileResource(command) => command.name(),
        }
    }

    /// Executes the command. The caller rolls back the writes of a rejected command.
    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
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
            Command::RewindClock(command) => command.apply(ctx),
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
            Command::CollectionSnapshot(command) => command.apply(ctx),
            Command::Backup(command) => command.apply(ctx),
            Command::Disarm(command) => command.apply(ctx),
            Command::Settings(command) => command.apply(ctx),
            Command::Migration(command) => command.apply(ctx),
            Command::Operator(command) => command.apply(ctx),
            Command::FileResource(command) => command.apply(ctx),
        }
    }
}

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
            Command::RewindClock(command) => command.fmt(f),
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
            Command::CollectionSnapshot(command) => command.fmt(f),
            Command::Backup(command) => command.fmt(f),
            Command::Disarm(command) => command.fmt(f),
            Command::Settings(command) => command.fmt(f),
            Command::Migration(command) => command.fmt(f),
            Command::Operator(command) => command.fmt(f),
            Command::FileResource(command) => command.fmt(f),
        }
    }
}
