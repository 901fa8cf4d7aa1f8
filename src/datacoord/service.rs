//! The DataCoord service on the internal listener, for Milvus' own processes.

use roost_core::cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_core::pb::{common, data, index, internal, milvus};
use roost_core::rpc::handler::{handlers, unsupported};

use super::DataCoord;

impl DataCoord {
    /// Even reads run on the leader, because they use state that is not replicated. The RPCs of streaming nodes are
    /// safe to retry, because these nodes exit on any response other than a success or a retryable error.
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.data.DataCoord",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::write("Flush").unaudited().long_timeout(),
            MethodSpec::write("FlushAll").long_timeout(),
            MethodSpec::write("AllocSegment").unaudited().idempotent(),
            MethodSpec::write("AssignSegmentID").unaudited(),
            MethodSpec::write("GetSegmentInfo").unaudited().idempotent(),
            MethodSpec::write("GetSegmentStates").unaudited(),
            MethodSpec::write("GetInsertBinlogPaths").unaudited(),
            MethodSpec::write("GetCollectionStatistics").unaudited(),
            MethodSpec::write("GetPartitionStatistics").unaudited(),
            MethodSpec::write("GetSegmentInfoChannel").unaudited(),
            MethodSpec::write("SaveBinlogPaths").unaudited().idempotent(),
            MethodSpec::write("GetRecoveryInfo").unaudited(),
            MethodSpec::write("GetRecoveryInfoV2").unaudited(),
            MethodSpec::write("GetChannelRecoveryInfo").unaudited().idempotent(),
            MethodSpec::write("GetFlushedSegments").unaudited(),
            MethodSpec::write("GetSegmentsByStates").unaudited(),
            MethodSpec::write("GetFlushAllState").unaudited(),
            MethodSpec::write("ShowConfigurations").unaudited(),
            MethodSpec::write("GetMetrics").unaudited(),
            MethodSpec::write("ManualCompaction"),
            MethodSpec::write("GetCompactionState").unaudited(),
            MethodSpec::write("GetCompactionStateWithPlans").unaudited(),
            MethodSpec::write("WatchChannels").unaudited(),
            MethodSpec::write("GetFlushState").unaudited(),
            MethodSpec::write("DropVirtualChannel").unaudited().idempotent(),
            MethodSpec::write("SetSegmentState"),
            MethodSpec::write("UpdateSegmentStatistics").unaudited(),
            MethodSpec::write("UpdateChannelCheckpoint").unaudited().idempotent(),
            MethodSpec::write("MarkSegmentsDropped"),
            MethodSpec::write("BroadcastAlteredCollection"),
            MethodSpec::write("CheckHealth").unaudited(),
            MethodSpec::write("CreateIndex"),
            MethodSpec::write("AlterIndex"),
            MethodSpec::write("GetIndexState").unaudited(),
            MethodSpec::write("GetSegmentIndexState").unaudited(),
            MethodSpec::write("GetIndexInfos").unaudited(),
            MethodSpec::write("DropIndex"),
            MethodSpec::write("DescribeIndex").unaudited(),
            MethodSpec::write("GetIndexStatistics").unaudited(),
            MethodSpec::write("GetIndexBuildProgress").unaudited(),
            MethodSpec::write("ListIndexes").unaudited(),
            MethodSpec::write("GcConfirm").unaudited(),
            MethodSpec::write("ReportDataNodeTtMsgs").unaudited(),
            MethodSpec::write("GcControl").operator(),
            MethodSpec::write("CreateSnapshot"),
            MethodSpec::write("DropSnapshot"),
            MethodSpec::write("ListSnapshots").unaudited(),
            MethodSpec::write("DescribeSnapshot").unaudited(),
            MethodSpec::write("RestoreSnapshot"),
            MethodSpec::write("GetRestoreSnapshotState").unaudited(),
            MethodSpec::write("ListRestoreSnapshotJobs").unaudited(),
            MethodSpec::write("PinSnapshotData"),
            MethodSpec::write("UnpinSnapshotData"),
            MethodSpec::write("ImportV2"),
            MethodSpec::write("GetImportProgress").unaudited(),
            MethodSpec::write("ListImports").unaudited(),
            MethodSpec::write("CommitImport").long_timeout(),
            MethodSpec::write("AbortImport"),
            MethodSpec::write("HandleCommitVchannel").unaudited().idempotent(),
            MethodSpec::write("AddFileResource"),
            MethodSpec::write("RemoveFileResource"),
            MethodSpec::write("ListFileResources").unaudited(),
        ],
    };
}

#[tonic::async_trait]
impl data::data_coord_server::DataCoord for DataCoord {
    handlers! {
        flush(data::FlushRequest) -> data::FlushResponse = |this, request| this.flush_collection(request);
        flush_all(data::FlushAllRequest) -> data::FlushAllResponse = |this, request| this.flush_all_wals(request);
        alloc_segment(data::AllocSegmentRequest) -> data::AllocSegmentResponse =
            |this, request| this.alloc_segment(request);
        assign_segment_id(data::AssignSegmentIdRequest) -> data::AssignSegmentIdResponse =
            |this, _| this.assign_segment_id();
        get_segment_info(data::GetSegmentInfoRequest) -> data::GetSegmentInfoResponse =
            |this, request| this.get_segment_info(request);
        get_segment_states(data::GetSegmentStatesRequest) -> data::GetSegmentStatesResponse =
            |this, request| this.get_segment_states(request);
        get_insert_binlog_paths(data::GetInsertBinlogPathsRequest) -> data::GetInsertBinlogPathsResponse =
            |_, _| unsupported("GetInsertBinlogPaths");
        get_collection_statistics(data::GetCollectionStatisticsRequest) -> data::GetCollectionStatisticsResponse =
            |this, request| this.collection_statistics(request);
        get_partition_statistics(data::GetPartitionStatisticsRequest) -> data::GetPartitionStatisticsResponse =
            |this, request| this.partition_statistics(request);
        get_segment_info_channel(data::GetSegmentInfoChannelRequest) -> milvus::StringResponse =
            |this, _| this.operations.segment_info_channel();
        save_binlog_paths(data::SaveBinlogPathsRequest) -> common::Status = |this, request| this.save_binlog_paths(request);
        get_recovery_info(data::GetRecoveryInfoRequest) -> data::GetRecoveryInfoResponse =
            |this, request| this.get_recovery_info(request);
        get_recovery_info_v2(data::GetRecoveryInfoRequestV2) -> data::GetRecoveryInfoResponseV2 =
            |this, request| this.get_recovery_info_v2(request);
        get_channel_recovery_info(data::GetChannelRecoveryInfoRequest) -> data::GetChannelRecoveryInfoResponse =
            |this, request| this.get_channel_recovery_info(request);
        get_flushed_segments(data::GetFlushedSegmentsRequest) -> data::GetFlushedSegmentsResponse =
            |this, request| this.get_flushed_segments(request);
        get_segments_by_states(data::GetSegmentsByStatesRequest) -> data::GetSegmentsByStatesResponse =
            |this, request| this.get_segments_by_states(request);
        get_flush_all_state(milvus::GetFlushAllStateRequest) -> milvus::GetFlushAllStateResponse =
            |this, request| this.get_flush_all_state(request);
        show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse =
            |this, request| this.operations.show_configurations(request);
        get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse =
            |this, request| this.metrics(request);
        manual_compaction(milvus::ManualCompactionRequest) -> milvus::ManualCompactionResponse =
            |this, request| this.compact(request);
        get_compaction_state(milvus::GetCompactionStateRequest) -> milvus::GetCompactionStateResponse =
            |this, request| this.compaction_state(request);
        get_compaction_state_with_plans(milvus::GetCompactionPlansRequest) -> milvus::GetCompactionPlansResponse =
            |this, request| this.compaction_plans(request);
        watch_channels(data::WatchChannelsRequest) -> data::WatchChannelsResponse =
            |this, request| this.watch_channels(request);
        get_flush_state(data::GetFlushStateRequest) -> milvus::GetFlushStateResponse =
            |this, request| this.get_flush_state(request);
        drop_virtual_channel(data::DropVirtualChannelRequest) -> data::DropVirtualChannelResponse =
            |this, request| this.drop_virtual_channel(request);
        set_segment_state(data::SetSegmentStateRequest) -> data::SetSegmentStateResponse =
            |this, request| this.set_segment_state(request);
        update_segment_statistics(data::UpdateSegmentStatisticsRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        update_channel_checkpoint(data::UpdateChannelCheckpointRequest) -> common::Status =
            |this, request| this.update_channel_checkpoint(request);
        mark_segments_dropped(data::MarkSegmentsDroppedRequest) -> common::Status =
            |this, request| this.mark_segments_dropped(request);
        broadcast_altered_collection(data::AlterCollectionRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse =
            |this, request| this.health(request);
        create_index(index::CreateIndexRequest) -> common::Status = |this, request| this.create_index_by_id(request);
        alter_index(index::AlterIndexRequest) -> common::Status = |this, request| this.alter_index_by_id(request);
        get_index_state(index::GetIndexStateRequest) -> index::GetIndexStateResponse =
            |this, request| this.index_state_by_id(request);
        get_segment_index_state(index::GetSegmentIndexStateRequest) -> index::GetSegmentIndexStateResponse =
            |this, request| this.segment_index_state(request);
        get_index_infos(index::GetIndexInfoRequest) -> index::GetIndexInfoResponse =
            |this, request| this.index_infos(request);
        drop_index(index::DropIndexRequest) -> common::Status = |this, request| this.drop_index_by_id(request);
        describe_index(index::DescribeIndexRequest) -> index::DescribeIndexResponse =
            |this, request| this.describe_index_by_id(request);
        get_index_statistics(index::GetIndexStatisticsRequest) -> index::GetIndexStatisticsResponse =
            |this, request| this.index_statistics_by_id(request);
        get_index_build_progress(index::GetIndexBuildProgressRequest) -> index::GetIndexBuildProgressResponse =
            |this, request| this.index_progress_by_id(request);
        list_indexes(index::ListIndexesRequest) -> index::ListIndexesResponse =
            |this, request| this.list_indexes(request);
        gc_confirm(data::GcConfirmRequest) -> data::GcConfirmResponse = |this, request| this.gc_confirm(request);
        report_data_node_tt_msgs(data::ReportDataNodeTtMsgsRequest) -> common::Status =
            |_, _| std::future::ready(Ok(()));
        gc_control(data::GcControlRequest) -> common::Status = |this, request| this.gc_control(request);
        create_snapshot(data::CreateSnapshotRequest) -> common::Status =
            |this, request| this.create_snapshot_by_id(request);
        drop_snapshot(data::DropSnapshotRequest) -> common::Status =
            |this, request| this.drop_snapshot_by_id(request);
        list_snapshots(data::ListSnapshotsRequest) -> data::ListSnapshotsResponse =
            |this, request| this.list_snapshots_by_id(request);
        describe_snapshot(data::DescribeSnapshotRequest) -> data::DescribeSnapshotResponse =
            |this, request| this.describe_snapshot_by_id(request);
        restore_snapshot(data::RestoreSnapshotRequest) -> data::RestoreSnapshotResponse =
            |this, request| this.restore_snapshot_by_id(request);
        get_restore_snapshot_state(data::GetRestoreSnapshotStateRequest) -> data::GetRestoreSnapshotStateResponse =
            |this, request| this.restore_state_by_id(request);
        list_restore_snapshot_jobs(data::ListRestoreSnapshotJobsRequest) -> data::ListRestoreSnapshotJobsResponse =
            |this, request| this.restore_jobs_by_id(request);
        pin_snapshot_data(data::PinSnapshotDataRequest) -> data::PinSnapshotDataResponse =
            |this, request| this.pin_snapshot_by_id(request);
        unpin_snapshot_data(data::UnpinSnapshotDataRequest) -> common::Status =
            |this, request| this.unpin_snapshot_by_id(request);
        import_v2(internal::ImportRequestInternal) -> internal::ImportResponse =
            |this, request| this.import(request);
        get_import_progress(internal::GetImportProgressRequest) -> internal::GetImportProgressResponse =
            |this, request| this.import_progress(request);
        list_imports(internal::ListImportsRequestInternal) -> internal::ListImportsResponse =
            |this, request| this.list_imports(request);
        commit_import(data::CommitImportRequest) -> common::Status =
            |this, request| this.commit_import(&request.call, request.message.job_id);
        abort_import(data::AbortImportRequest) -> common::Status =
            |this, request| this.roll_back_import(&request.call, request.message.job_id);
        handle_commit_vchannel(data::HandleCommitVchannelRequest) -> common::Status = |this, _| this.ack_import_commit();
        add_file_resource(milvus::AddFileResourceRequest) -> common::Status =
            |_, _| unsupported::<()>("AddFileResource");
        remove_file_resource(milvus::RemoveFileResourceRequest) -> common::Status =
            |_, _| unsupported::<()>("RemoveFileResource");
        list_file_resources(milvus::ListFileResourcesRequest) -> milvus::ListFileResourcesResponse =
            |_, _| unsupported("ListFileResources");
    }
}
