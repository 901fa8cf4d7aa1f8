//! The root of the registry of commands. A row is one command, or a subject with a registry of its own in its `mod.rs`.

use super::disarm::DisarmAlarm;
use super::registry::commands;
use crate::state::access::AccessCommand;
use crate::state::access::operator::ChangeOperator;
use crate::state::catalog::alias::AliasCommand;
use crate::state::catalog::collection::{CollectionChange, ConditionalCommand, CreateCollection, DropCollection};
use crate::state::catalog::database::{AlterDatabase, CreateDatabase, DropDatabase, SetCeilings};
use crate::state::catalog::file_resource::FileResourceCommand;
use crate::state::catalog::index::IndexCommand;
use crate::state::catalog::partition::{CreatePartition, DropPartition};
use crate::state::catalog::property::AlterCollectionProperties;
use crate::state::cluster::backup::BackupCommand;
use crate::state::cluster::id::AllocId;
use crate::state::cluster::migration::MigrationCommand;
use crate::state::cluster::rewind::RewindClock;
use crate::state::cluster::settings::ChangeSettings;
use crate::state::cluster::tso::ExtendTso;
use crate::state::cluster::worker::WorkerCommand;
use crate::state::data::collection_snapshot::SnapshotCommand;
use crate::state::data::garbage::GarbageCommand;
use crate::state::data::history::HistoryCommand;
use crate::state::data::import::ImportCommand;
use crate::state::data::segment::SegmentCommand;
use crate::state::data::task::TaskCommand;
use crate::state::keyspace::KeyspaceCommand;
use crate::state::serving::ServingCommand;
use crate::state::serving::load::LoadCommand;
use crate::state::streaming::broadcast::BroadcastCommand;
use crate::state::streaming::pchannel::PChannelCommand;

commands! {
    /// Any command, as the Raft log stores it.
    pub enum Command {
        0 => CreateDatabase(CreateDatabase),
        1 => DropDatabase(DropDatabase),
        2 => CreateCollection(CreateCollection),
        3 => DropCollection(DropCollection),
        4 => CreatePartition(CreatePartition),
        5 => DropPartition(DropPartition),
        6 => AlterCollectionProperties(AlterCollectionProperties),
        7 => AllocId(AllocId),
        8 => ExtendTso(ExtendTso),
        9 => Keyspace(KeyspaceCommand),
        10 => Collection(CollectionChange),
        11 => AlterDatabase(AlterDatabase),
        12 => Alias(AliasCommand),
        13 => Index(IndexCommand),
        14 => Load(LoadCommand),
        15 => Access(AccessCommand),
        16 => Worker(WorkerCommand),
        17 => Conditional(ConditionalCommand),
        18 => PChannel(PChannelCommand),
        19 => Broadcast(BroadcastCommand),
        20 => Segment(SegmentCommand),
        21 => Task(TaskCommand),
        22 => Serving(ServingCommand),
        23 => Import(ImportCommand),
        24 => Garbage(GarbageCommand),
        25 => Disarm(DisarmAlarm),
        26 => Backup(BackupCommand),
        27 => Settings(ChangeSettings),
        28 => Migration(MigrationCommand),
        29 => Operator(ChangeOperator),
        30 => FileResource(FileResourceCommand),
        31 => CollectionSnapshot(SnapshotCommand),
        32 => RewindClock(RewindClock),
        33 => SetCeilings(SetCeilings),
        34 => History(HistoryCommand),
    }
}
