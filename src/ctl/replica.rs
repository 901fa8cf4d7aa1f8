//! `roostctl replica list|set|transfer`: manages the replicas of a loaded collection.

use std::collections::BTreeMap;

use clap::{Subcommand, value_parser};
use roost_state_machine::pb::milvus::{GetReplicasRequest, ReplicaInfo};
use roost_state_machine::pb::query::{TransferReplicaRequest, UpdateLoadConfigRequest};
use serde::Serialize;

use super::context::Context;
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{Report, table};
use super::query::{CollectionArg, DONE_JSON, call_querycoord, join_list};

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
        target: CollectionArg,
        #[command(flatten)]
        desired: ReplicaArgs,
    },
    /// Move replicas to another resource group; searches continue
    #[command(after_help = DONE_JSON)]
    Transfer {
        #[command(flatten)]
        target: CollectionArg,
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
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = option::trim)]
    group: Vec<String>,
}

impl ReplicaArgs {
    /// Returns the replica count (0 if unspecified) and the resource groups. Several groups imply one replica each.
    pub fn into_parts(self) -> (i32, Vec<String>) {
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

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List(target) => {
            let request = GetReplicasRequest { collection_id: target.loaded_id(ctx).await?, ..Default::default() };
            let response = call_querycoord(ctx, request, async |api, req| api.get_replicas(req).await).await?;
            ctx.output.print(&Replicas { replicas: response.replicas.into_iter().map(Replica::from).collect() })
        }
        Command::Set { target, desired } => {
            let (replica_number, resource_groups) = desired.into_parts();
            if replica_number == 0 && resource_groups.is_empty() {
                return Err(CtlError::Usage("give --replicas or --group".to_owned()));
            }
            let collection_i_ds = vec![target.loaded_id(ctx).await?];
            let request =
                UpdateLoadConfigRequest { collection_i_ds, replica_number, resource_groups, ..Default::default() };
            call_querycoord(ctx, request, async |api, req| api.update_load_config(req).await).await?;
            target.print_done(ctx, "changed")
        }
        Command::Transfer { target, transfer } => {
            let request = TransferReplicaRequest {
                base: None,
                source_resource_group: transfer.from,
                target_resource_group: transfer.to,
                collection_id: target.loaded_id(ctx).await?,
                num_replica: transfer.count.into(),
            };
            call_querycoord(ctx, request, async |api, req| api.transfer_replica(req).await).await?;
            target.print_done(ctx, "transferred")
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
        let row = |item: &Replica| {
            vec![
                item.id.to_string(),
                one_line(&item.group),
                join_list(&item.nodes),
                join_list(item.delegators.values()),
            ]
        };
        table(&["ID", "GROUP", "NODES", "DELEGATORS"], self.replicas.iter().map(row))
    }
}
