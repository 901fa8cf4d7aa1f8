//! `roostctl debug bundle`: collects the state of all nodes into one archive, for a bug report.
//!
//! The archive holds the output of other commands (which print no secrets), and each member's metrics and recent logs.

mod archive;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Parser, Subcommand};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use roost_state_machine::error::Cause;
use roost_state_machine::limits;
use roost_state_machine::pb::admin::MemberListRequest;
use roost_state_machine::pb::monitor::ReadDiagnosticsRequest;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use serde::Serialize;

use super::Cli;
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::login::CtlLogin;
use super::output::{Printer, Report};

const JSON_HELP: &str = "JSON: {\"file\", \"bytes\", \"parts\": [name], \"missing\": [{\"part\", \"reason\"}]}";
/// The top-level directory of the archive.
const BUNDLE_DIR: &str = "roost-bundle";

/// The cluster-wide files, each with the command that produces it.
const COMMANDS: &[(&str, &str)] = &[
    ("problems.json", "problems"),
    ("health.json", "health"),
    ("cluster-health.json", "cluster health"),
    ("status.json", "status"),
    ("versions.json", "version"),
    ("members.json", "member list"),
    ("alarms.json", "alarm list"),
    ("settings-diff.json", "config diff"),
    ("events.jsonl", "event list --last 1000 --stale"),
    ("workers.json", "node list --stale"),
    ("recoveries.json", "node recoveries"),
    ("channels.json", "channel list"),
    ("broadcasts.json", "broadcast list"),
    ("loads.json", "load list"),
    ("groups.json", "group list"),
    ("indexes.json", "index list --limit 1000"),
    ("tasks.json", "task list --limit 1000"),
    ("imports.json", "import-job list"),
    ("calls.json", "call list"),
    ("storage.json", "storage list --limit 1000"),
    ("gc.json", "gc list"),
    ("backups.json", "backup list"),
    ("quotas.json", "quota describe"),
];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write the state, settings, metrics and latest log lines of all nodes into one .tar.gz, without secrets
    #[command(after_help = JSON_HELP)]
    Bundle {
        /// A file that does not exist yet [default: roost-bundle-SECONDS.tar.gz]
        file: Option<PathBuf>,
        /// Exit with 1 if a part is missing, as that of a dead node is
        #[arg(long)]
        complete: bool,
    },
}

/// The name of a file in the bundle, with its content or the reason why it is missing.
type Part = (String, Result<String, String>);

#[derive(Debug, Serialize)]
struct MissingPart {
    part: String,
    reason: String,
}

#[derive(Debug, Serialize)]
struct BundleReport {
    file: String,
    bytes: usize,
    parts: Vec<String>,
    missing: Vec<MissingPart>,
}

pub async fn run(ctx: &Context, Command::Bundle { file, complete }: Command) -> Result<(), CtlError> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let file = file.unwrap_or_else(|| PathBuf::from(format!("{BUNDLE_DIR}-{now_s}.tar.gz")));
    if file.exists() {
        return Err(CtlError::Rejected(Cause::AlreadyExists, format!("{} exists already", file.display())));
    }
    let mut files = Vec::new();
    let mut missing = Vec::new();
    for (part, content) in collect(ctx).await? {
        match content {
            Ok(text) => files.push((part, text)),
            Err(reason) => missing.push(MissingPart { part, reason }),
        }
    }
    files.push((
        "missing.txt".to_owned(),
        missing.iter().map(|item| format!("{}: {}\n", item.part, item.reason)).collect(),
    ));
    let saved = archive::pack(BUNDLE_DIR, &files, now_s).and_then(|data| save(&file, &data).map(|()| data.len()));
    let bytes = saved.map_err(|error| CtlError::io(file.display(), &error))?;
    let parts = files.into_iter().map(|(name, _)| name).collect();
    let missing_count = missing.len();
    ctx.output.print(&BundleReport { file: file.display().to_string(), bytes, parts, missing })?;
    match missing_count {
        1.. if complete => Err(CtlError::Failed(format!("the bundle lacks {missing_count} parts"))),
        _ => Ok(()),
    }
}

/// Fetches all parts concurrently, so that the timeouts of unresponsive nodes do not add up.
async fn collect(ctx: &Context) -> Result<Vec<Part>, CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(MemberListRequest {}, async |mut client, req| client.member_list(req).await);
    // A node that was removed, or has not joined yet, lists no members. Node id 0 means the contacted node.
    let mut nodes: Vec<u64> = rpc.await.unwrap_or_default().members.iter().map(|member| member.id).collect();
    if nodes.is_empty() {
        nodes.push(0);
    }
    let cluster_parts =
        COMMANDS.iter().map(|(name, command)| async move { ((*name).to_owned(), capture_json(ctx, command).await) });
    let node_parts = nodes.into_iter().map(|node| collect_node(ctx, node));
    let (mut parts, per_node) = tokio::join!(join_all(cluster_parts), join_all(node_parts));
    parts.extend(per_node.into_iter().flatten());
    Ok(parts)
}

async fn collect_node(ctx: &Context, node: u64) -> [Part; 3] {
    let diagnostics = async {
        let session = ctx.dialer.any_node().await?;
        let rpc = session.call(ReadDiagnosticsRequest { node }, async |channel, request| {
            MonitorClient::new(channel)
                .max_decoding_message_size(limits::REPLY_BYTES_MAX)
                .read_diagnostics(request)
                .await
        });
        rpc.await
    };
    let command = if node == 0 { "config show".to_owned() } else { format!("config show --node {node}") };
    let (settings, response) = tokio::join!(capture_json(ctx, &command), diagnostics);
    let response = response.map_err(|failure| failure.to_string());
    [
        (format!("node-{node}/settings.json"), settings),
        (format!("node-{node}/metrics.txt"), response.clone().map(|response| response.metrics)),
        (format!("node-{node}/log.txt"), response.map(|response| join_lines(&response.log_lines))),
    ]
}

/// Runs a command and returns its JSON. A command that prints a report and then fails counts as successful.
fn capture_json<'a>(ctx: &'a Context, command: &'a str) -> LocalBoxFuture<'a, Result<String, String>> {
    let future = async move {
        let cli =
            Cli::try_parse_from(["roostctl"].into_iter().chain(command.split(' '))).map_err(|err| err.to_string())?;
        let (output, captured) = Printer::capturing(crate::output::OutputFormat::Json);
        let dialer = ctx.dialer.with_login(&ctx.login);
        let result =
            super::dispatch(Context { dialer, login: CtlLogin::default(), output, yes: false }, cli.noun).await;
        match (result, captured.take()) {
            (Err(failure), documents) if documents.is_empty() => Err(one_line(&failure.to_string())),
            (_, documents) => Ok(join_lines(&documents)),
        }
    };
    future.boxed_local()
}

fn join_lines(texts: &[String]) -> String {
    texts.iter().flat_map(|text| [text.as_str(), "\n"]).collect()
}

/// Creates the file atomically, readable only by its owner.
fn save(file: &Path, content: &[u8]) -> std::io::Result<()> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut temp_file = tempfile::NamedTempFile::new_in(dir)?;
    temp_file.write_all(content)?;
    temp_file.persist_noclobber(file).map(drop).map_err(|err| err.error)
}

impl Report for BundleReport {
    fn table(&self) -> String {
        let mut lines = vec![format!("wrote {} with {} parts, {} bytes", self.file, self.parts.len(), self.bytes)];
        lines.extend(self.missing.iter().map(|item| format!("missing: {}: {}", item.part, item.reason)));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_of_a_bundle_exists() {
        for (_, command) in COMMANDS {
            Cli::try_parse_from(["roostctl"].into_iter().chain(command.split(' '))).unwrap();
        }
    }
}
