//! `roostctl cluster status|health|ok-to-stop|init|recover|rollout`: commands for the Raft cluster as a whole.

mod health;
mod ok_to_stop;
mod recover;
mod rollout;

use clap::Subcommand;
use roost_cluster::status::{find_leader, member_statuses};
use roost_state_machine::pb::admin::{
    Alarm, ClusterStatusRequest, ClusterStatusResponse, InitRequest, InitResponse, MemberReport, NodeStatus,
};
use serde::Serialize;

use self::recover::RecoverArgs;
use super::confirm::confirm;
use super::context::Context;
use super::data::non_empty;
use super::exit::{CtlError, one_line};
use super::member::MemberArg;
use super::output::{Report, format_pairs, or_dash, table};
use super::view::{MemberView, hex, state_name, to_views};

pub const STATUS_JSON: &str = "\
JSON: {\"cluster_id\", \"asked_node\", \"leader\": id or null, \"term\", \"nodes\": [{
  \"member\": {\"id\", \"role\": voter|learner, \"address\": {\"peer\", \"client\", \"internal\"}, \"incarnation\",
             \"matched_index\", \"lag_entries\", \"name\"},
  \"reachable\": bool, \"error\": text or null, \"took_us\",
  \"status\": null or {\"state\": leader|follower|candidate|learner|uninitialized|shutdown|removed,
             \"removed\": since when and how to go on, or null, \"term\", \"leader\",
             \"first_log_index\", \"last_log_index\", \"committed_index\", \"applied_index\", \"snapshot_index\",
             \"state_hash\", \"state_hash_index\", \"apply_version\", \"apply_version_supported\", \"wal_sync_p99_us\",
             \"uptime_ms\", \"version\", \"incarnation\", \"alarms\": [{\"kind\", \"node_id\", \"message\"}]}}]}";
const INIT_JSON: &str = "JSON: {\"cluster_id\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the status that each member reports
    #[command(after_help = STATUS_JSON)]
    Status,
    /// Check the cluster's health; the exit code reflects the result
    #[command(after_help = health::HELP)]
    Health {
        /// Treat a degraded cluster as healthy
        #[arg(long)]
        allow_degraded: bool,
    },
    /// Check that the cluster keeps its majority if the contacted node stops
    #[command(after_help = ok_to_stop::HELP)]
    OkToStop,
    /// Initialize a new cluster (not needed with cluster.initial_members)
    #[command(after_help = INIT_JSON)]
    Init {
        /// A first voter; repeat the option for each. The contacted node must be one of them
        #[arg(long = "member", value_name = "id=N,peer=H:P,client=H:P,internal=H:P", required = true)]
        members: Vec<MemberArg>,
    },
    /// Make a stopped node the only voter of a new cluster, after the loss of the majority (offline)
    #[command(after_help = recover::HELP)]
    Recover(RecoverArgs),
    /// Replace the outdated pods of a StatefulSet, one at a time; the Helm chart runs this
    #[command(hide = true, after_help = "JSON: none. It logs its progress to stderr.")]
    Rollout(rollout::RolloutArgs),
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Status => status(ctx).await,
        Command::Health { allow_degraded } => health::run(ctx, allow_degraded).await,
        Command::OkToStop => ok_to_stop::run(ctx).await,
        Command::Init { members } => init(ctx, &members).await,
        Command::Recover(args) => recover::run(ctx, args),
        Command::Rollout(args) => rollout::run(args).await,
    }
}

async fn status(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(ClusterStatusRequest {}, async |mut client, req| client.cluster_status(req).await);
    let cluster = ClusterView::from(rpc.await?);
    ctx.output.print(&cluster)
}

async fn init(ctx: &Context, members: &[MemberArg]) -> Result<(), CtlError> {
    super::member::check_distinct(members)?;
    let session = ctx.dialer.any_node().await?;
    let ids = members.iter().map(|member| member.id.to_string()).collect::<Vec<_>>().join(", ");
    confirm(ctx.yes, &format!("Initialize {} as a new cluster of nodes {ids}?", session.node))?;
    let request = InitRequest { members: members.iter().map(MemberArg::to_voter).collect() };
    ctx.output.print(&session.call_admin(request, async |mut client, req| client.init(req).await).await?)
}

#[derive(Debug, Serialize)]
struct ClusterView {
    cluster_id: String,
    asked_node: u64,
    leader: Option<u64>,
    term: u64,
    nodes: Vec<NodeView>,
}

#[derive(Debug, Serialize)]
struct NodeView {
    member: MemberView,
    reachable: bool,
    error: Option<String>,
    took_us: u64,
    status: Option<StatusView>,
}

#[derive(Debug, Serialize)]
struct StatusView {
    state: &'static str,
    removed: Option<String>,
    term: u64,
    leader: Option<u64>,
    first_log_index: u64,
    last_log_index: u64,
    committed_index: u64,
    applied_index: u64,
    snapshot_index: u64,
    state_hash: String,
    state_hash_index: u64,
    // The cluster-wide feature version in effect.
    apply_version: u32,
    apply_version_supported: u32,
    // The fsync latency of the Raft log, not of Milvus' WAL.
    wal_sync_p99_us: u64,
    uptime_ms: u64,
    version: String,
    incarnation: String,
    alarms: Vec<Alarm>,
}

impl From<ClusterStatusResponse> for ClusterView {
    fn from(response: ClusterStatusResponse) -> Self {
        // Without a leader's report the members may disagree: the highest term is the most recent one.
        let highest_term =
            member_statuses(&response.reports).max_by_key(|status| (status.term, status.leader.is_some()));
        let newest = find_leader(&response.reports).or(highest_term);
        ClusterView {
            cluster_id: newest.map(|status| status.cluster_id.clone()).unwrap_or_default(),
            asked_node: response.asked_node,
            leader: newest.and_then(|status| status.leader),
            term: newest.map_or(0, |status| status.term),
            nodes: to_views(response.reports),
        }
    }
}

impl From<MemberReport> for NodeView {
    fn from(report: MemberReport) -> Self {
        NodeView {
            member: report.member.unwrap_or_default().into(),
            reachable: report.status.is_some(),
            error: report.status.is_none().then(|| one_line(&report.error)),
            took_us: report.took_us,
            status: report.status.map(StatusView::from),
        }
    }
}

impl From<NodeStatus> for StatusView {
    fn from(status: NodeStatus) -> Self {
        StatusView {
            state: state_name(status.state()),
            removed: non_empty(status.removed),
            term: status.term,
            leader: status.leader,
            first_log_index: status.first_log_index,
            last_log_index: status.last_log_index,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            state_hash: hex(&status.state_hash),
            state_hash_index: status.state_hash_index,
            apply_version: status.apply_version,
            apply_version_supported: status.apply_version_supported,
            wal_sync_p99_us: status.wal_sync_p99_us,
            uptime_ms: status.uptime_ms,
            version: status.version,
            incarnation: status.incarnation,
            alarms: status.alarms,
        }
    }
}

impl Report for ClusterView {
    fn table(&self) -> String {
        let summary = format_pairs(&[
            ("cluster", self.cluster_id.clone()),
            ("leader", or_dash(self.leader)),
            ("term", self.term.to_string()),
        ]);
        let header = [
            "ID",
            "ROLE",
            "STATE",
            "TERM",
            "LAST",
            "COMMITTED",
            "APPLIED",
            "SNAPSHOT",
            "LAG",
            "SYNC_P99",
            "ALARMS",
            "CLIENT",
            "INTERNAL",
            "VERSION",
            "NAME",
        ];
        let mut text = format!("{summary}\n\n{}", table(&header, self.nodes.iter().map(NodeView::row)));
        for node in &self.nodes {
            if let Some(error) = &node.error {
                text.push_str(&format!("\n\nnode {} does not answer: {error}", node.member.id));
            }
            if let Some(removed) = node.status.as_ref().and_then(|status| status.removed.as_ref()) {
                text.push_str(&format!("\n\n{removed}"));
            }
        }
        text
    }
}

impl NodeView {
    fn row(&self) -> Vec<String> {
        let cell = |show: fn(&StatusView) -> String| or_dash(self.status.as_ref().map(show));
        vec![
            self.member.id.to_string(),
            self.member.role.to_owned(),
            self.status.as_ref().map_or("unreachable", |status| status.state).to_owned(),
            cell(|status| status.term.to_string()),
            cell(|status| status.last_log_index.to_string()),
            cell(|status| status.committed_index.to_string()),
            cell(|status| status.applied_index.to_string()),
            cell(|status| status.snapshot_index.to_string()),
            or_dash(self.member.lag_entries),
            cell(|status| format!("{:.1}ms", status.wal_sync_p99_us as f64 / 1000.0)),
            cell(|status| status.alarms.len().to_string()),
            self.member.address.client.clone(),
            self.member.address.internal.clone(),
            cell(|status| status.version.clone()),
            or_dash(self.member.name.as_ref()),
        ]
    }
}

impl Report for InitResponse {
    fn table(&self) -> String {
        format!("cluster {} is initialized", self.cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::admin::{Address, Member, NodeState, Role};

    use super::*;

    fn report(id: u64, status: Option<NodeStatus>) -> MemberReport {
        let address = Address { client: format!("h:{id}"), internal: format!("h:1{id}"), ..Default::default() };
        let member = Member { id, role: Role::Voter.into(), address: Some(address), ..Default::default() };
        MemberReport { member: Some(member), status, error: "connection refused".into(), took_us: 800 }
    }

    fn status(state: NodeState, term: u64, leader: Option<u64>) -> NodeStatus {
        NodeStatus {
            state: state.into(),
            term,
            leader,
            cluster_id: "c1".into(),
            state_hash: vec![1, 255],
            ..Default::default()
        }
    }

    fn cluster() -> ClusterView {
        let response = ClusterStatusResponse {
            asked_node: 2,
            reports: vec![
                report(1, Some(status(NodeState::Leader, 7, Some(1)))),
                report(2, Some(status(NodeState::Follower, 6, Some(3)))),
                report(3, None),
            ],
        };
        response.into()
    }

    #[test]
    fn a_dead_member_is_a_row_and_a_reason() {
        let text = cluster().table();
        let rows: Vec<&str> = text.lines().collect();
        assert_eq!(rows[1], "leader:  1");
        assert!(rows[4].starts_with("ID  ROLE   STATE        TERM"), "{text}");
        assert!(rows[7].starts_with("3   voter  unreachable  -"), "{text}");
        assert!(text.ends_with("node 3 does not answer: connection refused"));
    }

    #[test]
    fn json_has_the_documented_fields() {
        let json = serde_json::to_value(cluster()).unwrap();
        assert_eq!((json["leader"].as_u64(), json["term"].as_u64()), (Some(1), Some(7)));
        assert_eq!(json["nodes"][0]["status"]["state_hash"], "01ff");
        assert_eq!(json["nodes"][0]["error"], serde_json::Value::Null);
        assert_eq!(json["nodes"][2]["reachable"], false);
        let Some(serde_json::Value::Object(status)) = json["nodes"][0].get("status") else { panic!("no status") };
        for field in status.keys() {
            assert!(STATUS_JSON.contains(&format!("\"{field}\"")), "{field} is not documented");
        }
    }
}
