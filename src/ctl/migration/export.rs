//! `roostctl export milvus`: converts a snapshot of the running cluster into Milvus' etcd keys, which `target` writes.

use std::io::{BufReader, Seek, Write};

use roost_cluster::raft_node::numeric_cluster_id;
use roost_migration::source::{KeySorter, SnapshotState, SortedKeys, temporary_file};
use roost_migration::{KvSink, MigrationReport};
use roost_state_machine::pb::admin::SnapshotBegin;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::migration;

use super::api::{MigrationApi, MigrationRpc};
use super::etcd_args::{self, EtcdLoginArgs};
use super::file_error;
use super::summary::{MigrationResult, MigrationSummary};
use super::target::{EtcdContent, ExportTarget};
use crate::confirm::confirm;
use crate::connect::Endpoint;
use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::{DoneReport, note, warn};
use crate::{config, snapshot};

pub const ABOUT: &str = "\
Write the cluster's metadata into an etcd, so that the coordinators of Milvus can go on with it.

The etcd must have no keys of this cluster. Stop all clients and all processes of Milvus first, because later changes
are not exported. A dry run works beside them and changes nothing.

No process of Milvus starts on the etcd until the export is complete and verified. Repeat the command to continue after
a break. Roost keeps its metadata, but serves nothing until `roostctl export undo`.";

const UNFINISHED_HINT: &str = "\
the export has not ended: repeat the command to continue it. The cluster serves nothing; if it stays with Roost, \
use `roostctl export undo`, and then `roostctl gc release`";

#[derive(clap::Args, Debug)]
pub struct ExportMilvusArgs {
    /// Client addresses of the etcd for Milvus
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    etcd: Vec<Endpoint>,
    /// Only report what an export would do
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    login: EtcdLoginArgs,
}

pub async fn run(ctx: &Context, args: ExportMilvusArgs) -> Result<(), CtlError> {
    let mut client = args.login.client(ctx, args.etcd)?;
    let root_path = &config::get_value(ctx, "etcd.root_path").await?;
    let etcd_id = etcd_args::fetch_header(&mut client, root_path).await?.cluster_id;
    let mut etcd = ExportTarget::new(client, root_path);
    let content = etcd.content().await?;
    let Export { keys, cluster_id, mut summary } = Export::from_cluster(ctx, &etcd).await?;
    if etcd_id == numeric_cluster_id(&cluster_id) {
        return Err(CtlError::Usage(format!("{} is this Roost cluster itself: name a real etcd", etcd.describe())));
    }
    if matches!(content, EtcdContent::Keys(_)) && summary.error().is_none() && etcd.has_export(&keys).await? {
        // An earlier run completed the export, but `export undo` may have reopened the cluster since, so close it.
        if !args.dry_run {
            MigrationApi::new(&ctx.dialer).call(MigrationRpc::PrepareExport).await?;
            check_unchanged(ctx, &etcd).await.inspect_err(|_| note(UNFINISHED_HINT))?;
        }
        return summary.print(ctx, MigrationResult::DoneBefore);
    }
    if let Some(conflict) = etcd.conflict(&content, &cluster_id) {
        summary.report.refusals.add(conflict);
    }
    if let Some(failure) = summary.error() {
        return summary.print_and_fail(ctx, failure);
    }
    etcd.warn_about_limits(&keys, matches!(content, EtcdContent::Unfinished(_))).await?;
    if args.dry_run {
        return summary.print(ctx, MigrationResult::Checked);
    }
    drop(keys);
    confirm_discarded(ctx, &summary.report)?;
    let api = MigrationApi::new(&ctx.dialer);
    let closed_index = api.call(MigrationRpc::PrepareExport).await?.closed_index;
    let result = write(ctx, &api, &mut etcd, &content, closed_index).await;
    result.inspect_err(|_| note(UNFINISHED_HINT))?.print(ctx, MigrationResult::Done)
}

fn confirm_discarded(ctx: &Context, report: &MigrationReport) -> Result<(), CtlError> {
    if report.discarded.is_empty() {
        return Ok(());
    }
    for line in &report.discarded.lines {
        warn(&one_line(line));
    }
    confirm(ctx.yes, "Give up these snapshots and dropped collections?")
}

async fn check_unchanged(ctx: &Context, etcd: &ExportTarget<'_>) -> Result<(), CtlError> {
    let Export { keys, .. } = Export::from_cluster(ctx, etcd).await?;
    if etcd.has_export(&keys).await? {
        Ok(())
    } else {
        Err(CtlError::Failed("the cluster has just changed: export it to an empty etcd".to_owned()))
    }
}

pub async fn undo(ctx: &Context) -> Result<(), CtlError> {
    warn(
        "a Milvus that starts on the exported keys would delete this cluster's newer files: delete those keys, or \
         run `roostctl import milvus --fence --etcd HOST:PORT`",
    );
    confirm(ctx.yes, "Has Milvus written nothing since the export, and can it no longer start on those keys?")?;
    MigrationApi::new(&ctx.dialer).call(MigrationRpc::Reopen).await?;
    let message = "the cluster serves again; its garbage collection waits for `roostctl gc release`".to_owned();
    ctx.output.print(&DoneReport { kind: "export", name: "milvus", done: "undone" }.with_text(message))
}

/// Exports a fresh snapshot: until the cluster was closed, GC could delete files that the earlier snapshot references.
async fn write(
    ctx: &Context,
    api: &MigrationApi<'_>,
    etcd: &mut ExportTarget<'_>,
    content: &EtcdContent,
    closed_index: u64,
) -> Result<MigrationSummary, CtlError> {
    let Export { keys, cluster_id, mut summary } = Export::from_cluster(ctx, etcd).await?;
    if let Some(failure) = summary.error() {
        return Err(failure);
    }
    let guard = etcd.write(&keys, content, &cluster_id).await?;
    // This call fails if a Milvus process has registered with Roost in the meantime.
    if api.call(MigrationRpc::PrepareExport).await?.closed_index != closed_index {
        return Err(CtlError::Failed("the export was undone meanwhile, so it may lack changes".to_owned()));
    }
    etcd.release(&keys, &guard).await?;
    summary.resumed = matches!(content, EtcdContent::Unfinished(_));
    Ok(summary)
}

/// Milvus' keys for one snapshot.
struct Export {
    keys: SortedKeys,
    cluster_id: String,
    summary: MigrationSummary,
}

impl Export {
    async fn from_cluster(ctx: &Context, etcd: &ExportTarget<'_>) -> Result<Self, CtlError> {
        let (state, snapshot) = download(ctx).await?;
        let (keys, report) = convert(state, etcd.root_path)?;
        let summary = MigrationSummary::new(etcd.describe(), etcd.root_path, &keys, report);
        Ok(Export { keys, cluster_id: snapshot.cluster_id, summary })
    }
}

async fn download(ctx: &Context) -> Result<(SnapshotState, SnapshotBegin), CtlError> {
    let mut file = temporary_file().map_err(file_error)?;
    let to_error = |error| CtlError::io(format_args!("the snapshot in {}", std::env::temp_dir().display()), &error);
    let session = ctx.dialer.with_leader().await?;
    let (begin, _) = snapshot::download(ctx, &session, &mut |data| file.write_all(data).map_err(to_error)).await?;
    if begin.may_be_stale {
        return Err(CtlError::NoLeader(format!("{} reached no quorum, and may lack the latest writes", session.node)));
    }
    file.rewind().map_err(to_error)?;
    Ok((SnapshotState::read(&mut BufReader::new(file)).map_err(to_error)?, begin))
}

fn convert(state: SnapshotState, root_path: &str) -> Result<(SortedKeys, MigrationReport), CtlError> {
    if migration::current(&state).map_err(file_error)?.is_in_progress() {
        return Err(CtlError::Failed("an import is open, so the cluster has nothing to export".to_owned()));
    }
    let mut sorter = KeySorter::new().map_err(file_error)?;
    let mut write = |(key, value): (Vec<u8>, Vec<u8>)| sorter.put(&key, &value);
    let report = roost_migration::export(&View::new(&state), &mut KvSink::new(root_path, &mut write))?;
    drop(state);
    Ok((sorter.finish().map_err(file_error)?, report))
}
