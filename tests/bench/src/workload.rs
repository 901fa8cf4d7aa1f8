//! The workloads. Each measures one side at a time, on servers that it starts and stops.

mod catalog;
mod check_perf;
mod collections;
mod create_collection;
mod data_coord;
mod data_plane;
mod ddl;
mod failover;
mod footprint;
mod full_log;
mod growth;
mod idle;
mod lifecycle;
mod live_move;
mod machine;
mod migration;
mod mixed_ddl;
mod pauses;
mod puts;
mod query_coord;
mod reads;
mod recovery;
mod restart;
mod restores;
mod root_coord;
mod save_binlog_paths;
mod steady;
mod streaming;
mod tenants;
mod timestamps;
mod tls;
mod values;
mod wal_change;
mod watch;
mod writes;

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;

use crate::cluster::Side;
use crate::env::BenchEnv;
use crate::report::Sample;
use pauses::Wal;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// The machine's own limits: syncs and empty calls per second.
    Machine,
    /// Replicated writes of 256 B from 1, 64 and 256 clients; AlterCollection.
    Writes,
    /// Puts from 256 clients in minutes 3 and 4, while the history is compacted; then during a backup.
    Steady,
    /// The same four minutes at one rate for both sides: latency, stored data, writes to the disk.
    Paced,
    /// Values of 64 B to 1 MiB, hot and scattered keys, transactions, leases.
    Values,
    /// The four minutes of `steady` with 1 and with 64 clients.
    SteadyFew,
    /// Puts with a full log compared with earlier puts: rate, and disk writes per put.
    FullLog,
    /// Linearizable reads through every node; DescribeCollection.
    Reads,
    /// CreateCollection compared with Milvus' transactions for it; from 1, 64 and 256 clients.
    Ddl,
    /// Timestamps by single calls and over a stream.
    Timestamps,
    /// Time from kill -9 of the leader to the next acknowledged write.
    FailOver,
    /// A node that is killed under load and restarted on a large key space; also the memory of all nodes with it.
    Restart,
    /// 1,000 watchers on 10 streams; each change is sent to all.
    Watch,
    /// Puts into a large key space compared with puts into a small one.
    Growth,
    /// etcd's own performance check with its large load; takes a minute per side.
    CheckPerf,
    /// CreateCollection of clients, compared with Milvus' coordinators.
    CreateCollection,
    /// Direct calls to RootCoord, compared with Milvus' coordinators.
    RootCoord,
    /// SaveBinlogPaths from 64 clients. Needs --milvus.
    Saves,
    /// Fields, indexes, partitions, aliases and grants from 16 clients and from one. Needs --milvus.
    Changes,
    /// A small collection from its creation to its first search. Needs --milvus.
    Life,
    /// The coordinators start again with 10,000 collections. Needs --milvus.
    Recovery,
    /// CPU time and memory of idle coordinators with 1,000 loaded collections. Needs --milvus.
    Footprint,
    /// All query and streaming nodes start again with 500 loaded collections. Needs --milvus.
    Reload,
    /// The nodes' memory with 500 collections of which few are in use; the first search of another. Needs --milvus.
    Tenants,
    /// Collections with very different row sizes on three query nodes. Needs --milvus.
    Balance,
    /// What compaction rewrites and leaves in 20 minutes of upserts. Needs --milvus.
    Upserts,
    /// The pause at the cut of a live move, compared with a fail-over of mixcoord, on Woodpecker. Needs --milvus.
    Cut,
    /// The same on Kafka. Needs --milvus.
    CutKafka,
    /// Pauses after a killed or hung coordinator, query node or streaming node, on Woodpecker. Needs --milvus.
    Pauses,
    /// The same on Kafka. Needs --milvus.
    PausesKafka,
    /// Pauses while the WAL changes from Kafka to Woodpecker, and the other way. Needs --milvus.
    WalChange,
    /// Rates, idle nodes and starts with many collections; permission checks. Roost only.
    Catalogue,
    /// CPU time with many idle watchers and leases.
    Idle,
    /// Channel plans, the death of a streaming node, 10,000 listeners, keep-alives. Roost only.
    Streaming,
    /// Searches and large inserts through a node, compared with direct calls to the proxy. Roost only.
    DataPlane,
    /// A million segments: restart, memory, saves, the recovery view, planning rounds. Roost only.
    DataCoord,
    /// A million loaded segments: shard leaders, rounds, a flush, a dead query node. Roost only.
    QueryCoord,
    /// The import of a Milvus with a million segments: time, memory, growth. Roost only.
    Migration,
    /// The pause at the cut of a live move with a million segments, compared with a thousand. Roost only.
    LiveMove,
    /// Restores to a moment and replacements of an index: growth, and a comparison with milvus-backup. Roost only.
    Restores,
    /// Puts with TLS from the clients and between the nodes, compared with plain puts. Roost only.
    Tls,
}

impl Workload {
    pub const ALL: [Workload; 41] = [
        Workload::Machine,
        Workload::Writes,
        Workload::Steady,
        Workload::Paced,
        Workload::Values,
        Workload::SteadyFew,
        Workload::FullLog,
        Workload::Reads,
        Workload::Ddl,
        Workload::Timestamps,
        Workload::FailOver,
        Workload::Restart,
        Workload::Watch,
        Workload::Growth,
        Workload::CheckPerf,
        Workload::Idle,
        Workload::CreateCollection,
        Workload::RootCoord,
        Workload::Saves,
        Workload::Changes,
        Workload::Life,
        Workload::Recovery,
        Workload::Footprint,
        Workload::Reload,
        Workload::Tenants,
        Workload::Balance,
        Workload::Upserts,
        Workload::Cut,
        Workload::CutKafka,
        Workload::Pauses,
        Workload::PausesKafka,
        Workload::WalChange,
        Workload::Catalogue,
        Workload::Streaming,
        Workload::DataPlane,
        Workload::DataCoord,
        Workload::QueryCoord,
        Workload::Migration,
        Workload::LiveMove,
        Workload::Restores,
        Workload::Tls,
    ];

    /// Returns whether the workload takes long even with `--quick`.
    pub fn is_long(self) -> bool {
        matches!(
            self,
            Workload::Catalogue
                | Workload::CheckPerf
                | Workload::RootCoord
                | Workload::LiveMove
                | Workload::Restores
                | Workload::Idle
                | Workload::Steady
                | Workload::Paced
                | Workload::Values
                | Workload::SteadyFew
                | Workload::CreateCollection
        ) || self.needs_milvus()
    }

    /// Returns whether the workload needs real Milvus nodes even when only Roost is measured.
    pub fn needs_milvus(self) -> bool {
        matches!(
            self,
            Workload::Saves
                | Workload::Changes
                | Workload::Life
                | Workload::Recovery
                | Workload::Footprint
                | Workload::Reload
                | Workload::Tenants
                | Workload::Balance
                | Workload::Upserts
                | Workload::Cut
                | Workload::CutKafka
                | Workload::Pauses
                | Workload::PausesKafka
                | Workload::WalChange
        )
    }

    /// Measures the upper bounds that the machine or the client imposes on both sides.
    pub async fn baselines(self, env: &BenchEnv) -> Result<Vec<Sample>> {
        match self {
            Workload::Machine => machine::run(env).await,
            Workload::CheckPerf => check_perf::baseline().await,
            _ => Ok(Vec::new()),
        }
    }

    /// Measures one side. Returns no samples if the workload does not apply to that side.
    pub async fn run(self, env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
        match self {
            Workload::Machine => Ok(Vec::new()),
            Workload::Writes => writes::run(env, side).await,
            Workload::Steady => steady::run(env, side).await,
            Workload::Paced => steady::run_paced(env, side).await,
            Workload::Values => values::run(env, side).await,
            Workload::SteadyFew => steady::run_with_few(env, side).await,
            Workload::FullLog => full_log::run(env, side).await,
            Workload::Reads => reads::run(env, side).await,
            Workload::Ddl => ddl::run(env, side).await,
            Workload::Timestamps if side == Side::Roost => timestamps::run(env).await,
            Workload::Timestamps => Ok(Vec::new()),
            Workload::FailOver => failover::run(env, side).await,
            Workload::Restart => restart::run(env, side).await,
            Workload::Watch => watch::run(env, side).await,
            Workload::Growth => growth::run(env, side).await,
            Workload::CheckPerf => check_perf::run(env, side).await,
            Workload::CreateCollection | Workload::RootCoord if side == Side::Etcd && env.milvus.is_none() => {
                Ok(Vec::new())
            }
            Workload::CreateCollection => create_collection::run(env, side).await,
            Workload::RootCoord => root_coord::run(env, side).await,
            Workload::Saves => save_binlog_paths::run(env, side).await,
            Workload::Changes => mixed_ddl::run(env, side).await,
            Workload::Life => lifecycle::run(env, side).await,
            Workload::Recovery => recovery::run(env, side).await,
            Workload::Footprint => footprint::run(env, side).await,
            Workload::Reload => tenants::RELOAD.run(env, side).await,
            Workload::Tenants => tenants::TENANTS.run(env, side).await,
            Workload::Balance => tenants::BALANCE.run(env, side).await,
            Workload::Upserts => tenants::UPSERTS.run(env, side).await,
            Workload::Cut => pauses::cut::run(env, side, Wal::Woodpecker).await,
            Workload::CutKafka => pauses::cut::run(env, side, Wal::Kafka).await,
            Workload::Pauses => pauses::run(env, side, Wal::Woodpecker).await,
            Workload::PausesKafka => pauses::run(env, side, Wal::Kafka).await,
            Workload::WalChange => wal_change::run(env, side).await,
            Workload::Catalogue if side == Side::Roost => catalog::run(env).await,
            Workload::Catalogue => Ok(Vec::new()),
            Workload::Idle => idle::run(env, side).await,
            Workload::Streaming if side == Side::Roost => streaming::run(env).await,
            Workload::Streaming => Ok(Vec::new()),
            Workload::DataPlane if side == Side::Roost => data_plane::run(env).await,
            Workload::DataPlane => Ok(Vec::new()),
            Workload::DataCoord if side == Side::Roost => data_coord::run(env).await,
            Workload::QueryCoord if side == Side::Roost => query_coord::run(env).await,
            Workload::Migration if side == Side::Roost => migration::run(env).await,
            Workload::LiveMove if side == Side::Roost => live_move::run(env).await,
            Workload::LiveMove => Ok(Vec::new()),
            Workload::Restores if side == Side::Roost => restores::run(env).await,
            Workload::Restores => Ok(Vec::new()),
            Workload::Tls if side == Side::Roost => tls::run(env).await,
            Workload::DataCoord | Workload::QueryCoord | Workload::Migration | Workload::Tls => Ok(Vec::new()),
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}
