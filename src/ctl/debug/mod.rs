//! `roostctl debug bundle`: the state of all nodes in one file, for a report.
//!
//! The parts are the outputs of other verbs, which show no secrets, and each member's metrics and latest log lines.

mod archive;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Parser, Subcommand};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use serde::Serialize;

use super::exit::{Failure, one_line};
use super::login::Login;
use super::output::{Output, Report};
use super::{Cli, Context};
use roost_core::limits;
use roost_core::pb::admin::MemberListRequest;
use roost_core::pb::monitor::ReadDiagnosticsRequest;
use roost_core::pb::monitor::monitor_client::MonitorClient;

const JSON: &str = "JSON: {\"file\", \"bytes\", \"parts\": [name], \"missing\": [{\"part\", \"reason\"}]}";
/// All files are below this folder.
const FOLDER: &str = "roost-bundle";

/// The files about the whole cluster, and the verbs that print them.
const VERBS: &[(&str, &str)] = &[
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
    #[command(after_help = JSON)]
    Bundle {
        /// A file that does not exist yet [default: roost-bundle-SECONDS.tar.gz]
        file: Option<PathBuf>,
        /// Exit with 1 if a part is missing, as that of a dead node is
        #[arg(long)]
        complete: bool,
    },
}

/// One file of the bundle, or why it is missing.
type Part = (String, Result<String, String>);

#[derive(Debug, Serialize)]
struct Missing {
    part: String,
    reason: String,
}

#[derive(Debug, Serialize)]
struct Written {
    file: String,
    bytes: usize,
    parts: Vec<String>,
    missing: Vec<Missing>,
}

pub async fn run(context: &Context, Command::Bundle { file, complete }: Command) -> Result<(), Failure> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let file = file.unwrap_or_else(|| PathBuf::from(format!("{FOLDER}-{now_s}.tar.gz")));
    if file.exists() {
        return Err(Failure::Failed(format!("{} exists already", file.display())));
    }
    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for (part, content) in collect(context).await? {
        match content {
            Ok(text) => files.push((part, text)),
            Err(reason) => missing.push(Missing { part, reason }),
        }
    }
    files.push((
        "missing.txt".to_owned(),
        missing.iter().map(|one| format!("{}: {}\n", one.part, one.reason)).collect(),
    ));
    let saved = archive::packed(FOLDER, &files, now_s).and_then(|packed| save(&file, &packed).map(|()| packed.len()));
    let bytes = saved.map_err(|error| Failure::io(file.display(), &error))?;
    let parts = files.into_iter().map(|(name, _)| name).collect();
    let lacking = missing.len();
    context.output.print(&Written { file: file.display().to_string(), bytes, parts, missing })?;
    match lacking {
        1.. if complete => Err(Failure::Failed(format!("the bundle lacks {lacking} parts"))),
        _ => Ok(()),
    }
}

/// Asks for all parts at once, so that those that get no answer share one timeout.
async fn collect(context: &Context) -> Result<Vec<Part>, Failure> {
    let session = context.dialer.any().await?;
    let rpc = session.call(MemberListRequest {}, async |mut client, it| client.member_list(it).await);
    // A removed node lists no members, and one that has not joined has none. 0 means the called node.
    let mut nodes: Vec<u64> = rpc.await.unwrap_or_default().members.iter().map(|member| member.id).collect();
    if nodes.is_empty() {
        nodes.push(0);
    }
    let of_cluster = VERBS.iter().map(|(name, verb)| async move { ((*name).to_owned(), printed(context, verb).await) });
    let of_nodes = nodes.into_iter().map(|node| of_node(context, node));
    let (mut parts, more) = tokio::join!(join_all(of_cluster), join_all(of_nodes));
    parts.extend(more.into_iter().flatten());
    Ok(parts)
}

async fn of_node(context: &Context, node: u64) -> [Part; 3] {
    let reading = async {
        let session = context.dialer.any().await?;
        let rpc = session.of(ReadDiagnosticsRequest { node }, async |channel, request| {
            MonitorClient::new(channel)
                .max_decoding_message_size(limits::REPLY_BYTES_MAX)
                .read_diagnostics(request)
                .await
        });
        rpc.await
    };
    let verb = if node == 0 { "config show".to_owned() } else { format!("config show --node {node}") };
    let (settings, found) = tokio::join!(printed(context, &verb), reading);
    let found = found.map_err(|failure| failure.to_string());
    [
        (format!("node-{node}/settings.json"), settings),
        (format!("node-{node}/metrics.txt"), found.clone().map(|found| found.metrics)),
        (format!("node-{node}/log.txt"), found.map(|found| lines(&found.log_lines))),
    ]
}

/// Runs a verb, and returns its JSON. A verb that has printed a verdict before it fails has done its work.
fn printed<'a>(context: &'a Context, verb: &'a str) -> LocalBoxFuture<'a, Result<String, String>> {
    let running = async move {
        let cli = Cli::try_parse_from(["roostctl"].into_iter().chain(verb.split(' '))).map_err(|it| it.to_string())?;
        let ((output, captured), dialer) = (Output::capturing(), context.dialer.another(&context.login));
        let ended = super::dispatch(Context { dialer, login: Login::default(), output, yes: false }, cli.noun).await;
        match (ended, captured.take()) {
            (Err(failure), documents) if documents.is_empty() => Err(one_line(&failure.to_string())),
            (_, documents) => Ok(lines(&documents)),
        }
    };
    running.boxed_local()
}

fn lines(texts: &[String]) -> String {
    texts.iter().flat_map(|text| [text.as_str(), "\n"]).collect()
}

/// Only the owner can read the file, and it appears when it is complete.
fn save(file: &Path, content: &[u8]) -> std::io::Result<()> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut unfinished = tempfile::NamedTempFile::new_in(folder)?;
    unfinished.write_all(content)?;
    unfinished.persist_noclobber(file).map(drop).map_err(|refused| refused.error)
}

impl Report for Written {
    fn table(&self) -> String {
        let mut lines = vec![format!("wrote {} with {} parts, {} bytes", self.file, self.parts.len(), self.bytes)];
        lines.extend(self.missing.iter().map(|one| format!("missing: {}: {}", one.part, one.reason)));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_of_a_bundle_exists() {
        for (_, verb) in VERBS {
            Cli::try_parse_from(["roostctl"].into_iter().chain(verb.split(' '))).unwrap();
        }
    }
}
