//! The DataCoord service on the internal listener, for Milvus' own processes.

use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::{common, data, index, internal, milvus};
use roost_core::rpc::handler::{handlers, not_served};

use super::DataCoord;

impl DataCoord {
    /// Even reads run on the leader, because they use more state than the log holds. The calls of streaming nodes are
    /// repeatable: these nodes end their process on any answer that is neither a success nor a request to retry.
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.data.DataCoord",
        api: Api::Internal,
        rows: &[
            Row::log("Flush").unaudited().patient(),
            Row::log("FlushAll").patient(),
            Row::log("AllocSegment").unaudited().repeatable(),
            Row::log("AssignSegmentID").unaudited(),
            Row::log("GetSegmentInfo").unaudited().repeatable(),
            Row::log("GetSegmentStates").unaudited(),
            Row::log("GetInsertBinlogPaths").unaudited(),
            Row::log("GetCollectionStatistics").unaudited(),
            Row::log("GetPartitionStatistics").unaudited(),
            Row::log("GetSegmentInfoChannel").unaudited(),
            Row::log("SaveBinlogPaths").unaudited().repeatable(),
            Row::log("GetRecoveryInfo").unaudited(),
            Row::log("GetRecoveryInfoV2").unaudited(),
            Row::log("GetChannelRecoveryInfo").unaudited().repeatable(),
            Row::log("GetFlushedSegments").unaudited(),
            Row::log("GetSegmentsByStates").unaudited(),
            Row::log("GetFlushAllState").unaudited(),
            Row::log("ShowConfigurations").unaudited(),
            Row::log("GetMetrics").unaudited(),
            Row::log("ManualCompaction"),
            Row::log("GetCompactionState").unaudited(),
            Row::log("GetCompactionStateWithPlans").unaudited(),
            Row::log("WatchChannels").unaudited(),
            Row::log("GetFlushState").unaudited(),
            Row::log("DropVirtualChannel").unaudited().repeatable(),
            Row::log("SetSegmentState"),
            Row::log("UpdateSegmentStatistics").unaudited(),
            Row::log("UpdateChannelCheckpoint").unaudited().repeatable(),
            Row::log("MarkSegmentsDropped"),
            Row::log("BroadcastAlteredCollection"),
            Row::log("CheckHealth").unaudited(),
            Row::log("CreateIndex"),
            Row::log("AlterIndex"),
            Row::log("GetIndexState").unaudited(),
            Row::log("GetSegmentIndexState").unaudited(),
            Row::log("GetIndexInfos").unaudited(),
            Row::log("DropIndex"),
            Row::log("DescribeIndex").unaudited(),
            Row::log("GetIndexStatistics").unaudited(),
            Row::log("GetIndexBuildProgress").unaudited(),
            Row::log("ListIndexes").unaudited(),
            Row::log("GcConfirm").unaudited(),
            Row::log("ReportDataNodeTtMsgs").unaudited(),
            Row::log("GcControl").operator(),
            Row::log("CreateSnapshot"),
            Row::log("DropSnapshot"),
            Row::log("ListSnapshots").unaudited(),
            Row::log("DescribeSnapshot").unaudited(),
            Row::log("RestoreSnapshot"),
            Row::log("GetRestoreSnapshotState").unaudited(),
            Row::log("ListRestoreSnapshotJobs").unaudited(),
            Row::log("PinSnapshotData"),
            Row::log("UnpinSnapshotData"),
            Row::log("ImportV2"),
            Row::log("GetImportProgress").unaudited(),
            Row::log("ListImports").unaudited(),
            Row::log("CommitImport").patient(),
            Row::log("AbortImport"),
            Row::log("HandleCommitVchannel").unaudited().repeatable(),
            Row::log("AddFileResource"),
            Row::log("RemoveFileResource"),
            Row::log("ListFileResources").unaudited(),
        ],
    };
}

#[tonic::async_trait]
impl data::data_coord_server::DataCoord for DataCoord {
    handlers! {
        flush(data::FlushRequest) -> data::FlushResponse = |this, asked| this.flush_collection(asked);
        flush_all(data::FlushAllRequest) -> data::FlushAllResponse = |this, asked| this.flush_logs(asked);
        alloc_segment(data::AllocSegmentRequest) -> data::AllocSegmentResponse =
            |this, asked| this.alloc_segment(asked);
        assign_segment_id(data::AssignSegmentIdRequest) -> data::AssignSegmentIdResponse =
            |this, _| this.assign_segment_id();
        get_segment_info(data::GetSegmentInfoRequest) -> data::GetSegmentInfoResponse =
            |this, asked| this.get_segment_info(asked);
        get_segment_states(data::GetSegmentStatesRequest) -> data::GetSegmentStatesResponse =
            |this, asked| this.get_segment_states(asked);
        get_insert_binlog_paths(data::GetInsertBinlogPathsRequest) -> data::GetInsertBinlogPathsResponse =
            |_, _| not_served("GetInsertBinlogPaths");
        get_collection_statistics(data::GetCollectionStatisticsRequest) -> data::GetCollectionStatisticsResponse =
            |this, asked| this.collection_statistics(asked);
        get_partition_statistics(data::GetPartitionStatisticsRequest) -> data::GetPartitionStatisticsResponse =
            |this, asked| this.partition_statistics(asked);
        get_segment_info_channel(data::GetSegmentInfoChannelRequest) -> milvus::StringResponse =
            |this, _| this.operations.segment_info_channel();
        save_binlog_paths(data::SaveBinlogPathsRequest) -> common::Status = |this, asked| this.save_binlog_paths(asked);
        get_recovery_info(data::GetRecoveryInfoRequest) -> data::GetRecoveryInfoResponse =
            |this, asked| this.get_recovery_info(asked);
        get_recovery_info_v2(data::GetRecoveryInfoRequestV2) -> data::GetRecoveryInfoResponseV2 =
            |this, asked| this.get_recovery_info_v2(asked);
        get_channel_recovery_info(data::GetChannelRecoveryInfoRequest) -> data::GetChannelRecoveryInfoResponse =
            |this, asked| this.get_channel_recovery_info(asked);
        get_flushed_segments(data::GetFlushedSegmentsRequest) -> data::GetFlushedSegmentsResponse =
            |this, asked| this.get_flushed_segments(asked);
        get_segments_by_states(data::GetSegmentsByStatesRequest) -> data::GetSegmentsByStatesResponse =
            |this, asked| this.get_segments_by_states(asked);
        get_flush_all_state(milvus::GetFlushAllStateRequest) -> milvus::GetFlushAllStateResponse =
            |this, asked| this.get_flush_all_state(asked);
        show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse =
            |this, asked| this.operations.configurations(asked);
        get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse =
            |this, asked| this.metrics(asked);
        manual_compaction(milvus::ManualCompactionRequest) -> milvus::ManualCompactionResponse =
            |this, asked| this.compact(asked);
        get_compaction_state(milvus::GetCompactionStateRequest) -> milvus::GetCompactionStateResponse =
            |this, asked| this.compaction_state(asked);
        get_compaction_state_with_plans(milvus::GetCompactionPlansRequest) -> milvus::GetCompactionPlansResponse =
            |this, asked| this.compaction_plans(asked);
        watch_channels(data::WatchChannelsRequest) -> data::WatchChannelsResponse =
            |this, asked| this.watch_channels(asked);
        get_flush_state(data::GetFlushStateRequest) -> milvus::GetFlushStateResponse =
            |this, asked| this.get_flush_state(asked);
        drop_virtual_channel(data::DropVirtualChannelRequest) -> data::DropVirtualChannelResponse =
            |this, asked| this.drop_virtual_channel(asked);
        set_segment_state(data::SetSegmentStateRequest) -> data::SetSegmentStateResponse =
            |this, asked| this.set_segment_state(asked);
        update_segment_statistics(data::UpdateSegmentStatisticsRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        update_channel_checkpoint(data::UpdateChannelCheckpointRequest) -> common::Status =
            |this, asked| this.update_channel_checkpoint(asked);
        mark_segments_dropped(data::MarkSegmentsDroppedRequest) -> common::Status =
            |this, asked| this.mark_segments_dropped(asked);
        broadcast_altered_collection(data::AlterCollectionRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse =
            |this, asked| this.health(asked);
        create_index(index::CreateIndexRequest) -> common::Status = |this, asked| this.create_index_by_id(asked);
        alter_index(index::AlterIndexRequest) -> common::Status = |this, asked| this.alter_index_by_id(asked);
        get_index_state(index::GetIndexStateRequest) -> index::GetIndexStateResponse =
            |this, asked| this.index_state_by_id(asked);
        get_segment_index_state(index::GetSegmentIndexStateRequest) -> index::GetSegmentIndexStateResponse =
            |this, asked| this.segment_index_state(asked);
        get_index_infos(index::GetIndexInfoRequest) -> index::GetIndexInfoResponse =
            |this, asked| this.index_infos(asked);
        drop_index(index::DropIndexRequest) -> common::Status = |this, asked| this.drop_index_by_id(asked);
        describe_index(index::DescribeIndexRequest) -> index::DescribeIndexResponse =
            |this, asked| this.describe_index_by_id(asked);
        get_index_statistics(index::GetIndexStatisticsRequest) -> index::GetIndexStatisticsResponse =
            |this, asked| this.index_statistics_by_id(asked);
        get_index_build_progress(index::GetIndexBuildProgressRequest) -> index::GetIndexBuildProgressResponse =
            |this, asked| this.index_progress_by_id(asked);
        list_indexes(index::ListIndexesRequest) -> index::ListIndexesResponse =
            |this, asked| this.list_indexes(asked);
        gc_confirm(data::GcConfirmRequest) -> data::GcConfirmResponse = |this, asked| this.gc_confirm(asked);
        report_data_node_tt_msgs(data::ReportDataNodeTtMsgsRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        gc_control(data::GcControlRequest) -> common::Status = |this, asked| this.gc_control(asked);
        create_snapshot(data::CreateSnapshotRequest) -> common::Status =
            |this, asked| this.create_snapshot_by_id(asked);
        drop_snapshot(data::DropSnapshotRequest) -> common::Status =
            |this, asked| this.drop_snapshot_by_id(asked);
        list_snapshots(data::ListSnapshotsRequest) -> data::ListSnapshotsResponse =
            |this, asked| this.list_snapshots_by_id(asked);
        describe_snapshot(data::DescribeSnapshotRequest) -> data::DescribeSnapshotResponse =
            |this, asked| this.describe_snapshot_by_id(asked);
        restore_snapshot(data::RestoreSnapshotRequest) -> data::RestoreSnapshotResponse =
            |this, asked| this.restore_snapshot_by_id(asked);
        get_restore_snapshot_state(data::GetRestoreSnapshotStateRequest) -> data::GetRestoreSnapshotStateResponse =
            |this, asked| this.restore_state_by_id(asked);
        list_restore_snapshot_jobs(data::ListRestoreSnapshotJobsRequest) -> data::ListRestoreSnapshotJobsResponse =
            |this, asked| this.restore_jobs_by_id(asked);
        pin_snapshot_data(data::PinSnapshotDataRequest) -> data::PinSnapshotDataResponse =
            |this, asked| this.pin_snapshot_by_id(asked);
        unpin_snapshot_data(data::UnpinSnapshotDataRequest) -> common::Status =
            |this, asked| this.unpin_snapshot_by_id(asked);
        import_v2(internal::ImportRequestInternal) -> internal::ImportResponse =
            |this, asked| this.import(asked);
        get_import_progress(internal::GetImportProgressRequest) -> internal::GetImportProgressResponse =
            |this, asked| this.import_progress(asked);
        list_imports(internal::ListImportsRequestInternal) -> internal::ListImportsResponse =
            |this, asked| this.list_imports(asked);
        commit_import(data::CommitImportRequest) -> common::Status =
            |this, asked| this.commit_import(&asked.call, asked.message.job_id);
        abort_import(data::AbortImportRequest) -> common::Status =
            |this, asked| this.roll_back_import(&asked.call, asked.message.job_id);
        handle_commit_vchannel(data::HandleCommitVchannelRequest) -> common::Status = |this, _| this.commit_was_read();
        add_file_resource(milvus::AddFileResourceRequest) -> common::Status =
            |_, _| not_served::<()>("AddFileResource");
        remove_file_resource(milvus::RemoveFileResourceRequest) -> common::Status =
            |_, _| not_served::<()>("RemoveFileResource");
        list_file_resources(milvus::ListFileResourcesRequest) -> milvus::ListFileResourcesResponse =
            |_, _| not_served("ListFileResources");
    }
}
