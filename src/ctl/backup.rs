//! `roostctl backup now|list|verify|restore|skip-wal|remove`. With a node's configuration, `list`, `verify` and
//! `restore` read `backup.url` themselves and need no cluster.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use clap::Subcommand;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::Context;
use super::confirm::confirm;
use super::data::time;
use super::exit::{Failure, one_line};
use super::limits;
use super::node_config::ConfigFiles;
use super::output::{Done, Report, facts, table, warn};
use super::session::Secured;
use super::snapshot::restore::{NodeArgs, Restored as RestoredNode};
use roost_core::client::data::SkipWalRequest;
use roost_core::config::Config;
use roost_core::pb::backup::backups_client::BackupsClient;
use roost_core::pb::backup::*;
use roost_core::pb::store::Backup;
use roost_core::state::backup::parse_name;
use roost_core::vault::{self, SCRATCH, Scratch, Vault};

const NOW_JSON: &str = "\
Waits until the backup is verified. --timeout limits each wait for the leader, not the whole backup.
JSON: one of the backups of `backup list`";
const LIST_JSON: &str = "\
With a node's configuration, it lists all backups at its backup.url instead (offline).
JSON: {\"backups\": [{\"name\", \"time_ms\", \"bytes\", \"index\", \"cluster_id\", \"node_id\", \"missing\": bool}]}
      the newest first";
const VERIFY_JSON: &str = "\
With a node's configuration, it works here, in TMPDIR (offline).
The exit code is 1 if the backup cannot be restored, or if a file is missing.
JSON: {\"name\", \"collections\", \"segments\", \"files\", \"missing_files\", \"examples\": [file]}";
const RESTORE_JSON: &str = "\
Stop the old cluster. Run the same command on every node, and then start them all. Nodes that restored different backups
print different cluster ids and refuse each other. Old data is kept in DIR/replaced-<time>.
If the object store lacks files of the newest backup, that one is restored only if you name it.
Collections and partitions that were created or undropped after the backup are lost, with their rows.
JSON: {\"name\", \"data_dir\", \"node_id\", \"cluster_id\", \"index\", \"replaced\": folder with the old data or null}";
const SKIP_JSON: &str = "\
A restored cluster that cannot replay the WAL assigns no channel, and `roostctl problems` says why. After this command,
inserts that were not flushed before the backup are lost, and rows that were deleted since then return.
JSON: {\"kind\": \"wal\", \"name\", \"done\"}";
const REMOVE_JSON: &str = "JSON: {\"kind\": \"backup\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a backup to backup.url
    #[command(after_help = NOW_JSON)]
    Now,
    /// List the backups that the cluster keeps
    #[command(after_help = LIST_JSON)]
    List {
        #[command(flatten)]
        files: ConfigFiles,
    },
    /// Restore a backup into a scratch folder, and check that the object store has its files
    #[command(after_help = VERIFY_JSON)]
    Verify {
        /// The backup; the newest without it
        name: Option<String>,
        #[command(flatten)]
        files: ConfigFiles,
    },
    /// Create the data of one member of a new cluster from a backup (offline)
    #[command(after_help = RESTORE_JSON)]
    Restore {
        /// The backup; the newest without it
        name: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Let a restored cluster go on without the part of Milvus' WAL that it cannot replay
    #[command(after_help = SKIP_JSON)]
    SkipWal,
    /// Remove a backup before its time, so that its files can be collected
    #[command(after_help = REMOVE_JSON)]
    Remove { name: String },
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Now => context.output.print(&now(context).await?),
        Command::List { files } if !files.are_given() => {
            let ListBackupsResponse { backups, missing, .. } = kept(context).await?;
            let line = |backup: Backup| Line { missing: missing.contains(&backup.name), ..Line::from(backup) };
            context.output.print(&List { backups: backups.into_iter().map(line).collect() })
        }
        Command::List { files } => {
            let (backups, unreadable) = open(&files.load(None, None)?).await?.backups().await.map_err(failed)?;
            unreadable.iter().for_each(|why| warn(why));
            context.output.print(&List { backups: backups.into_iter().map(Line::from).collect() })
        }
        Command::Verify { name, files } if !files.are_given() => {
            report(context, verify_on_leader(context, name).await?)
        }
        Command::Verify { name, files } => report(context, verify_here(&files.load(None, None)?, name).await?),
        Command::Restore { name, node } => restore(context, name, &node).await,
        Command::SkipWal => skip_wal(context).await,
        Command::Remove { name } => {
            confirm(context.yes, &format!("Remove backup {}?", one_line(&name)))?;
            let (session, asked) = (context.dialer.with_leader().await?, RemoveBackupRequest { name: name.clone() });
            session.of(asked, async |channel, it| client(channel).remove_backup(it).await).await?;
            context.output.print(&Done { kind: "backup", name: &name, done: "removed" })
        }
    }
}

fn client(channel: Secured) -> BackupsClient<Secured> {
    BackupsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

fn failed(why: String) -> Failure {
    Failure::Failed(one_line(&why))
}

/// Makes a call that may be repeated. It outlasts the loss of a node, within the timeout.
async fn ask<Q: Clone, A, F>(
    context: &Context,
    message: Q,
    rpc: impl Fn(BackupsClient<Secured>, Request<Q>) -> F,
) -> Result<A, Failure>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let deadline = Instant::now() + context.dialer.timeout;
    loop {
        let session = context.dialer.with_leader_until(deadline).await?;
        let call = async |channel, request| match rpc(client(channel), request).await {
            Err(status) if is_passing(&status) && limits::may_retry(deadline) => Ok(Response::new(None)),
            answer => answer.map(|answer| answer.map(Some)),
        };
        match session.of(message.clone(), call).await? {
            Some(answer) => return Ok(answer),
            None => sleep(limits::CTL_RETRY_PAUSE).await,
        }
    }
}

fn is_passing(status: &Status) -> bool {
    status.code() == tonic::Code::Unavailable || super::exit::is_transport(status)
}

async fn kept(context: &Context) -> Result<ListBackupsResponse, Failure> {
    ask(context, ListBackupsRequest {}, async |mut client, it| client.list_backups(it).await).await
}

async fn now(context: &Context) -> Result<Line, Failure> {
    let asked = StartBackupRequest {};
    let wanted = ask(context, asked, async |mut client, it| client.start_backup(it).await).await?.number;
    loop {
        let ListBackupsResponse { backups, book, .. } = kept(context).await?;
        let book = book.unwrap_or_default();
        let suits = |(series, number): (&str, u64)| series == book.series && number >= wanted;
        if let Some(backup) = backups.into_iter().rfind(|backup| parse_name(&backup.name).is_some_and(suits)) {
            return Ok(Line::from(backup));
        }
        if book.failed_number >= wanted && !book.failure.is_empty() {
            return Err(failed(format!("the backup has failed: {}", book.failure)));
        }
        if book.wanted == 0 {
            return Err(failed("the backup was removed at once".to_owned()));
        }
        sleep(limits::CTL_RETRY_PAUSE).await;
    }
}

async fn verify_on_leader(context: &Context, name: Option<String>) -> Result<Verification, Failure> {
    let asked = VerifyBackupRequest { name: name.unwrap_or_default(), ticket: random() };
    loop {
        let rpc = ask(context, asked.clone(), async |mut client, it| client.verify_backup(it).await);
        match rpc.await?.verification {
            Some(verification) => return Ok(verification),
            None => sleep(limits::CTL_RETRY_PAUSE).await,
        }
    }
}

async fn verify_here(config: &Config, name: Option<String>) -> Result<Verification, Failure> {
    let vault = open(config).await?;
    let found = find(&vault, name).await?;
    let folder = std::env::temp_dir().join(format!("roost-verify-{:016x}", random()));
    vault::verify(config, &vault, &found, Scratch::new(folder, None).map_err(failed)?).await.map_err(failed)
}

fn random() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

fn report(context: &Context, found: Verification) -> Result<(), Failure> {
    context.output.print(&found)?;
    match found.missing_files {
        0 => Ok(()),
        count => Err(failed(format!("the object store lacks {count} files of backup {}", found.name))),
    }
}

async fn open(config: &Config) -> Result<Vault, Failure> {
    Vault::open(config).await.map_err(failed)
}

async fn find(vault: &Vault, name: Option<String>) -> Result<Backup, Failure> {
    if let Some(name) = name {
        return vault.backup(&name).await.map_err(failed);
    }
    let (backups, unreadable) = vault.backups().await.map_err(failed)?;
    match unreadable.first() {
        Some(why) => Err(failed(format!("{why}. It may be the newest backup: name the one you mean"))),
        None => vault.newest(&backups).await.cloned().map_err(failed),
    }
}

async fn restore(context: &Context, name: Option<String>, node: &NodeArgs) -> Result<(), Failure> {
    let config = node.configuration()?;
    let target = node.target_in(&config)?;
    let vault = open(&config).await?;
    let is_named = name.is_some();
    let found = find(&vault, name).await?;
    target.confirm(context)?;
    check_files(&config, &vault, &found, &target.data_dir, is_named).await?;
    let scratch = scratch_in(&target.data_dir)?;
    vault.download(&found, &scratch.file()).await.map_err(failed)?;
    let node = target.restore(&scratch.file())?;
    context.output.print(&Restored { name: found.name, node })
}

/// Only the operator may choose a backup that lacks files. Nodes that chose by what they find could differ.
async fn check_files(
    config: &Config,
    vault: &Vault,
    backup: &Backup,
    dir: &Path,
    is_named: bool,
) -> Result<(), Failure> {
    let name = &backup.name;
    match vault::verify(config, vault, backup, scratch_in(dir)?).await {
        Ok(Verification { missing_files: 0, .. }) => {}
        Ok(Verification { missing_files, .. }) if is_named => {
            warn(&format!(
                "the object store lacks {missing_files} files of backup {name}: their collections cannot load"
            ));
        }
        Ok(Verification { missing_files, .. }) => {
            return Err(failed(format!(
                "the object store lacks {missing_files} files of the newest backup, {name}: find a whole one with \
                 `roostctl backup verify NAME`, and name the one you mean"
            )));
        }
        Err(why) => warn(&format!("the files of backup {name} are not checked: {}", one_line(&why))),
    }
    Ok(())
}

/// Returns the loss that skipping causes. It is skipped only if that is the accepted one.
async fn ask_to_skip(context: &Context, accepted_loss: String) -> Result<String, Failure> {
    let (session, asked) = (context.dialer.with_leader().await?, SkipWalRequest { accepted_loss });
    Ok(session.of(asked, async |channel, it| super::data::client(channel).skip_wal(it).await).await?.loss)
}

async fn skip_wal(context: &Context) -> Result<(), Failure> {
    let loss = ask_to_skip(context, String::new()).await?;
    if loss.is_empty() {
        return Err(failed("no part of the WAL needs to be skipped".to_owned()));
    }
    let question = "Go on without the inserts and deletes that were not flushed before the backup?";
    confirm(context.yes, &format!("{}. {question}", one_line(&loss)))?;
    let now = ask_to_skip(context, loss.clone()).await?;
    if !now.is_empty() && now != loss {
        return Err(failed(format!("nothing was skipped, because the reason has changed: {now}")));
    }
    let done = Done { kind: "wal", name: "milvus", done: "skipped" };
    context.output.print(&done.worded("streaming nodes may take channels now".to_owned()))
}

/// A container may have no other room than its volume.
fn scratch_in(data_dir: &Path) -> Result<Scratch, Failure> {
    std::fs::create_dir_all(data_dir).map_err(|error| Failure::io(data_dir.display(), &error))?;
    Scratch::new(data_dir.join(SCRATCH), None).map_err(failed)
}

#[derive(Debug, Serialize)]
struct Line {
    name: String,
    time_ms: u64,
    bytes: u64,
    index: u64,
    cluster_id: String,
    node_id: u64,
    missing: bool,
}

impl From<Backup> for Line {
    fn from(Backup { name, begun_ms, bytes, index, cluster_id, node_id, .. }: Backup) -> Self {
        Line { name, time_ms: begun_ms, bytes, index, cluster_id, node_id, missing: false }
    }
}

impl Report for Line {
    fn table(&self) -> String {
        format!("backup {} is written and verified: {} bytes, up to entry {}", self.name, self.bytes, self.index)
    }
}

#[derive(Debug, Serialize)]
struct List {
    backups: Vec<Line>,
}

impl Report for List {
    fn table(&self) -> String {
        let row = |line: &Line| {
            let (name, state) = (line.name.clone(), if line.missing { "missing" } else { "kept" }.to_owned());
            vec![name, time(line.time_ms), line.bytes.to_string(), line.node_id.to_string(), state]
        };
        table(&["NAME", "TIME", "BYTES", "NODE", "STATE"], self.backups.iter().map(row))
    }
}

impl Report for Verification {
    fn table(&self) -> String {
        let mut pairs = vec![
            ("backup", format!("{} restores", self.name)),
            ("collections", self.collections.to_string()),
            ("segments", self.segments.to_string()),
            ("files", format!("{}, of which {} are missing", self.files, self.missing_files)),
        ];
        pairs.extend(self.examples.iter().map(|file| ("missing", one_line(file))));
        facts(&pairs)
    }
}

#[derive(Debug, Serialize)]
struct Restored {
    name: String,
    #[serde(flatten)]
    node: RestoredNode,
}

impl Report for Restored {
    fn table(&self) -> String {
        format!("backup {} is restored\n{}", self.name, self.node.table())
    }
}
