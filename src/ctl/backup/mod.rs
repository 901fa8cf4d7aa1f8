//! `roostctl backup now|list|verify|restore|skip-wal|take-over|remove`. Given a node's configuration, `list`, `verify`
//! and `restore` read `backup.url` directly and need no running cluster.

mod report;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use clap::Subcommand;
use roost_cluster::backup_store::{self, BackupStore, ScratchDir};
use roost_cluster::client::data::{SkipWalRequest, TakeOverWalRequest};
use roost_config::Config;
use roost_state_machine::pb::backup::backups_client::BackupsClient;
use roost_state_machine::pb::backup::*;
use roost_state_machine::pb::store::Backup;
use roost_state_machine::state::cluster::backup::parse_name;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use self::report::{BackupList, BackupView, RestoreReport};
use super::confirm::confirm;
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::limits;
use super::node_config::ConfigFiles;
use super::output::{DoneReport, warn};
use super::session::AuthChannel;
use super::snapshot::restore::{NodeArgs, create_scratch_dir};

const NOW_JSON: &str = "\
Flushes all collections, and waits until the backup is verified.
--timeout limits each wait for the leader, not the whole backup.
JSON: one of the backups of `backup list`";
const LIST_JSON: &str = "\
With a node's configuration, it lists all backups at its backup.url instead (offline).
JSON: {\"backups\": [{\"name\", \"time_ms\", \"bytes\", \"index\", \"cluster_id\", \"node_id\", \"missing\": bool,
      \"fault\": why its last verification failed, \"unflushed\": why it is incomplete; each or null}]}, newest first";
const VERIFY_JSON: &str = "\
With a node's configuration, it runs locally, in TMPDIR (offline).
The exit code is 1 if the backup cannot be restored, or if a file is missing.
JSON: {\"name\", \"collections\", \"segments\", \"files\", \"missing_files\", \"examples\": [file]}";
const RESTORE_JSON: &str = "\
Stop the old cluster. Run the same command on every node, and then start them all. Nodes that restored different backups
print different cluster ids and refuse each other. Old data is kept in DIR/replaced-<time>.
If the newest backup is incomplete, or the object store lacks files of it, it is restored only if you name it.
Users, roles, grants, passwords and operators that were removed after the backup stay removed.
Collections and partitions that were created or undropped after the backup are lost, with their rows.
JSON: {\"name\", \"removals\", \"data_dir\", \"node_id\", \"cluster_id\", \"index\",
      \"replaced\": the old data or null}";
const SKIP_JSON: &str = "\
A restored cluster that cannot replay the WAL assigns no channel, and `roostctl problems` says why. After this command,
the inserts and deletes after the backup are lost, and those that an incomplete backup has not flushed.
JSON: {\"kind\": \"wal\", \"name\", \"done\"}";
const TAKE_OVER_JSON: &str = "\
A restored cluster that finds no marker of the old one in the object store assigns no channel. Rows are lost if another
cluster still uses the same WAL, or if the clocks are behind the old cluster's timestamps.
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
        /// Name of the backup; default: the newest
        name: Option<String>,
        #[command(flatten)]
        files: ConfigFiles,
    },
    /// Create the data of one member of a new cluster from a backup (offline)
    #[command(after_help = RESTORE_JSON)]
    Restore {
        /// Name of the backup; default: the newest
        name: Option<String>,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Let a restored cluster go on without the part of Milvus' WAL that it cannot replay
    #[command(after_help = SKIP_JSON)]
    SkipWal,
    /// Let a restored cluster use Milvus' WAL although it cannot tell that the old cluster is gone
    #[command(after_help = TAKE_OVER_JSON)]
    TakeOver,
    /// Remove a backup before it expires, so that its files can be garbage-collected
    #[command(after_help = REMOVE_JSON)]
    Remove { name: String },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Now => ctx.output.print(&backup_now(ctx).await?),
        Command::List { files } if !files.is_set() => {
            let ListBackupsResponse { backups, missing, .. } = list_backups(ctx).await?;
            let to_view =
                |backup: Backup| BackupView { missing: missing.contains(&backup.name), ..BackupView::from(backup) };
            ctx.output.print(&BackupList { backups: backups.into_iter().map(to_view).collect() })
        }
        Command::List { files } => {
            let (backups, unreadable) =
                open_store(&files.load(None, None)?).await?.backups().await.map_err(to_error)?;
            for reason in &unreadable {
                warn(reason);
            }
            ctx.output.print(&BackupList { backups: backups.into_iter().map(BackupView::from).collect() })
        }
        Command::Verify { name, files } if !files.is_set() => {
            print_verification(ctx, verify_on_leader(ctx, name).await?)
        }
        Command::Verify { name, files } => {
            print_verification(ctx, verify_offline(&files.load(None, None)?, name).await?)
        }
        Command::Restore { name, node } => restore(ctx, name, &node).await,
        Command::SkipWal => skip_wal(ctx).await,
        Command::TakeOver => take_over(ctx).await,
        Command::Remove { name } => {
            confirm(ctx.yes, &format!("Remove backup {}?", one_line(&name)))?;
            let session = ctx.dialer.with_leader().await?;
            let request = RemoveBackupRequest { name: name.clone() };
            session.call(request, async |channel, req| client(channel).remove_backup(req).await).await?;
            ctx.output.print(&DoneReport { kind: "backup", name: &name, done: "removed" })
        }
    }
}

fn client(channel: AuthChannel) -> BackupsClient<AuthChannel> {
    BackupsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

fn to_error(reason: impl ToString) -> CtlError {
    CtlError::Failed(one_line(&reason.to_string()))
}

/// Makes an idempotent call and retries it until the timeout, so that it survives a node failure.
async fn call_with_retry<Q: Clone, A, F>(
    ctx: &Context,
    message: Q,
    rpc: impl Fn(BackupsClient<AuthChannel>, Request<Q>) -> F,
) -> Result<A, CtlError>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let deadline = Instant::now() + ctx.dialer.timeout;
    loop {
        let session = ctx.dialer.with_leader_until(deadline).await?;
        let call = async |channel, request| match rpc(client(channel), request).await {
            Err(status) if is_transient(&status) && limits::may_retry(deadline) => Ok(Response::new(None)),
            response => response.map(|response| response.map(Some)),
        };
        match session.call(message.clone(), call).await? {
            Some(response) => return Ok(response),
            None => sleep(limits::CTL_RETRY_DELAY).await,
        }
    }
}

fn is_transient(status: &Status) -> bool {
    status.code() == tonic::Code::Unavailable || super::exit::is_transport(status)
}

async fn list_backups(ctx: &Context) -> Result<ListBackupsResponse, CtlError> {
    call_with_retry(ctx, ListBackupsRequest {}, async |mut client, req| client.list_backups(req).await).await
}

/// Starts a backup and polls for it. A backup's name holds a per-cluster tag (`series`) and a sequence number.
async fn backup_now(ctx: &Context) -> Result<BackupView, CtlError> {
    let request = StartBackupRequest {};
    let min_number =
        call_with_retry(ctx, request, async |mut client, req| client.start_backup(req).await).await?.number;
    loop {
        let ListBackupsResponse { backups, book: state, .. } = list_backups(ctx).await?;
        let state = state.unwrap_or_default();
        let is_requested = |(series, number): (&str, u64)| series == state.series && number >= min_number;
        if let Some(backup) = backups.into_iter().rfind(|backup| parse_name(&backup.name).is_some_and(is_requested)) {
            return Ok(BackupView::from(backup));
        }
        if state.failed_number >= min_number && !state.failure.is_empty() {
            return Err(to_error(format!("the backup has failed: {}", state.failure)));
        }
        // `wanted` is the backup number that an operator waits for, or 0 once no request is pending.
        if state.wanted == 0 {
            return Err(to_error("the backup was removed at once".to_owned()));
        }
        sleep(limits::CTL_RETRY_DELAY).await;
    }
}

/// Polls until the verification ends. The random `ticket` makes all polls refer to the same verification.
async fn verify_on_leader(ctx: &Context, name: Option<String>) -> Result<Verification, CtlError> {
    let request = VerifyBackupRequest { name: name.unwrap_or_default(), ticket: random() };
    loop {
        let rpc = call_with_retry(ctx, request.clone(), async |mut client, req| client.verify_backup(req).await);
        match rpc.await?.verification {
            Some(verification) => return Ok(verification),
            None => sleep(limits::CTL_RETRY_DELAY).await,
        }
    }
}

async fn verify_offline(config: &Config, name: Option<String>) -> Result<Verification, CtlError> {
    let store = open_store(config).await?;
    let backup = find_backup(&store, name).await?;
    let dir = std::env::temp_dir().join(format!("roost-verify-{:016x}", random()));
    backup_store::verify(config, &store, &backup, ScratchDir::new(dir, None).map_err(to_error)?).await.map_err(to_error)
}

fn random() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

fn print_verification(ctx: &Context, result: Verification) -> Result<(), CtlError> {
    ctx.output.print(&result)?;
    match result.missing_files {
        0 => Ok(()),
        count => Err(to_error(format!("the object store lacks {count} files of backup {}", result.name))),
    }
}

async fn open_store(config: &Config) -> Result<BackupStore, CtlError> {
    BackupStore::open(config).await.map_err(to_error)
}

async fn find_backup(store: &BackupStore, name: Option<String>) -> Result<Backup, CtlError> {
    if let Some(name) = name {
        return store.backup(&name).await.map_err(to_error);
    }
    let (backups, unreadable) = store.backups().await.map_err(to_error)?;
    match unreadable.first() {
        Some(reason) => Err(to_error(format!("{reason}. It may be the newest backup: name the one you mean"))),
        None => store.newest(&backups).await.cloned().map_err(to_error),
    }
}

async fn restore(ctx: &Context, name: Option<String>, node: &NodeArgs) -> Result<(), CtlError> {
    let config = node.load_config()?;
    let target = node.target_from_config(&config)?;
    let store = open_store(&config).await?;
    let is_explicit = name.is_some();
    let backup = find_backup(&store, name).await?;
    check_complete(&backup, is_explicit)?;
    let removals = store.removals_after(&backup).await.map_err(to_error)?;
    target.confirm(ctx)?;
    check_files(&config, &store, &backup, &target.data_dir, is_explicit).await?;
    let scratch = create_scratch_dir(&target.data_dir)?;
    store.download(&backup, &scratch.file()).await.map_err(to_error)?;
    let node = target.restore(&scratch.file(), &removals)?;
    ctx.output.print(&RestoreReport { name: backup.name, removals: removals.len(), node })
}

/// Rejects an incomplete backup unless the operator named it.
fn check_complete(Backup { name, unflushed, .. }: &Backup, is_explicit: bool) -> Result<(), CtlError> {
    if unflushed.is_empty() {
        return Ok(());
    }
    let risk = format!("backup {name} is incomplete, so some writes before it are only in the WAL: {unflushed}");
    if !is_explicit {
        return Err(to_error(format!("{risk}. Name it to restore it anyway, or see `roostctl backup list`")));
    }
    warn(&one_line(&risk));
    Ok(())
}

/// Rejects a backup with missing files unless the operator named it. An automatic fallback could differ between nodes.
async fn check_files(
    config: &Config,
    store: &BackupStore,
    backup: &Backup,
    dir: &Path,
    is_explicit: bool,
) -> Result<(), CtlError> {
    let name = &backup.name;
    match backup_store::verify(config, store, backup, create_scratch_dir(dir)?).await {
        Ok(Verification { missing_files: 0, .. }) => {}
        Ok(Verification { missing_files, .. }) if is_explicit => {
            warn(&format!(
                "the object store lacks {missing_files} files of backup {name}: their collections cannot load"
            ));
        }
        Ok(Verification { missing_files, .. }) => {
            return Err(to_error(format!(
                "the object store lacks {missing_files} files of the newest backup, {name}: find a complete one with \
                 `roostctl backup verify NAME`, and name the one you mean"
            )));
        }
        Err(error) => warn(&format!("the files of backup {name} are not checked: {}", one_line(&error.to_string()))),
    }
    Ok(())
}

/// Returns the data loss that skipping the WAL causes. The WAL is skipped only if that equals `accepted_loss`.
async fn send_skip_wal(ctx: &Context, accepted_loss: String) -> Result<String, CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = SkipWalRequest { accepted_loss };
    Ok(session.call(request, async |channel, req| super::data::client(channel).skip_wal(req).await).await?.loss)
}

async fn skip_wal(ctx: &Context) -> Result<(), CtlError> {
    let loss = send_skip_wal(ctx, String::new()).await?;
    if loss.is_empty() {
        return Err(to_error("no part of the WAL needs to be skipped".to_owned()));
    }
    let question = "Go on without the inserts and deletes that the backup has not flushed?";
    confirm(ctx.yes, &format!("{}. {question}", one_line(&loss)))?;
    let current_loss = send_skip_wal(ctx, loss.clone()).await?;
    if !current_loss.is_empty() && current_loss != loss {
        return Err(to_error(format!("nothing was skipped, because the reason has changed: {current_loss}")));
    }
    let done = DoneReport { kind: "wal", name: "milvus", done: "skipped" };
    ctx.output.print(&done.with_text("streaming nodes may take channels now".to_owned()))
}

async fn take_over(ctx: &Context) -> Result<(), CtlError> {
    confirm(ctx.yes, "Is it certain that no other cluster uses this WAL, and that the clocks are right?")?;
    let session = ctx.dialer.with_leader().await?;
    let call = async |channel, req| super::data::client(channel).take_over_wal(req).await;
    session.call(TakeOverWalRequest {}, call).await?;
    let done = DoneReport { kind: "wal", name: "milvus", done: "taken over" };
    ctx.output.print(&done.with_text("streaming nodes may take channels now".to_owned()))
}
