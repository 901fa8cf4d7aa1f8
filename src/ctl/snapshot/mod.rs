//! `roostctl snapshot save|restore|status|trigger`. `restore` works offline, on a stopped node's directory.

mod expiry;
pub(crate) mod file;
pub(crate) mod restore;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use roost_raft::snapshot::SnapshotFile;
use serde::Serialize;

use self::expiry::complete_until_ms;
use self::file::PartialFile;
use self::restore::NodeArgs;
use super::Context;
use super::exit::Failure;
use super::output::{Report, facts, note, or_dash};
use super::session::{Feed, Session};
use super::view::hex;
use roost_core::pb::admin::snapshot_save_chunk::Part;
use roost_core::pb::admin::{
    SnapshotBegin, SnapshotEnd, SnapshotSaveChunk, SnapshotSaveRequest, SnapshotStatusRequest, SnapshotStatusResponse,
    SnapshotTriggerRequest, SnapshotTriggerResponse,
};

const SAVE_JSON: &str = "\
The data is written to FILE.partial, which is renamed to FILE once it is complete, verified and synced. --timeout limits
each wait for the node, not the whole transfer. Unlike a backup, a snapshot keeps no files in the object store: it is
complete only for object_storage.gc_drop_tolerance_ms.
JSON: {\"file\", \"bytes\", \"blake3\", \"node_id\", \"cluster_id\", \"index\", \"term\", \"state_hash\",
       \"complete_until_ms\", \"may_be_stale\": bool}";
const RESTORE_JSON: &str = "\
Run this command once for each member of the new cluster, with the same FILE and the same members. Then start the nodes.
The restored cluster gets a new cluster id. Its ids and revisions skip ahead, so that they never equal those of the old
cluster. A directory in use is refused. Old data is kept in DIR/replaced-<time>.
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
    },
    /// Create the data directory of one member of a new cluster from a snapshot file (offline)
    #[command(after_help = RESTORE_JSON)]
    Restore(RestoreArgs),
    /// Show a node's newest snapshot and the range of its log, or check a snapshot file (offline)
    #[command(after_help = STATUS_JSON)]
    Status {
        /// A file written by `snapshot save`, to be read completely and verified
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Build a snapshot on a node now, so that its log can be purged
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
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Save { file, force } => save(context, &file, force).await,
        Command::Restore(args) => restore(context, &args),
        Command::Status { file: None } => status(context).await,
        Command::Status { file: Some(file) } => check(context, &file),
        Command::Trigger => trigger(context).await,
    }
}

fn restore(context: &Context, args: &RestoreArgs) -> Result<(), Failure> {
    let target = args.node.target()?;
    target.confirm(context)?;
    let restored = target.restore(&args.file)?;
    expiry::warn_if_expired(&args.file);
    context.output.print(&restored)
}

async fn save(context: &Context, target: &Path, force: bool) -> Result<(), Failure> {
    let mut file = PartialFile::create(target, force)?;
    let (begin, end) = download(context, &context.dialer.any().await?, &mut |data| file.write(data)).await?;
    let checksum = file.finish(end.bytes, &end.blake3, |partial| SnapshotFile::verify(partial).map(drop))?;
    if begin.may_be_stale {
        let node = begin.node_id;
        note(&format!("roostctl: warning: node {node} reached no quorum, so the snapshot may lack the latest writes"));
    }
    context.output.print(&Saved::new(target, end.bytes, &checksum, begin))
}

/// Passes the bytes of a new snapshot of the session's node to `write`.
pub async fn download(
    context: &Context,
    session: &Session,
    write: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(SnapshotBegin, SnapshotEnd), Failure> {
    let rpc = session.open(SnapshotSaveRequest {}, Some(context.dialer.timeout), async |mut client, it| {
        client.snapshot_save(it).await
    });
    let mut feed = rpc.await?;
    let node = &session.node;
    let Some(Part::Begin(begin)) = next_part(&mut feed).await? else {
        return Err(Failure::Failed(format!("{node}: the stream does not begin with a snapshot header")));
    };
    let mut bytes = 0;
    loop {
        match next_part(&mut feed).await? {
            Some(Part::Data(data)) => {
                write(&data)?;
                bytes += data.len();
            }
            Some(Part::End(end)) => return Ok((begin, end)),
            Some(Part::Begin(_)) | None => {
                return Err(Failure::Failed(format!("{node}: the stream ended early, after {bytes} bytes")));
            }
        }
    }
}

async fn next_part(feed: &mut Feed<SnapshotSaveChunk>) -> Result<Option<Part>, Failure> {
    Ok(feed.next().await?.and_then(|chunk| chunk.part))
}

#[derive(Debug, Serialize)]
struct Saved {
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

impl Saved {
    fn new(target: &Path, bytes: u64, checksum: &blake3::Hash, begin: SnapshotBegin) -> Self {
        Saved {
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

impl Report for Saved {
    fn table(&self) -> String {
        facts(&[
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

async fn status(context: &Context) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let rpc = session.call(SnapshotStatusRequest {}, async |mut client, it| client.snapshot_status(it).await);
    context.output.print(&rpc.await?)
}

impl Report for SnapshotStatusResponse {
    fn table(&self) -> String {
        let snapshot = match self.index {
            0 => "none".to_owned(),
            index => format!("up to {index} of term {}", self.term),
        };
        facts(&[
            ("node", self.node_id.to_string()),
            ("snapshot", snapshot),
            ("log", format!("{} to {}", self.first_log_index, self.last_log_index)),
            ("applied", self.applied_index.to_string()),
        ])
    }
}

fn check(context: &Context, file: &Path) -> Result<(), Failure> {
    let found = SnapshotFile::verify(file).map_err(|error| Failure::io(file.display(), &error))?;
    context.output.print(&VerifiedSnapshot::from(found))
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
        facts(&[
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

async fn trigger(context: &Context) -> Result<(), Failure> {
    let session = context.dialer.any().await?;
    let rpc = session.call(SnapshotTriggerRequest {}, async |mut client, it| client.snapshot_trigger(it).await);
    let built = Built::from(rpc.await?);
    context.output.print(&built)
}

#[derive(Debug, Serialize)]
struct Built {
    node_id: u64,
    index: u64,
}

impl From<SnapshotTriggerResponse> for Built {
    fn from(built: SnapshotTriggerResponse) -> Self {
        Built { node_id: built.node_id, index: built.index }
    }
}

impl Report for Built {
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
        let saved = Saved::new(Path::new("/b/file"), 3, &blake3::hash(b"abc"), begin);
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
