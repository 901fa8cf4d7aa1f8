//! `roostctl node list|describe|drain|freeze|recoveries|features`: manages Milvus' worker nodes.

mod features;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::builder::RangedI64ValueParser;
use clap::{Subcommand, ValueEnum, value_parser};
use roost_state_machine::limits;
use roost_state_machine::pb::serving::{ListRecoveriesRequest, ListRecoveriesResponse, Recovery};
use roost_state_machine::pb::session::session_client::SessionClient;
use roost_state_machine::pb::session::{
    DrainRequest, FreezeRequest, ListFeaturesRequest, ListRequest, ListResponse, LoadReport, Resources, Worker,
};
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker::role_name;
use serde::Serialize;

use super::context::Context;
use super::data::{format_time, non_empty};
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, format_pairs, or_dash, table, warn};
use super::query::{call_serving, join_list};
use super::session::AuthChannel;

const LIST_JSON: &str = "\
JSON: {\"revision\", \"stale\": no leader answered, \
\"nodes\": [{\"id\", \"role\", \"address\", \"version\", \"hostname\", \"labels\": {name: value}, \
\"capacity\": {\"cpu_millis\", \"memory_bytes\", \"disk_bytes\", \"network_bytes_per_s\"} or null, \"lease\", \
\"draining\", \"frozen\", \"unsupported\": why, or null, \"registered_ms\", \"revision\", \
\"load\": 0 to 1 or null, \"used\": as capacity, \"load_age_ms\" or null}]}";
const RECOVERIES_JSON: &str = "\
JSON: {\"recoveries\": [{\"node\", \"state\", \"cause\", \"segments\", \"channels\", \"collections_left\",
  \"detected_ms\", \"planned_ms\", \"completed_ms\", \"failures\", \"time_left_ms\" or null}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"node\", \"name\", \"done\"}";
/// How long `--stale` waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the live worker nodes
    #[command(after_help = LIST_JSON)]
    List {
        /// Only nodes with this role
        #[arg(long, ignore_case = true)]
        role: Option<RoleArg>,
        /// Without a leader, show the workers that the node last knew of
        #[arg(long)]
        stale: bool,
    },
    /// Show one node, with every role of its server id
    #[command(after_help = LIST_JSON)]
    Describe {
        #[arg(value_name = "SERVER_ID", value_parser = server_id_parser())]
        id: i64,
    },
    /// Move all work away from a node, before it is stopped
    #[command(after_help = DONE_JSON)]
    Drain {
        #[arg(value_name = "SERVER_ID", value_parser = server_id_parser())]
        id: i64,
        /// Let the node receive work again
        #[arg(long)]
        undo: bool,
    },
    /// Assign no new work to nodes; they keep their current work
    #[command(after_help = DONE_JSON)]
    Freeze {
        #[arg(value_name = "SERVER_ID", required = true, value_parser = server_id_parser())]
        ids: Vec<i64>,
        /// Let the nodes receive new work again
        #[arg(long)]
        undo: bool,
    },
    /// Show how failed and draining query nodes are replaced
    #[command(after_help = RECOVERIES_JSON)]
    Recoveries,
    /// Show which features of Milvus 3.0 are open, and whether nodes can still go back to 2.6
    #[command(after_help = features::JSON_HELP)]
    Features,
}

/// Accepts only positive ids, because 0 means all nodes in a request.
fn server_id_parser() -> RangedI64ValueParser<i64> {
    value_parser!(i64).range(1..)
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum RoleArg {
    Streamingnode,
    Querynode,
    Datanode,
    Proxy,
}

impl From<RoleArg> for WorkerRole {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Streamingnode => WorkerRole::StreamingNode,
            RoleArg::Querynode => WorkerRole::QueryNode,
            RoleArg::Datanode => WorkerRole::DataNode,
            RoleArg::Proxy => WorkerRole::Proxy,
        }
    }
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { role, stale } => {
            let role = role.map_or(WorkerRole::Unspecified, WorkerRole::from).into();
            let request = ListRequest { role, server_id: 0 };
            let nodes = if stale { list_or_stale(ctx, request).await? } else { list(ctx, request).await? };
            ctx.output.print(&nodes)
        }
        Command::Describe { id } => {
            let nodes = list(ctx, ListRequest { role: 0, server_id: id }).await?;
            if nodes.nodes.is_empty() {
                return Err(CtlError::not_found(format!("worker node {id} does not exist or is dead")));
            }
            ctx.output.print(&NodeDetails(nodes))
        }
        Command::Recoveries => {
            let response = call_serving(ctx, ListRecoveriesRequest {}, async |api, req| api.list_recoveries(req).await);
            ctx.output.print(&response.await?)
        }
        Command::Features => {
            let session = ctx.dialer.with_leader().await?;
            let call = async |channel, req| client(channel).list_features(req).await;
            ctx.output.print(&session.call(ListFeaturesRequest {}, call).await?)
        }
        Command::Drain { id, undo } => {
            let session = ctx.dialer.with_leader().await?;
            let request = DrainRequest { server_id: id, draining: !undo };
            session.call(request, async |channel, req| client(channel).drain(req).await).await?;
            print_done(ctx, &id.to_string(), if undo { "no longer drained" } else { "draining" })
        }
        Command::Freeze { ids, undo } => {
            let session = ctx.dialer.with_leader().await?;
            let name = ids.iter().map(i64::to_string).collect::<Vec<_>>().join(" ");
            let request = FreezeRequest { server_ids: ids, frozen: !undo };
            session.call(request, async |channel, req| client(channel).freeze(req).await).await?;
            print_done(ctx, &name, if undo { "no longer frozen" } else { "frozen" })
        }
    }
}

fn print_done(ctx: &Context, name: &str, done: &'static str) -> Result<(), CtlError> {
    ctx.output.print(&DoneReport { kind: "node", name, done })
}

fn client(channel: AuthChannel) -> SessionClient<AuthChannel> {
    SessionClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

async fn list(ctx: &Context, request: ListRequest) -> Result<Nodes, CtlError> {
    let session = ctx.dialer.with_leader().await?;
    Ok(Nodes::new(session.call(request, async |channel, req| client(channel).list(req).await).await?, false))
}

async fn list_or_stale(ctx: &Context, request: ListRequest) -> Result<Nodes, CtlError> {
    let wait = LEADER_TIMEOUT.min(ctx.dialer.timeout / 2);
    if let Ok(Ok(nodes)) = tokio::time::timeout(wait, list(ctx, request)).await {
        return Ok(nodes);
    }
    let session = ctx.dialer.any_node().await?;
    let response = session.call(request, async |channel, req| client(channel).list_stale(req).await).await?;
    warn("no leader answered, so these are the workers that the node last knew of");
    Ok(Nodes::new(response, true))
}

#[derive(Debug, Serialize)]
struct Nodes {
    revision: u64,
    stale: bool,
    nodes: Vec<Node>,
}

impl Nodes {
    fn new(response: ListResponse, stale: bool) -> Self {
        Nodes { revision: response.revision, stale, nodes: response.workers.into_iter().map(Node::from).collect() }
    }
}

#[derive(Debug, Serialize)]
struct Node {
    id: i64,
    role: &'static str,
    address: String,
    version: String,
    hostname: String,
    labels: BTreeMap<String, String>,
    capacity: Option<Resources>,
    lease: i64,
    draining: bool,
    frozen: bool,
    unsupported: Option<String>,
    registered_ms: u64,
    revision: u64,
    load: Option<f64>,
    used: Option<Resources>,
    load_age_ms: Option<u64>,
}

impl From<Worker> for Node {
    fn from(worker: Worker) -> Self {
        Node {
            id: worker.server_id,
            role: role_name(WorkerRole::try_from(worker.role).unwrap_or_default()),
            address: worker.address,
            version: worker.version,
            hostname: worker.hostname,
            labels: worker.labels,
            capacity: worker.capacity,
            lease: worker.lease_id,
            draining: worker.draining,
            frozen: worker.frozen,
            unsupported: non_empty(worker.unsupported),
            registered_ms: worker.registered_ms,
            revision: worker.revision,
            load: worker.load.and_then(|report: LoadReport| report.load),
            used: worker.load.and_then(|report| report.used),
            load_age_ms: worker.load.map(|_| worker.load_age_ms),
        }
    }
}

impl Node {
    fn state(&self) -> &'static str {
        if self.unsupported.is_some() {
            "unsupported version"
        } else if self.draining {
            "draining"
        } else if self.frozen {
            "frozen"
        } else {
            "serving"
        }
    }

    fn format_load(&self) -> String {
        or_dash(self.load.map(|load| format!("{:.0}%", load * 100.0)))
    }

    fn format_labels(&self) -> String {
        join_list(self.labels.iter().map(|(name, value)| format!("{name}={value}")))
    }
}

impl Report for Nodes {
    fn table(&self) -> String {
        let row = |node: &Node| {
            let id = node.id.to_string();
            let role = node.role.to_owned();
            let state = node.state().to_owned();
            let address = one_line(&node.address);
            let version = one_line(&node.version);
            vec![id, role, state, address, version, node.format_load(), node.format_labels()]
        };
        if self.nodes.is_empty() {
            "no worker nodes".to_owned()
        } else {
            table(&["ID", "ROLE", "STATE", "ADDRESS", "VERSION", "LOAD", "LABELS"], self.nodes.iter().map(row))
        }
    }
}

/// Has the same JSON as [`Nodes`], but prints one field per line instead of a table.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct NodeDetails(Nodes);

impl Report for NodeDetails {
    fn table(&self) -> String {
        let format_resources = |resources: &Option<Resources>| match resources {
            None => "-".to_owned(),
            Some(Resources { cpu_millis, memory_bytes, disk_bytes, network_bytes_per_s }) => format!(
                "{cpu_millis} mCPU, {memory_bytes} bytes of memory, {disk_bytes} of disk, {network_bytes_per_s} B/s"
            ),
        };
        let format_node = |node: &Node| {
            format_pairs(&[
                ("id", node.id.to_string()),
                ("role", node.role.to_owned()),
                ("state", node.state().to_owned()),
                ("address", one_line(&node.address)),
                ("version", one_line(node.unsupported.as_ref().unwrap_or(&node.version))),
                ("hostname", one_line(&node.hostname)),
                ("labels", node.format_labels()),
                ("capacity", format_resources(&node.capacity)),
                ("used", format_resources(&node.used)),
                ("load", node.format_load()),
                ("load age", or_dash(node.load_age_ms.map(|age| format!("{age} ms")))),
                ("lease", node.lease.to_string()),
                ("registered", format!("{} ms", node.registered_ms)),
                ("revision", node.revision.to_string()),
            ])
        };
        self.0.nodes.iter().map(format_node).collect::<Vec<_>>().join("\n\n")
    }
}

impl Report for ListRecoveriesResponse {
    fn table(&self) -> String {
        let row = |item: &Recovery| {
            let took = or_dash(item.completed_ms.checked_sub(item.detected_ms).map(|ms| format!("{ms}ms")));
            let counts = [item.segments, item.channels, item.collections_left].map(|count| count.to_string());
            let first = [item.node.to_string(), item.state.clone(), format_time(item.detected_ms), took];
            let time_left = or_dash(item.time_left_ms.map(|ms| format!("{}s", ms.div_ceil(1000))));
            first.into_iter().chain(counts).chain([time_left, one_line(&item.cause)]).collect()
        };
        let header =
            ["NODE", "STATE", "DETECTED", "TOOK", "SEGMENTS", "CHANNELS", "COLLECTIONS_LEFT", "TIME_LEFT", "CAUSE"];
        let mut lines = vec![table(&header, self.recoveries.iter().map(row))];
        for Recovery { node, failures, .. } in &self.recoveries {
            lines.extend(failures.iter().map(|failure| format!("node {node}: {}", one_line(failure))));
        }
        lines.join("\n")
    }
}
