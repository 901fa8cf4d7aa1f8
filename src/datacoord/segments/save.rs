//! The RPCs with which streaming nodes create segments and save binlog paths. A node discards its rows as soon as a
//! save succeeds, so success is returned only once the paths are committed to the Raft log.

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_cluster::rpc::handler::CallContext;
use roost_platform::objects::files::{self, SegmentPath};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::data::{
    AllocSegmentRequest, AllocSegmentResponse, CheckPoint, FieldBinlog, SaveBinlogPathsRequest,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::SegmentCommand;
use roost_state_machine::state::data::segment::{
    AllocDetails, AllocSegment, AllocSegmentWithDetails, FilesChange, ManifestPath, SaveOutcome, SaveSegment, V3,
    WalPosition, summarize_v3,
};

use super::to_info;
use crate::DataCoord;

/// Maximum number of attempts for a command that conflicts with concurrent changes. Each conflict means that another
/// command has succeeded.
const MAX_ATTEMPTS: u32 = 16;

impl DataCoord {
    /// Creates a segment with the id that the node has chosen. The node repeats the call whenever it replays the WAL.
    pub(crate) async fn alloc_segment(
        &self,
        ctx: &CallContext<AllocSegmentRequest>,
    ) -> Result<AllocSegmentResponse, CallError> {
        let request = &ctx.message;
        let command = AllocSegment {
            segment_id: request.segment_id,
            collection_id: request.collection_id,
            partition_id: request.partition_id,
            vchannel: request.vchannel.clone(),
            storage_version: request.storage_version,
            created_by_streaming: request.is_created_by_streaming,
        };
        self.metastore.propose(&ctx.call, self.alloc_command(command, request.schema_version)).await?;
        let view = self.metastore.local_view()?;
        let segments = view.segments();
        let row = segments.get(request.segment_id)?;
        let row = row.ok_or(Rejection::SegmentNotFound { segment: request.segment_id })?;
        let segment = to_info(row, segments.files(request.segment_id)?);
        Ok(AllocSegmentResponse { segment_info: Some(segment), status: Some(common::Status::default()) })
    }

    /// Adds the details that Milvus 3.0 nodes need.
    fn alloc_command(&self, alloc: AllocSegment, schema_version: i32) -> SegmentCommand {
        let mut details = AllocDetails { schema_version, manifest_path: String::new() };
        if alloc.storage_version >= V3 {
            let AllocSegment { collection_id, partition_id, segment_id, .. } = alloc;
            let dir = SegmentPath { collection_id, partition_id, segment_id }.insert_dir();
            let base_path = files::join_root(self.storage.root(), &dir);
            details.manifest_path = ManifestPath { version: 0, base_path }.to_json();
        }
        if details == AllocDetails::default() {
            return alloc.into();
        }
        AllocSegmentWithDetails { segment: alloc, details }.into()
    }

    /// Saves a segment's binlog paths. The request lists all files, but only new ones are written to the Raft log.
    pub(crate) async fn save_binlog_paths(&self, ctx: &CallContext<SaveBinlogPathsRequest>) -> Result<(), CallError> {
        let request = &ctx.message;
        let reported = reported_files(request)?;
        let is_replayed = request.dropped && self.is_replayed_drop(&ctx.call, &request.channel, Some(request)).await?;
        for _ in 0..MAX_ATTEMPTS {
            let change = {
                let view = self.metastore.local_view()?;
                let segments = view.segments();
                let base = segments.get(request.segment_id)?.map_or(0, |row| row.files_revision);
                let old = segments.files(request.segment_id)?;
                if request.with_full_binlogs {
                    FilesChange::between(base, &old, &reported)
                } else {
                    FilesChange::between(base, &old, &merge_files(&old, &reported)?)
                }
            };
            let save = save_command(request, change);
            // After a restore, the WAL may replay a drop from after the backup. Keep the segment, and mark it as
            // flushed because it will receive no more rows.
            let save = if is_replayed { SaveSegment { dropped: false, flushed: true, ..save } } else { save };
            let result = self.metastore.propose(&ctx.call, Box::new(save)).await;
            match result.inspect_err(|error| self.record_rejected_save(request, error))? {
                SaveOutcome::Conflict => self.metastore.read_barrier(&ctx.call).await?,
                SaveOutcome::Done => return Ok(()),
            }
        }
        Err(CallError::Retry(RaftNodeError::Unknown("too many concurrent changes".into())))
    }
}

fn reported_files(request: &SaveBinlogPathsRequest) -> Result<store::SegmentFiles, Rejection> {
    let mut reported = store::SegmentFiles {
        binlogs: files::without_paths(&request.field2_binlog_paths)?,
        statslogs: files::without_paths(&request.field2_statslog_paths)?,
        deltalogs: files::without_paths(&request.deltalogs)?,
        bm25_logs: files::without_paths(&request.field2_bm25log_paths)?,
        ..store::SegmentFiles::default()
    };
    // A node may report only totals for a V3 segment, at most with the summary that it was given at a takeover.
    let has_files = reported.binlogs.iter().flat_map(|group| &group.binlogs).any(|log| log.log_id != 0);
    if request.storage_version >= V3 && !has_files && !request.manifest_path.is_empty() {
        let rows = own_checkpoint(request).map_or(0, |point| point.num_of_rows);
        summarize_v3(&mut reported, rows, &request.stats.clone().unwrap_or_default());
        reported.binlogs = files::without_paths(&reported.binlogs)?;
        reported.deltalogs = files::without_paths(&reported.deltalogs)?;
    }
    Ok(reported)
}

fn own_checkpoint(request: &SaveBinlogPathsRequest) -> Option<&CheckPoint> {
    request.check_points.iter().find(|point| point.segment_id == request.segment_id)
}

fn save_command(request: &SaveBinlogPathsRequest, files: FilesChange) -> SaveSegment {
    let checkpoint = own_checkpoint(request);
    let to_start = |start: &roost_state_machine::pb::data::SegmentStartPosition| {
        start.start_position.as_ref().map(|position| (start.segment_id, WalPosition::from_proto(position)))
    };
    SaveSegment {
        segment_id: request.segment_id,
        collection_id: request.collection_id,
        partition_id: request.partition_id,
        vchannel: request.channel.clone(),
        node: request.base.as_ref().map_or(0, |base| base.source_id),
        level: request.seg_level,
        storage_version: request.storage_version,
        flushed: request.flushed,
        dropped: request.dropped,
        // Data nodes sort every segment before it is read from files.
        unsorted: true,
        files,
        checkpoint: checkpoint.and_then(|point| point.position.as_ref()).map(WalPosition::from_proto),
        start_positions: request.start_positions.iter().filter_map(to_start).collect(),
        manifest_path: request.manifest_path.clone(),
    }
}

/// Appends to the existing files, for nodes older than Milvus 2.6, which report only new files.
fn merge_files(old: &store::SegmentFiles, new: &store::SegmentFiles) -> Result<store::SegmentFiles, Rejection> {
    let join = |old: &[FieldBinlog], new: &[FieldBinlog]| files::without_paths(&[old, new].concat());
    Ok(store::SegmentFiles {
        binlogs: join(&old.binlogs, &new.binlogs)?,
        statslogs: join(&old.statslogs, &new.statslogs)?,
        deltalogs: join(&old.deltalogs, &new.deltalogs)?,
        bm25_logs: join(&old.bm25_logs, &new.bm25_logs)?,
        ..store::SegmentFiles::default()
    })
}
