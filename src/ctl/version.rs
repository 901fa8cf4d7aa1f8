//! `roostctl version`: its own version, and those of the members.

use serde::Serialize;

use super::exit::{Failure, one_line};
use super::output::{Report, table};
use super::{BUILD, Context};
use roost_core::pb::admin::ClusterStatusRequest;

pub const JSON: &str = "\
If no node answers, the command shows its own version and then fails. --version asks no node.
JSON: {\"roostctl\", \"nodes\": [{\"id\", \"version\": or null}]}";

#[derive(Debug, Serialize)]
struct Versions<'a> {
    roostctl: &'static str,
    nodes: &'a [Node],
}

#[derive(Debug, Serialize)]
struct Node {
    id: u64,
    version: Option<String>,
}

pub async fn run(context: &Context) -> Result<(), Failure> {
    let nodes = nodes(context).await;
    context.output.print(&Versions { roostctl: BUILD, nodes: nodes.as_deref().unwrap_or_default() })?;
    nodes.map(drop)
}

async fn nodes(context: &Context) -> Result<Vec<Node>, Failure> {
    let session = context.dialer.any().await?;
    let found = session.call(ClusterStatusRequest {}, async |mut api, it| api.cluster_status(it).await).await?;
    let nodes = found.reports.into_iter().map(|report| Node {
        id: report.member.unwrap_or_default().id,
        version: report.status.map(|status| status.version),
    });
    Ok(nodes.collect())
}

impl Report for Versions<'_> {
    fn table(&self) -> String {
        let own = vec!["roostctl".to_owned(), self.roostctl.to_owned()];
        let row =
            |node: &Node| vec![format!("node {}", node.id), one_line(node.version.as_deref().unwrap_or("no answer"))];
        table(&["PROGRAM", "VERSION"], [own].into_iter().chain(self.nodes.iter().map(row)))
    }
}
