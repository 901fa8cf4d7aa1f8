//! `roostctl version`: prints the versions of `roostctl` and of each member.

use roost_state_machine::pb::admin::ClusterStatusRequest;
use serde::Serialize;

use super::BUILD;
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, table};

pub const JSON_HELP: &str = "\
If no node answers, the command shows its own version and then fails. --version asks no node.
JSON: {\"roostctl\", \"nodes\": [{\"id\", \"version\": or null}]}";

#[derive(Debug, Serialize)]
struct Versions<'a> {
    roostctl: &'static str,
    nodes: &'a [NodeVersion],
}

#[derive(Debug, Serialize)]
struct NodeVersion {
    id: u64,
    version: Option<String>,
}

pub async fn run(ctx: &Context) -> Result<(), CtlError> {
    let nodes = fetch_versions(ctx).await;
    ctx.output.print(&Versions { roostctl: BUILD, nodes: nodes.as_deref().unwrap_or_default() })?;
    nodes.map(drop)
}

async fn fetch_versions(ctx: &Context) -> Result<Vec<NodeVersion>, CtlError> {
    let session = ctx.dialer.any_node().await?;
    let resp = session.call_admin(ClusterStatusRequest {}, async |mut api, req| api.cluster_status(req).await).await?;
    let nodes = resp.reports.into_iter().map(|report| NodeVersion {
        id: report.member.unwrap_or_default().id,
        version: report.status.map(|status| status.version),
    });
    Ok(nodes.collect())
}

impl Report for Versions<'_> {
    fn table(&self) -> String {
        let ctl_row = vec!["roostctl".to_owned(), self.roostctl.to_owned()];
        let row = |node: &NodeVersion| {
            vec![format!("node {}", node.id), one_line(node.version.as_deref().unwrap_or("no answer"))]
        };
        table(&["PROGRAM", "VERSION"], [ctl_row].into_iter().chain(self.nodes.iter().map(row)))
    }
}
