//! `roostctl group list|create|alter|transfer|drop`: manages the resource groups of query nodes.

use clap::Subcommand;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::{CreateResourceGroupRequest, DropResourceGroupRequest, TransferNodeRequest};
use roost_state_machine::pb::query::{DescribeResourceGroupRequest, ResourceGroupInfo, UpdateResourceGroupsRequest};
use roost_state_machine::pb::rg::{
    ResourceGroupConfig, ResourceGroupLimit, ResourceGroupNodeFilter, ResourceGroupTransfer,
};
use roost_state_machine::pb::serving::{Group, ListGroupsRequest, ListGroupsResponse};
use roost_state_machine::state::catalog::name::check_resource_group;

use super::confirm::confirm;
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, drop_outcome, table};
use super::query::{DONE_JSON, call_querycoord, call_serving, join_list};
use super::replica::TransferArgs;
use super::{option, property};

const LIST_JSON: &str = "\
JSON: {\"groups\": [{\"name\", \"requests\", \"limits\", \"nodes\", \"replicas\", \"transfer_from\", \"transfer_to\",
  \"labels\": {name: value}}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the resource groups with their query nodes
    #[command(after_help = LIST_JSON)]
    List,
    /// Create a resource group
    #[command(after_help = DONE_JSON)]
    Create(GroupArgs),
    /// Change the given settings of a resource group; an option without values empties its list
    #[command(after_help = DONE_JSON)]
    Alter(GroupArgs),
    /// Move query nodes to another group
    #[command(after_help = DONE_JSON)]
    Transfer(TransferArgs),
    /// Drop a group that has no replicas and a limit of 0
    #[command(after_help = DONE_JSON)]
    Drop { name: String },
}

#[derive(Debug, clap::Args)]
pub struct GroupArgs {
    name: String,
    /// The group takes nodes from others until it has this many
    #[arg(long, value_name = "NODES")]
    requests: Option<i32>,
    /// It gives away nodes above this number; default of a new group: its requests
    #[arg(long, value_name = "NODES")]
    limits: Option<i32>,
    /// The groups from which it prefers to take
    #[arg(long, value_name = "GROUP", num_args = 0.., value_delimiter = ',', value_parser = option::trim)]
    transfer_from: Option<Vec<String>>,
    /// The groups to which it prefers to give
    #[arg(long, value_name = "GROUP", num_args = 0.., value_delimiter = ',', value_parser = option::trim)]
    transfer_to: Option<Vec<String>>,
    /// It accepts only nodes with these labels
    #[arg(long, value_name = "KEY=VALUE", num_args = 0.., value_parser = property::parse)]
    label: Option<Vec<KeyValuePair>>,
}

impl GroupArgs {
    /// Returns the group's name, and `old` with the given options applied.
    fn apply_to(self, old: ResourceGroupConfig) -> (String, ResourceGroupConfig) {
        let nodes = |node_num| ResourceGroupLimit { node_num };
        let groups = |names: Vec<String>| {
            names.into_iter().map(|resource_group| ResourceGroupTransfer { resource_group }).collect()
        };
        let requests = self.requests.map(nodes).or(old.requests).or(Some(nodes(0)));
        let config = ResourceGroupConfig {
            requests,
            limits: self.limits.map(nodes).or(old.limits).or(requests),
            transfer_from: self.transfer_from.map_or(old.transfer_from, groups),
            transfer_to: self.transfer_to.map_or(old.transfer_to, groups),
            node_filter: self.label.map(|node_labels| ResourceGroupNodeFilter { node_labels }).or(old.node_filter),
        };
        (self.name, config)
    }
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let (name, done) = match command {
        Command::List => return list(ctx).await,
        Command::Create(args) => {
            let (name, config) = args.apply_to(ResourceGroupConfig::default());
            check_resource_group(&name).map_err(|reason| CtlError::Usage(reason.reason()))?;
            let request = CreateResourceGroupRequest { base: None, resource_group: name.clone(), config: Some(config) };
            call_querycoord(ctx, request, async |api, req| api.create_resource_group(req).await).await?;
            (name, "created")
        }
        Command::Alter(args) => {
            let old = describe(ctx, args.name.clone()).await?.config.unwrap_or_default();
            let (name, config) = args.apply_to(old);
            let request = UpdateResourceGroupsRequest { base: None, resource_groups: [(name.clone(), config)].into() };
            call_querycoord(ctx, request, async |api, req| api.update_resource_groups(req).await).await?;
            (name, "altered")
        }
        Command::Transfer(TransferArgs { from: source_resource_group, to, count: num_node }) => {
            let request =
                TransferNodeRequest { base: None, source_resource_group, target_resource_group: to.clone(), num_node };
            call_querycoord(ctx, request, async |api, req| api.transfer_node(req).await).await?;
            (to, "enlarged")
        }
        Command::Drop { name } => {
            confirm(ctx.yes, &format!("Drop resource group {name}?"))?;
            let known = call_serving(ctx, ListGroupsRequest {}, async |api, req| api.list_groups(req).await).await?;
            let existed = known.groups.iter().any(|group| group.name == name);
            let request = DropResourceGroupRequest { base: None, resource_group: name.clone() };
            call_querycoord(ctx, request, async |api, req| api.drop_resource_group(req).await).await?;
            (name, drop_outcome(existed))
        }
    };
    ctx.output.print(&DoneReport { kind: "group", name: &name, done })
}

async fn describe(ctx: &Context, resource_group: String) -> Result<ResourceGroupInfo, CtlError> {
    let request = DescribeResourceGroupRequest { base: None, resource_group };
    let response = call_querycoord(ctx, request, async |api, req| api.describe_resource_group(req).await).await?;
    Ok(response.resource_group.unwrap_or_default())
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    ctx.output.print(&call_serving(ctx, ListGroupsRequest {}, async |api, req| api.list_groups(req).await).await?)
}

impl Report for ListGroupsResponse {
    fn table(&self) -> String {
        let row = |rg: &Group| {
            let numbers = [rg.requests.to_string(), rg.limits.to_string(), rg.replicas.to_string()];
            let lists = [
                join_list(&rg.nodes),
                join_list(&rg.transfer_from),
                join_list(&rg.transfer_to),
                property::to_line(&rg.labels),
            ];
            [one_line(&rg.name)].into_iter().chain(numbers).chain(lists).collect()
        };
        table(&["NAME", "REQUESTS", "LIMITS", "REPLICAS", "NODES", "FROM", "TO", "LABELS"], self.groups.iter().map(row))
    }
}
