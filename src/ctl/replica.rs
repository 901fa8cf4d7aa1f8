//! `roostctl replica list|set|transfer`.

use std::collections::BTreeMap;

use clap::{Subcommand, value_parser};
use serde::Serialize;

use super::exit::{Failure, one_line};
use super::output::{Report, table};
use super::query::{CollectionArg, DONE_JSON, coordinator, listed};
use super::{Context, option};
use roost_core::pb::milvus::{GetReplicasRequest, ReplicaInfo};
use roost_core::pb::query::{TransferReplicaRequest, UpdateLoadConfigRequest};

const LIST_JSON: &str = "JSON: {\"replicas\": [{\"id\", \"group\", \"nodes\", \"delegators\": {channel: node}}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the replicas of a loaded collection with their nodes
    #[command(after_help = LIST_JSON)]
    List(CollectionArg),
    /// Change the number or the resource groups of a loaded collection's replicas; searches continue
    #[command(after_help = DONE_JSON)]
    Set {
        #[command(flatten)]
        of: CollectionArg,
        #[command(flatten)]
        wanted: ReplicaArgs,
    },
    /// Move replicas to another resource group; searches continue
    #[command(after_help = DONE_JSON)]
    Transfer {
        #[command(flatten)]
        of: CollectionArg,
        #[command(flatten)]
        transfer: TransferArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct ReplicaArgs {
    /// The number of replicas
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i32).range(1..))]
    replicas: Option<i32>,
    /// One resource group for all replicas, or one for each
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = option::trimmed)]
    group: Vec<String>,
}

impl ReplicaArgs {
    /// Returns the number, which is 0 if it is not given, and the groups.
    pub fn parts(self) -> (i32, Vec<String>) {
        let implied = i32::try_from(self.group.len()).ok().filter(|count| *count > 1);
        (self.replicas.or(implied).unwrap_or(0), self.group)
    }
}

#[derive(Debug, clap::Args)]
pub struct TransferArgs {
    #[arg(long, value_name = "GROUP")]
    pub from: String,
    #[arg(long, value_name = "GROUP")]
    pub to: String,
    /// How many to move
    #[arg(long, default_value_t = 1, value_parser = value_parser!(i32).range(1..))]
    pub count: i32,
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List(of) => {
            let request = GetReplicasRequest { collection_id: of.loaded(context).await?, ..Default::default() };
            let found = coordinator(context, request, async |api, it| api.get_replicas(it).await).await?;
            context.output.print(&Replicas { replicas: found.replicas.into_iter().map(Replica::from).collect() })
        }
        Command::Set { of, wanted } => {
            let (replica_number, resource_groups) = wanted.parts();
            if replica_number == 0 && resource_groups.is_empty() {
                return Err(Failure::Usage("give --replicas or --group".to_owned()));
            }
            let collection_i_ds = vec![of.loaded(context).await?];
            let request =
                UpdateLoadConfigRequest { collection_i_ds, replica_number, resource_groups, ..Default::default() };
            coordinator(context, request, async |api, it| api.update_load_config(it).await).await?;
            of.done(context, "changed")
        }
        Command::Transfer { of, transfer } => {
            let request = TransferReplicaRequest {
                base: None,
                source_resource_group: transfer.from,
                target_resource_group: transfer.to,
                collection_id: of.loaded(context).await?,
                num_replica: transfer.count.into(),
            };
            coordinator(context, request, async |api, it| api.transfer_replica(it).await).await?;
            of.done(context, "transferred")
        }
    }
}

#[derive(Debug, Serialize)]
struct Replicas {
    replicas: Vec<Replica>,
}

#[derive(Debug, Serialize)]
struct Replica {
    id: i64,
    group: String,
    nodes: Vec<i64>,
    delegators: BTreeMap<String, i64>,
}

impl From<ReplicaInfo> for Replica {
    fn from(info: ReplicaInfo) -> Self {
        let delegators =
            info.shard_replicas.into_iter().map(|shard| (shard.dm_channel_name, shard.leader_id)).collect();
        Replica { id: info.replica_id, group: info.resource_group_name, nodes: info.node_ids, delegators }
    }
}

impl Report for Replicas {
    fn table(&self) -> String {
        let row = |one: &Replica| {
            vec![one.id.to_string(), one_line(&one.group), listed(&one.nodes), listed(one.delegators.values())]
        };
        table(&["ID", "GROUP", "NODES", "DELEGATORS"], self.replicas.iter().map(row))
    }
}
