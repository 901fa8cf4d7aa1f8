//! Streaming nodes create segments and save their files. A node drops the rows as soon as the call succeeds, so success
//! is returned only for files that the log contains.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::objects::files::{self, Kind, Place};
use roost_core::pb::data::{AllocSegmentRequest, AllocSegmentResponse, FieldBinlog, SaveBinlogPathsRequest};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::segment::{AllocDetails, AllocSegment, FilesChange, Position, SaveSegment, V3, first_manifest};
use roost_core::state::{Command, Reply, SegmentCommand, SegmentReply};

use super::{ATTEMPTS, done, info, overtaken};
use crate::DataCoord;

impl DataCoord {
    /// Creates a segment with the id that the node has chosen. The node repeats the call whenever it reads the log
    /// again.
    pub(crate) async fn alloc_segment(
        &self,
        asked: &CallContext<AllocSegmentRequest>,
    ) -> Result<AllocSegmentResponse, CallError> {
        let request = &asked.message;
        let command = AllocSegment {
            segment_id: request.segment_id,
            collection_id: request.collection_id,
            partition_id: request.partition_id,
            vchannel: request.vchannel.clone(),
            storage_version: request.storage_version,
            created_by_streaming: request.is_created_by_streaming,
        };
        let command = self.with_details(command, request.schema_version)?;
        done(&self.submit(asked, command).await?)?;
        let view = self.metastore.local_view()?;
        let segments = view.segments();
        let row = segments.get(request.segment_id)?;
        let row = row.ok_or(Rejection::SegmentNotFound { segment: request.segment_id })?;
        let segment = info(row, segments.files(request.segment_id)?);
        Ok(AllocSegmentResponse { segment_info: Some(segment), status: Some(common::Status::default()) })
    }

    /// Adds what only nodes of Milvus 3.0 need, unless some members of Roost do not know it yet.
    fn with_details(&self, alloc: AllocSegment, schema_version: i32) -> Result<SegmentCommand, CallError> {
        let mut details = AllocDetails { schema_version, manifest_path: String::new() };
        if alloc.storage_version >= V3 {
            let AllocSegment { collection_id, partition_id, segment_id, .. } = alloc;
            let folder = format!("{}/{}", Kind::Insert.folder(), Place { collection_id, partition_id, segment_id });
            details.manifest_path = first_manifest(files::below(self.storage.root(), &folder));
        }
        if details == AllocDetails::default() {
            return Ok(SegmentCommand::Alloc(alloc));
        }
        let detailed = SegmentCommand::AllocWithDetails(alloc.clone(), details);
        let is_known =
            self.metastore.local_view()?.apply_version()? >= Command::Segment(detailed.clone()).min_apply_version();
        Ok(if is_known { detailed } else { SegmentCommand::Alloc(alloc) })
    }

    /// Saves the files of a segment. The request lists all files; only new ones are written to the log.
    pub(crate) async fn save_binlog_paths(&self, asked: &CallContext<SaveBinlogPathsRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        let listed = store::SegmentFiles {
            binlogs: files::without_paths(&request.field2_binlog_paths)?,
            statslogs: files::without_paths(&request.field2_statslog_paths)?,
            deltalogs: files::without_paths(&request.deltalogs)?,
            bm25_logs: files::without_paths(&request.field2_bm25log_paths)?,
            ..store::SegmentFiles::default()
        };
        let is_kept = request.dropped && self.is_replayed_drop(&asked.call, &request.channel, Some(request)).await?;
        for _ in 0..ATTEMPTS {
            let change = {
                let view = self.metastore.local_view()?;
                let segments = view.segments();
                let base = segments.get(request.segment_id)?.map_or(0, |row| row.files_revision);
                let old = segments.files(request.segment_id)?;
                match request.with_full_binlogs {
                    true => FilesChange::between(base, &old, &listed),
                    false => FilesChange::between(base, &old, &joined(&old, &listed)?),
                }
            };
            let save = save(request, change);
            // No more rows will come to such a segment.
            let save = if is_kept { SaveSegment { dropped: false, flushed: true, ..save } } else { save };
            let command = SegmentCommand::Save(Box::new(save));
            let answer = self.submit(asked, command).await;
            match answer.inspect_err(|error| self.record_rejected_save(request, error))? {
                SegmentReply::Conflict => self.metastore.barrier(&asked.call).await?,
                reply => return done(&reply),
            }
        }
        Err(overtaken())
    }

    /// Proposes a node's command.
    pub(super) async fn submit<T>(
        &self,
        asked: &CallContext<T>,
        command: SegmentCommand,
    ) -> Result<SegmentReply, CallError> {
        let replied = reply!(Reply::Segment(reply) => reply);
        self.metastore.propose(&asked.call, Command::Segment(command), replied).await
    }
}

fn save(request: &SaveBinlogPathsRequest, files: FilesChange) -> SaveSegment {
    let own = request.check_points.iter().find(|point| point.segment_id == request.segment_id);
    let begin = |start: &roost_core::pb::data::SegmentStartPosition| {
        start.start_position.as_ref().map(|position| (start.segment_id, Position::of(position)))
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
        saved: own.and_then(|point| point.position.as_ref()).map(Position::of),
        begins: request.start_positions.iter().filter_map(begin).collect(),
        manifest_path: request.manifest_path.clone(),
    }
}

/// Returns the existing files and those that a node older than 2.6 adds.
fn joined(old: &store::SegmentFiles, more: &store::SegmentFiles) -> Result<store::SegmentFiles, Rejection> {
    let join = |old: &[FieldBinlog], more: &[FieldBinlog]| files::without_paths(&[old, more].concat());
    Ok(store::SegmentFiles {
        binlogs: join(&old.binlogs, &more.binlogs)?,
        statslogs: join(&old.statslogs, &more.statslogs)?,
        deltalogs: join(&old.deltalogs, &more.deltalogs)?,
        bm25_logs: join(&old.bm25_logs, &more.bm25_logs)?,
        ..store::SegmentFiles::default()
    })
}
