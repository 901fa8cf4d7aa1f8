//! `roostctl snapshot save|restore|status|trigger`: manages Raft snapshots. `restore` works offline, on a stopped node.

mod expiry;
pub(crate) mod file;
pub(crate) mod restore;
mod risks;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use roost_raft::snapshot::SnapshotFile;
use roost_state_machine::pb::admin::snapshot_save_chunk::Part;
use roost_state_machine::pb::admin::{
    SnapshotBegin, SnapshotEnd, SnapshotSaveChunk, SnapshotSaveRequest, SnapshotStatusRequest, SnapshotStatusResponse,
    SnapshotTriggerRequest, SnapshotTriggerResponse,
};
use serde::Serialize;

use self::expiry::complete_until_ms;
use self::file::PartialFile;
use self::restore::{NodeArgs, create_scratch_dir};
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, format_pairs, note, or_dash, warn};
use super::session::{CtlSession, ResponseStream};
use super::view::hex;

const SAVE_JSON: &str = "\
The data is written to FILE.partial, which is renamed to FILE once it is complete, verified and synced. --timeout limits
each wait for the node, not the whole transfer. Unlike a backup, a snapshot keeps no files in the object store: it is
complete only for object_storage.gc_drop_tolerance_ms, or for a database's shorter history.
JSON: {\"file\", \"bytes\", \"blake3\", \"node_id\", \"cluster_id\", \"index\", \"term\", \"state_hash\",
       \"complete_until_ms\", \"may_be_stale\": bool}";
const RESTORE_JSON: &str = "\
Run this command once for each member of the new cluster, with the same FILE and the same members. Then start the nodes.
The restored cluster gets a new cluster id. Its ids and revisions skip ahead, so that they never equal those of the old
cluster. A directory in use is refused. Old data is kept in DIR/replaced-<time>.
With a node's configuration, it applies the later removals of access from backup.url, and looks for the files.
JSON: {\"data_dir\", \"node_id\", \"cluster_id\", \"index\", \"replaced\": folder with the old data or null}";
const STATUS_JSON: &str = "\
JSON: {\"node_id\", \"index\", \"term\", \"first_log_index\", \"last_log_index\", \"applied_index\"}
      index 0: no snapshot
With FILE: {\"file\", \"cluster_id\" or null, \"node_id\", \"index\", \"term\", \"members\": [id], \"rows\",
            \"state_hash\", \"complete_until_ms\"}";
const TRIGGER_JSON: &str = "JSON: {\"node_id\", \"index\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Save a consistent snapshot of a node to a file
    #[command(after_help = SAVE_JSON)]
    Save {
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Replace FILE if it exists
        #[arg(long)]
        force: bool,
        /// Save what the node has if it reaches no quorum, although that may lack the latest writes
        #[arg(long)]
        stale: bool,
    },
    /// Create the data directory of one member of a new cluster from a snapshot file (offline)
    #[command(after_help = RESTORE_JSON)]
    Restore(RestoreArgs),
    /// Show a node's newest snapshot and the range of its Raft log, or check a snapshot file (offline)
    #[command(after_help = STATUS_JSON)]
    Status {
        /// A file written by `snapshot save`, to be read completely and verified
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Build a snapshot on a node now, so that its Raft log can be purged
    #[command(after_help = TRIGGER_JSON)]
    Trigger,
}

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// A file written by `snapshot save`
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    pub node: NodeArgs,
    /// Restore it although removed access may come back, or rows or files may be missing
    #[arg(long)]
    pub force: bool,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::Save { file, force, stale } => save(ctx, &file, force, stale).await,
        Command::Restore(args) => restore(ctx, &args).await,
        Command::Status { file: None } => status(ctx).await,
        Command::Status { file: Some(file) } => verify_file(ctx, &file),
        Command::Trigger => trigger(ctx).await,
    }
}

async fn restore(ctx: &Context, args: &RestoreArgs) -> Result<(), CtlError> {
    let file = &args.file;
    let (target, config) = args.node.target()?;
    let header = SnapshotFile::verify(file).map_err(|error| CtlError::io(file.display(), &error))?.header;
    let index = header.last_log_id.map_or(0, |id| id.index());
    target.confirm(ctx)?;
    let removals = match &config {
        Some(config) => risks::later_removals(config, file, index).await,
        None => Ok(None),
    };
    let removals = removals.inspect_err(|reason| warn(&one_line(reason))).unwrap_or_default();
    let risks = risks::find(config.as_ref(), file, create_scratch_dir(&target.data_dir)?, removals.is_some()).await;
    if !risks.is_empty() && !args.force {
        let risks = one_line(&risks.join("; "));
        return Err(CtlError::Failed(format!("{}: {risks}. Use --force to restore it anyway", file.display())));
    }
    for risk in &risks {
        warn(&one_line(risk));
    }
    if removals.is_none() {
        note("root gets the password that it had in the snapshot");
    }
    ctx.output.print(&target.restore(file, &removals.unwrap_or_default())?)
}

async fn save(ctx: &Context, target: &Path, force: bool, allows_stale: bool) -> Result<(), CtlError> {
    let mut file = PartialFile::create(target, force)?;
    let (begin, end) = download(ctx, &ctx.dialer.any_node().await?, &mut |data| file.write(data)).await?;
    if begin.may_be_stale {
        let risk = format!("node {} reached no quorum, so the snapshot may lack the latest writes", begin.node_id);
        if !allows_stale {
            return Err(CtlError::NoLeader(format!("{risk}. Use --stale to save it anyway")));
        }
        warn(&risk);
    }
    let checksum = file.finish(end.bytes, &end.blake3, |partial| SnapshotFile::verify(partial).map(drop))?;
    ctx.output.print(&SavedSnapshot::new(target, end.bytes, &checksum, begin))
}

/// Streams a new snapshot from the session's node, and passes each chunk to `write`.
pub async fn download(
    ctx: &Context,
    session: &CtlSession,
    write: &mut dyn FnMut(&[u8]) -> Result<(), CtlError>,
) -> Result<(SnapshotBegin, SnapshotEnd), CtlError> {
    let rpc = session.open_stream(SnapshotSaveRequest {}, Some(ctx.dialer.timeout), async |mut client, req| {
        client.snapshot_save(req).await
    });
    let mut stream = rpc.await?;
    let node = &session.node;
    let Some(Part::Begin(begin)) = next_part(&mut stream).await? else {
        return Err(CtlError::Failed(format!("{node}: the stream does not begin with a snapshot header")));
    };
    let mut bytes = 0;
    loop {
        match next_part(&mut stream).await? {
            Some(Part::Data(data)) => {
                write(&data)?;
                bytes += data.len();
            }
            Some(Part::End(end)) => return Ok((begin, end)),
            Some(Part::Begin(_)) | None => {
                return Err(CtlError::Failed(format!("{node}: the stream ended early, after {bytes} bytes")));
            }
        }
    }
}

async fn next_part(stream: &mut ResponseStream<SnapshotSaveChunk>) -> Result<Option<Part>, CtlError> {
    Ok(stream.next().await?.and_then(|chunk| chunk.part))
}

#[derive(Debug, Serialize)]
struct SavedSnapshot {
    file: String,
    bytes: u64,
    blake3: String,
    node_id: u64,
    cluster_id: String,
    index: u64,
    term: u64,
    state_hash: String,
    complete_until_ms: Option<u64>,
    may_be_stale: bool,
}

impl SavedSnapshot {
    fn new(target: &Path, bytes: u64, checksum: &blake3::Hash, begin: SnapshotBegin) -> Self {
        SavedSnapshot {
            file: target.display().to_string(),
            bytes,
            blake3: checksum.to_hex().to_string(),
            node_id: begin.node_id,
            cluster_id: begin.cluster_id,
            index: begin.index,
            term: begin.term,
            state_hash: hex(&begin.state_hash),
            complete_until_ms: complete_until_ms(target),
            may_be_stale: begin.may_be_stale,
        }
    }
}

impl Report for SavedSnapshot {
    fn table(&self) -> String {
        format_pairs(&[
            ("file", self.file.clone()),
            ("bytes", self.bytes.to_string()),
            ("blake3", self.blake3.clone()),
            ("node", self.node_id.to_string()),
            ("cluster", self.cluster_id.clone()),
            ("index", self.index.to_string()),
            ("term", self.term.to_string()),
            ("state_hash", self.state_hash.clone()),
            expiry::describe(self.complete_until_ms),
        ])
    }
}

async fn status(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(SnapshotStatusRequest {}, async |mut client, req| client.snapshot_status(req).await);
    ctx.output.print(&rpc.await?)
}

impl Report for SnapshotStatusResponse {
    fn table(&self) -> String {
        let snapshot = match self.index {
            0 => "none".to_owned(),
            index => format!("up to {index} of term {}", self.term),
        };
        format_pairs(&[
            ("node", self.node_id.to_string()),
            ("snapshot", snapshot),
            ("log", format!("{} to {}", self.first_log_index, self.last_log_index)),
            ("applied", self.applied_index.to_string()),
        ])
    }
}

fn verify_file(ctx: &Context, file: &Path) -> Result<(), CtlError> {
    let snapshot = SnapshotFile::verify(file).map_err(|error| CtlError::io(file.display(), &error))?;
    ctx.output.print(&VerifiedSnapshot::from(snapshot))
}

/// The content of a complete, undamaged snapshot file.
#[derive(Debug, Serialize)]
struct VerifiedSnapshot {
    file: String,
    cluster_id: Option<String>,
    node_id: u64,
    index: u64,
    term: u64,
    members: Vec<u64>,
    rows: u64,
    state_hash: String,
    complete_until_ms: Option<u64>,
}

impl From<SnapshotFile> for VerifiedSnapshot {
    fn from(SnapshotFile { path, header, rows, .. }: SnapshotFile) -> Self {
        VerifiedSnapshot {
            file: path.display().to_string(),
            cluster_id: header.cluster_id.map(|id| id.to_string()),
            node_id: header.node_id,
            index: header.last_log_id.map_or(0, |id| id.index()),
            term: header.last_log_id.map_or(0, |id| **id.committed_leader_id()),
            members: header.membership.membership().nodes().map(|(id, _)| *id).collect(),
            rows,
            state_hash: header.hash.to_string(),
            complete_until_ms: complete_until_ms(&path),
        }
    }
}

impl Report for VerifiedSnapshot {
    fn table(&self) -> String {
        let members: Vec<String> = self.members.iter().map(u64::to_string).collect();
        format_pairs(&[
            ("file", format!("{}: complete and undamaged", self.file)),
            ("cluster", or_dash(self.cluster_id.as_ref())),
            ("node", self.node_id.to_string()),
            ("index", self.index.to_string()),
            ("term", self.term.to_string()),
            ("members", members.join(", ")),
            ("rows", self.rows.to_string()),
            ("state_hash", self.state_hash.clone()),
            expiry::describe(self.complete_until_ms),
        ])
    }
}

async fn trigger(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let rpc = session.call_admin(SnapshotTriggerRequest {}, async |mut client, req| client.snapshot_trigger(req).await);
    ctx.output.print(&rpc.await?)
}

impl Report for SnapshotTriggerResponse {
    fn table(&self) -> String {
        format!("node {} has a snapshot up to {}", self.node_id, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_snapshot_as_json() {
        let begin = SnapshotBegin { node_id: 2, index: 9, term: 3, state_hash: vec![0xab], ..Default::default() };
        let saved = SavedSnapshot::new(Path::new("/b/file"), 3, &blake3::hash(b"abc"), begin);
        let json = serde_json::to_value(&saved).unwrap();
        assert_eq!((json["file"].as_str(), json["index"].as_u64()), (Some("/b/file"), Some(9)));
        assert_eq!(json["state_hash"], "ab");
        assert_eq!(json["blake3"], blake3::hash(b"abc").to_hex().as_str());
    }

    #[test]
    fn a_missing_snapshot_is_shown_as_none() {
        let none = SnapshotStatusResponse { node_id: 1, first_log_index: 1, ..Default::default() };
        assert!(none.table().contains("snapshot: none"), "{}", none.table());
    }
}
