//! `roostctl load list|start|release|plan|explain|move|balance`: loads collections and controls segment placement.

use std::collections::BTreeMap;

use clap::Subcommand;
use roost_config::SegmentPolicy;
use roost_state_machine::pb::query::{
    LoadBalanceRequest, LoadCollectionRequest, LoadPartitionsRequest, ReleaseCollectionRequest, ShowPartitionsRequest,
};
use roost_state_machine::pb::serving::*;
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::data::{non_empty, non_zero};
use super::exit::{CtlError, one_line};
use super::output::{Report, format_pairs, or_dash, table};
use super::query::{CollectionArg, DONE_JSON, call_querycoord, call_serving, join_list};
use super::replica::ReplicaArgs;
use super::wait::{self, Poll, Progress, WaitArgs};
use super::{option, partition};

const LIST_JSON: &str = "\
JSON: {\"loads\": [{\"collection_id\", \"database\", \"collection\", \"percent\", \"groups\", \"error\", \"replicas\",
  \"answering\": replicas that answer searches, or null before the leader's first check,
  \"idle\": released until its next search, \"given_up\": why a part of the last request was}]}";
const START_HELP: &str = "\
With --wait, it is done when every replica answers searches. It fails if a part of the load is given up.

JSON: {\"kind\": \"collection\", \"name\", \"done\": \"loading\", or \"loaded\" with --wait}";
const PLAN_JSON: &str = "\
JSON: {\"policy\", \"loaded\", \"notes\",
  \"channels\" and \"segments\": [{\"replica\", \"channel\", \"segment\", \"rows\", \"node\", \"reason\",
    \"state\": served|loading|missing}],
  \"scores\": [{\"replica\", \"node\", \"score\", \"segments\", \"rows\", \"all_rows\", \"channel\"}]}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the loaded collections with their progress, and how many replicas answer
    #[command(after_help = LIST_JSON)]
    List {
        /// Only those that are incomplete, have an error, or have a replica that does not answer
        #[arg(long)]
        unfinished: bool,
    },
    /// Begin to load a collection
    #[command(after_help = START_HELP)]
    Start {
        #[command(flatten)]
        target: CollectionArg,
        #[command(flatten)]
        desired: ReplicaArgs,
        /// Only these partitions, in addition to those that are loaded
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = option::trim)]
        partition: Vec<String>,
        /// Only these fields
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = option::trim)]
        field: Vec<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Release a collection; its searches fail from then on
    #[command(after_help = DONE_JSON)]
    Release(CollectionArg),
    /// Show which node searches or would search which segment, and why; a dry run that changes nothing
    #[command(after_help = PLAN_JSON)]
    Plan {
        #[command(flatten)]
        target: CollectionArg,
        /// Plan with this policy in place of the one in use
        #[arg(long)]
        policy: Option<SegmentPolicy>,
        /// Also show the score of each node
        #[arg(long)]
        explain: bool,
    },
    /// Show how far a collection is loaded, its last error, and the plan with its reasons and scores
    #[command(after_help = PLAN_JSON)]
    Explain(CollectionArg),
    /// Move segments off a query node, and wait until they have left it
    #[command(after_help = DONE_JSON)]
    Move {
        #[command(flatten)]
        target: CollectionArg,
        #[arg(long, value_name = "SERVER_ID")]
        from: i64,
        /// Default: the other nodes of the replica
        #[arg(long, value_name = "SERVER_ID", value_delimiter = ',')]
        to: Vec<i64>,
        /// Default: all segments of the collection
        #[arg(long, value_name = "ID", value_delimiter = ',')]
        segment: Vec<i64>,
    },
    /// Show or change how segments are balanced
    #[command(after_help = "JSON: {\"policy\", \"suspended\"}")]
    Balance {
        /// Use this policy from now on
        #[arg(long)]
        policy: Option<SegmentPolicy>,
        /// Use the policy of the configuration again
        #[arg(long, conflicts_with = "policy")]
        configured: bool,
        /// Move nothing for balance; failed and draining nodes are still replaced
        #[arg(long)]
        suspend: bool,
        /// Move for balance again
        #[arg(long, conflicts_with = "suspend")]
        resume: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let policy_name = |policy: Option<SegmentPolicy>| policy.map_or("", SegmentPolicy::name).to_owned();
    match command {
        Command::List { unfinished } => list(ctx, unfinished).await,
        Command::Start { target, desired, partition, field, wait } => {
            let requested = start(ctx, &target, desired, &partition, &field).await?;
            let Some(limit) = wait.limit() else { return target.print_done(ctx, "loading") };
            let subject = format!("the load of {}", target.name());
            wait::until(&subject, limit, async || poll(ctx, &subject, &requested).await).await?;
            target.print_done(ctx, "loaded")
        }
        Command::Release(target) => {
            confirm(ctx.yes, &format!("Release collection {}?", target.name()))?;
            let (collection_id, is_loaded) = target.resolve(ctx).await?;
            let request = ReleaseCollectionRequest { collection_id, ..Default::default() };
            call_querycoord(ctx, request, async |api, req| api.release_collection(req).await).await?;
            target.print_done(ctx, if is_loaded { "released" } else { "was not loaded" })
        }
        Command::Plan { target, policy, explain } => {
            let request = PlanLoadRequest {
                db_name: target.scope.db,
                collection: target.collection,
                policy: policy_name(policy),
            };
            let plan = call_serving(ctx, request, async |api, req| api.plan_load(req).await).await?;
            ctx.output.print(&PlanReport { plan, explain })
        }
        Command::Explain(target) => explain(ctx, target).await,
        Command::Move { target, from, to, segment } => {
            let request = LoadBalanceRequest {
                collection_id: target.loaded_id(ctx).await?,
                source_node_i_ds: vec![from],
                dst_node_i_ds: to,
                sealed_segment_i_ds: segment,
                ..Default::default()
            };
            call_querycoord(ctx, request, async |api, req| api.load_balance(req).await).await?;
            target.print_done(ctx, "moved")
        }
        Command::Balance { policy, configured, suspend, resume } => {
            let policy = (configured || policy.is_some()).then(|| policy_name(policy));
            let request = SetBalanceRequest { policy, suspended: (suspend || resume).then_some(suspend) };
            ctx.output.print(&call_serving(ctx, request, async |api, req| api.set_balance(req).await).await?)
        }
    }
}

/// What a load has requested.
struct RequestedLoad {
    collection_id: i64,
    /// Empty for the whole collection.
    partition_ids: Vec<i64>,
}

async fn start(
    ctx: &Context,
    target: &CollectionArg,
    desired: ReplicaArgs,
    partitions: &[String],
    fields: &[String],
) -> Result<RequestedLoad, CtlError> {
    let description = target.inspect(ctx).await?.description.unwrap_or_default();
    let (replica_number, resource_groups) = desired.into_parts();
    let collection_id = description.collection_id;
    let schema = description.schema.unwrap_or_default();
    let members = schema.struct_array_fields.into_iter().flat_map(|parent| parent.fields);
    let known = schema.fields.into_iter().chain(members).map(|field| (field.name, field.field_id));
    let load_fields = ids_of(target, "field", fields, &known.collect())?;
    let mut partition_ids = Vec::new();
    if partitions.is_empty() {
        let request =
            LoadCollectionRequest { collection_id, replica_number, resource_groups, load_fields, ..Default::default() };
        call_querycoord(ctx, request, async |api, req| api.load_collection(req).await).await?;
    } else {
        let known = partition::fetch_all(ctx, target.scope.db.clone(), target.collection.clone()).await?;
        let known = known.into_iter().map(|partition| (partition.name, partition.id));
        partition_ids = ids_of(target, "partition", partitions, &known.collect())?;
        let request = LoadPartitionsRequest {
            collection_id,
            partition_i_ds: partition_ids.clone(),
            replica_number,
            resource_groups,
            load_fields,
            ..Default::default()
        };
        call_querycoord(ctx, request, async |api, req| api.load_partitions(req).await).await?;
    }
    Ok(RequestedLoad { collection_id, partition_ids })
}

async fn poll(ctx: &Context, subject: &str, requested: &RequestedLoad) -> Result<Poll<()>, CtlError> {
    let id = requested.collection_id;
    let loads = call_serving(ctx, ListLoadsRequest {}, async |api, req| api.list_loads(req).await).await?.loads;
    let Some(load) = loads.into_iter().find(|load| load.collection_id == id) else {
        let advice = format!("see `roostctl event list --collection-id {id}`");
        return Err(CtlError::Failed(format!("{subject} was released or given up; {advice}")));
    };
    if !load.given_up.is_empty() {
        return Err(CtlError::Failed(format!("{subject} was given up: {}", one_line(&load.given_up))));
    }
    check_partitions(ctx, subject, requested).await?;
    if is_served(&load) {
        return Ok(Poll::Done(()));
    }
    let answering = format!("{} of {} replicas answer", load.answering.unwrap_or(0), load.replicas);
    let detail = non_empty(load.error).unwrap_or(answering);
    Ok(Poll::Pending(Progress { state: "loading".to_owned(), percent: Some(load.percent), detail }))
}

/// Partitions that were given up are released, which leaves the load of the others complete.
async fn check_partitions(ctx: &Context, subject: &str, requested: &RequestedLoad) -> Result<(), CtlError> {
    if requested.partition_ids.is_empty() {
        return Ok(());
    }
    let partition_i_ds = requested.partition_ids.clone();
    let request =
        ShowPartitionsRequest { collection_id: requested.collection_id, partition_i_ds, ..Default::default() };
    match call_querycoord(ctx, request, async |api, req| api.show_load_partitions(req).await).await {
        Err(error) if !error.is_transient() => {
            Err(CtlError::Failed(format!("{subject} was released or given up: {error}")))
        }
        result => result.map(drop),
    }
}

fn is_served(load: &Load) -> bool {
    load.percent == 100 && (load.idle || load.answering == Some(load.replicas))
}

fn ids_of(
    target: &CollectionArg,
    noun: &str,
    names: &[String],
    known: &BTreeMap<String, i64>,
) -> Result<Vec<i64>, CtlError> {
    let missing = |name| CtlError::not_found(format!("collection {} has no {noun} {name}", target.name()));
    names.iter().map(|name| known.get(name).copied().ok_or_else(|| missing(name))).collect()
}

async fn list(ctx: &Context, only_unfinished: bool) -> Result<(), CtlError> {
    let mut response = call_serving(ctx, ListLoadsRequest {}, async |api, req| api.list_loads(req).await).await?;
    let is_finished = |load: &Load| is_served(load) && load.error.is_empty();
    response.loads.retain(|load| !(only_unfinished && is_finished(load)));
    ctx.output.print(&response)
}

async fn explain(ctx: &Context, target: CollectionArg) -> Result<(), CtlError> {
    let (id, _) = target.resolve(ctx).await?;
    let request = PlanLoadRequest { db_name: target.scope.db, collection: target.collection, policy: String::new() };
    let mut plan = call_serving(ctx, request, async |api, req| api.plan_load(req).await).await?;
    let loads = call_serving(ctx, ListLoadsRequest {}, async |api, req| api.list_loads(req).await).await?.loads;
    let progress = match loads.iter().find(|load| load.collection_id == id) {
        None => "no load is requested; `roostctl load start` begins one".to_owned(),
        Some(load) if load.idle => "the collection is idle; its next search loads it".to_owned(),
        Some(load) if load.error.is_empty() => format!("the load is at {}%", load.percent),
        Some(load) => format!("the load is at {}%: {}", load.percent, one_line(&load.error)),
    };
    plan.notes.insert(0, progress);
    ctx.output.print(&PlanReport { plan, explain: true })
}

impl Report for ListLoadsResponse {
    fn table(&self) -> String {
        let row = |load: &Load| {
            let id = load.collection_id.to_string();
            let percent = format!("{}%", load.percent);
            vec![
                id,
                load.database.clone(),
                load.collection.clone(),
                percent,
                join_list(&load.groups),
                if load.idle {
                    "idle".to_owned()
                } else {
                    or_dash(load.answering.map(|answering| format!("{answering}/{}", load.replicas)))
                },
                one_line(&load.error),
            ]
        };
        table(&["ID", "DATABASE", "COLLECTION", "LOADED", "REPLICAS", "ANSWERING", "ERROR"], self.loads.iter().map(row))
    }
}

impl Report for Balance {
    fn table(&self) -> String {
        format_pairs(&[("policy", self.policy.clone()), ("suspended", self.suspended.to_string())])
    }
}

#[derive(Debug, Serialize)]
struct PlanReport {
    #[serde(flatten)]
    plan: PlanLoadResponse,
    #[serde(skip)]
    explain: bool,
}

impl Report for PlanReport {
    fn table(&self) -> String {
        let PlanLoadResponse { policy, loaded, channels, segments, scores, notes } = &self.plan;
        let placement_row = |item: &Placement| {
            let numbers = [item.segment, item.rows, item.node].map(|number| or_dash(non_zero(number)));
            [item.replica.to_string(), item.channel.clone()]
                .into_iter()
                .chain(numbers)
                .chain([item.reason.clone()])
                .collect()
        };
        let score_row = |item: &Score| {
            let numbers =
                [item.replica, item.node, item.segments, item.rows, item.all_rows].map(|number| number.to_string());
            numbers.into_iter().chain([format!("{:.1}", item.score), item.channel.clone()]).collect()
        };
        let mut head = vec![("policy", policy.clone()), ("loaded", loaded.to_string())];
        head.extend(notes.iter().map(|note| ("note", note.clone())));
        let placements = channels.iter().chain(segments).map(placement_row);
        let mut parts =
            vec![format_pairs(&head), table(&["REPLICA", "CHANNEL", "SEGMENT", "ROWS", "NODE", "WHY"], placements)];
        if self.explain {
            let header = ["REPLICA", "NODE", "SEGMENTS", "ROWS", "ALL_ROWS", "SCORE", "ONLY_CHANNEL"];
            parts.push(table(&header, scores.iter().map(score_row)));
        }
        parts.join("\n\n")
    }
}
