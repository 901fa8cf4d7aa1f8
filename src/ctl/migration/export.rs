//! `roostctl export milvus`: makes Milvus' keys of a snapshot of the running cluster. `target` writes them.

use std::io::{BufReader, Seek, Write};

use roost_core::cluster::replica::cluster_number;
use roost_core::pb::admin::SnapshotBegin;
use roost_core::state::{View, migration};
use roost_migration::source::{SortedKeys, Sorter, State, temporary_file};
use roost_migration::{Report, Target};

use super::calls::{Call, Calls};
use super::etcd_args::{self, Login};
use super::of_file;
use super::summary::{Outcome, Summary};
use super::target::{Content, Etcd};
use crate::confirm::confirm;
use crate::connect::Endpoint;
use crate::exit::Failure;
use crate::output::{Done, note, warn};
use crate::{Context, config, snapshot};

pub const ABOUT: &str = "\
Write the cluster's metadata into an etcd, so that the coordinators of Milvus can go on with it.

The etcd must have no keys of this cluster. Stop all clients and all processes of Milvus first, because later changes
are not exported. A dry run works beside them and changes nothing.

No process of Milvus starts on the etcd until the export is complete and verified. Repeat the command to continue after
a break. Roost keeps its metadata, but serves nothing until `roostctl export undo`.";

const UNFINISHED: &str = "\
the export has not ended: repeat the command to continue it. The cluster serves nothing; if it stays with Roost, \
use `roostctl export undo`, and then `roostctl gc release`";

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Client addresses of the etcd for Milvus
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    etcd: Vec<Endpoint>,
    /// Only report what an export would do
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    login: Login,
}

pub async fn run(context: &Context, args: Args) -> Result<(), Failure> {
    let mut store = args.login.store(context, args.etcd)?;
    let root_path = &config::value(context, "etcd.root_path").await?;
    let etcd_id = etcd_args::header(&mut store, root_path).await?.cluster_id;
    let mut etcd = Etcd::new(store, root_path);
    let content = etcd.content().await?;
    let Export { keys, cluster_id, mut summary } = Export::of_cluster(context, &etcd).await?;
    if etcd_id == cluster_number(&cluster_id) {
        return Err(Failure::Usage(format!("{} is this Roost cluster itself: name a real etcd", etcd.describe())));
    }
    if matches!(content, Content::Keys(_)) && summary.refusal().is_none() && etcd.has_export(&keys).await? {
        // The cluster may have been reopened since.
        if !args.dry_run {
            close(&Calls::new(&context.dialer)).await?;
            check_unchanged(context, &etcd).await.inspect_err(|_| note(UNFINISHED))?;
        }
        return summary.print(context, Outcome::DoneBefore);
    }
    if let Some(obstacle) = etcd.obstacle(&content, &cluster_id) {
        summary.report.refusals.add(obstacle);
    }
    if let Some(failure) = summary.refusal() {
        return summary.refuse(context, failure);
    }
    etcd.warn_of_limits(&keys, matches!(content, Content::Unfinished(_))).await?;
    if args.dry_run {
        return summary.print(context, Outcome::Checked);
    }
    drop(keys);
    let calls = Calls::new(&context.dialer);
    let closed_index = close(&calls).await?;
    let written = write(context, &calls, &mut etcd, &content, closed_index).await;
    written.inspect_err(|_| note(UNFINISHED))?.print(context, Outcome::Done)
}

async fn check_unchanged(context: &Context, etcd: &Etcd<'_>) -> Result<(), Failure> {
    let Export { keys, .. } = Export::of_cluster(context, etcd).await?;
    match etcd.has_export(&keys).await? {
        true => Ok(()),
        false => Err(Failure::Failed("the cluster has just changed: export it to an empty etcd".to_owned())),
    }
}

/// Returns the log entry since which the cluster is closed.
async fn close(calls: &Calls<'_>) -> Result<u64, Failure> {
    let closed_index = calls.make(Call::PrepareExport).await?.closed_index;
    if closed_index == 0 {
        warn("the cluster's apply version is too old to close it: stop Roost before Milvus starts");
    }
    Ok(closed_index)
}

pub async fn undo(context: &Context) -> Result<(), Failure> {
    confirm(
        context.yes,
        "Have all processes of Milvus that used the exported metadata stopped, with nothing written?",
    )?;
    Calls::new(&context.dialer).make(Call::Reopen).await?;
    warn("delete the exported keys: a Milvus that starts on them would delete this cluster's newer files");
    let sentence = "the cluster serves again; its garbage collection waits for `roostctl gc release`".to_owned();
    context.output.print(&Done { kind: "export", name: "milvus", done: "undone" }.worded(sentence))
}

/// Takes a new snapshot, because garbage collection may have deleted files of the first one before it was held back.
async fn write(
    context: &Context,
    calls: &Calls<'_>,
    etcd: &mut Etcd<'_>,
    found: &Content,
    closed_index: u64,
) -> Result<Summary, Failure> {
    let Export { keys, cluster_id, mut summary } = Export::of_cluster(context, etcd).await?;
    if let Some(failure) = summary.refusal() {
        return Err(failure);
    }
    let guard = etcd.write(&keys, found, &cluster_id).await?;
    // This fails if a process of Milvus has registered at Roost in the meantime.
    if calls.make(Call::PrepareExport).await?.closed_index != closed_index {
        return Err(Failure::Failed("the export was undone meanwhile, so it may lack changes".to_owned()));
    }
    etcd.release(&keys, &guard).await?;
    summary.resumed = matches!(found, Content::Unfinished(_));
    Ok(summary)
}

/// Milvus' keys for one snapshot.
struct Export {
    keys: SortedKeys,
    cluster_id: String,
    summary: Summary,
}

impl Export {
    async fn of_cluster(context: &Context, etcd: &Etcd<'_>) -> Result<Self, Failure> {
        let (state, snapshot) = download(context).await?;
        let (keys, report) = convert(state, etcd.root_path)?;
        let summary = Summary::new(etcd.describe(), etcd.root_path, &keys, report);
        Ok(Export { keys, cluster_id: snapshot.cluster_id, summary })
    }
}

async fn download(context: &Context) -> Result<(State, SnapshotBegin), Failure> {
    let mut file = temporary_file().map_err(of_file)?;
    let failed = |error| Failure::io(format_args!("the snapshot in {}", std::env::temp_dir().display()), &error);
    let session = context.dialer.with_leader().await?;
    let (begin, _) = snapshot::download(context, &session, &mut |data| file.write_all(data).map_err(failed)).await?;
    if begin.may_be_stale {
        return Err(Failure::NoLeader(format!("{} reached no quorum, and may lack the latest writes", session.node)));
    }
    file.rewind().map_err(failed)?;
    Ok((State::read(&mut BufReader::new(file)).map_err(failed)?, begin))
}

fn convert(state: State, root_path: &str) -> Result<(SortedKeys, Report), Failure> {
    if migration::import(&state).map_err(of_file)?.is_open() {
        return Err(Failure::Failed("an import is open, so the cluster has nothing to export".to_owned()));
    }
    let mut sorter = Sorter::new().map_err(of_file)?;
    let mut write = |(key, value): (Vec<u8>, Vec<u8>)| sorter.put(&key, &value);
    let report = roost_migration::export(&View::new(&state), &mut Target::new(root_path, &mut write))?;
    drop(state);
    Ok((sorter.finish().map_err(of_file)?, report))
}
