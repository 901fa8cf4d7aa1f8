//! The DataCoord service on the internal listener, for Milvus' own processes.

use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::handler::{service, unsupported};
use roost_state_machine::pb::{common, data, index, internal, milvus};

use super::DataCoord;

service! {
    // Reads are also routed as `write`, to the leader, because they use state that is not replicated. Streaming nodes
    // exit on any response but a success or a retryable error, so their RPCs must be `idempotent` (safe to retry).
    impl data::data_coord_server::DataCoord for DataCoord;
    name = "milvus.proto.data.DataCoord";
    api = ApiKind::Internal;

    flush(data::FlushRequest) -> data::FlushResponse:
        write("Flush").unaudited().long_timeout() => |this, request| this.flush_collection(request);
    flush_all(data::FlushAllRequest) -> data::FlushAllResponse:
        write("FlushAll").long_timeout() => |this, request| this.flush_all_wals(request);
    alloc_segment(data::AllocSegmentRequest) -> data::AllocSegmentResponse:
        write("AllocSegment").unaudited().idempotent() => |this, request| this.alloc_segment(request);
    assign_segment_id(data::AssignSegmentIdRequest) -> data::AssignSegmentIdResponse:
        write("AssignSegmentID").unaudited() => |this, _| this.assign_segment_id();
    get_segment_info(data::GetSegmentInfoRequest) -> data::GetSegmentInfoResponse:
        write("GetSegmentInfo").unaudited().idempotent() => |this, request| this.get_segment_info(request);
    get_segment_states(data::GetSegmentStatesRequest) -> data::GetSegmentStatesResponse:
        write("GetSegmentStates").unaudited() => |this, request| this.get_segment_states(request);
    get_insert_binlog_paths(data::GetInsertBinlogPathsRequest) -> data::GetInsertBinlogPathsResponse:
        write("GetInsertBinlogPaths").unaudited() => |_, _| unsupported("GetInsertBinlogPaths");
    get_collection_statistics(data::GetCollectionStatisticsRequest) -> data::GetCollectionStatisticsResponse:
        write("GetCollectionStatistics").unaudited() => |this, request| this.collection_statistics(request);
    get_partition_statistics(data::GetPartitionStatisticsRequest) -> data::GetPartitionStatisticsResponse:
        write("GetPartitionStatistics").unaudited() => |this, request| this.partition_statistics(request);
    get_segment_info_channel(data::GetSegmentInfoChannelRequest) -> milvus::StringResponse:
        write("GetSegmentInfoChannel").unaudited() => |this, _| this.system.segment_info_channel();
    save_binlog_paths(data::SaveBinlogPathsRequest) -> common::Status:
        write("SaveBinlogPaths").unaudited().idempotent() => |this, request| this.save_binlog_paths(request);
    get_recovery_info(data::GetRecoveryInfoRequest) -> data::GetRecoveryInfoResponse:
        write("GetRecoveryInfo").unaudited() => |this, request| this.get_recovery_info(request);
    get_recovery_info_v2(data::GetRecoveryInfoRequestV2) -> data::GetRecoveryInfoResponseV2:
        write("GetRecoveryInfoV2").unaudited() => |this, request| this.get_recovery_info_v2(request);
    get_channel_recovery_info(data::GetChannelRecoveryInfoRequest) -> data::GetChannelRecoveryInfoResponse:
        write("GetChannelRecoveryInfo").unaudited().idempotent() =>
        |this, request| this.get_channel_recovery_info(request);
    get_flushed_segments(data::GetFlushedSegmentsRequest) -> data::GetFlushedSegmentsResponse:
        write("GetFlushedSegments").unaudited() => |this, request| this.get_flushed_segments(request);
    get_segments_by_states(data::GetSegmentsByStatesRequest) -> data::GetSegmentsByStatesResponse:
        write("GetSegmentsByStates").unaudited() => |this, request| this.get_segments_by_states(request);
    get_flush_all_state(milvus::GetFlushAllStateRequest) -> milvus::GetFlushAllStateResponse:
        write("GetFlushAllState").unaudited() => |this, request| this.get_flush_all_state(request);
    show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse:
        write("ShowConfigurations").unaudited() => |this, request| this.system.show_configurations(request);
    get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse:
        write("GetMetrics").unaudited() => |this, request| this.metrics(request);
    manual_compaction(milvus::ManualCompactionRequest) -> milvus::ManualCompactionResponse:
        write("ManualCompaction") => |this, request| this.compact(request);
    get_compaction_state(milvus::GetCompactionStateRequest) -> milvus::GetCompactionStateResponse:
        write("GetCompactionState").unaudited() => |this, request| this.compaction_state(request);
    get_compaction_state_with_plans(milvus::GetCompactionPlansRequest) -> milvus::GetCompactionPlansResponse:
        write("GetCompactionStateWithPlans").unaudited() => |this, request| this.compaction_plans(request);
    watch_channels(data::WatchChannelsRequest) -> data::WatchChannelsResponse:
        write("WatchChannels").unaudited() => |this, request| this.watch_channels(request);
    get_flush_state(data::GetFlushStateRequest) -> milvus::GetFlushStateResponse:
        write("GetFlushState").unaudited() => |this, request| this.get_flush_state(request);
    drop_virtual_channel(data::DropVirtualChannelRequest) -> data::DropVirtualChannelResponse:
        write("DropVirtualChannel").unaudited().idempotent() => |this, request| this.drop_virtual_channel(request);
    set_segment_state(data::SetSegmentStateRequest) -> data::SetSegmentStateResponse:
        write("SetSegmentState") => |this, request| this.set_segment_state(request);
    update_segment_statistics(data::UpdateSegmentStatisticsRequest) -> common::Status:
        write("UpdateSegmentStatistics").unaudited() => |_, _| std::future::ready(Ok(()));
    update_channel_checkpoint(data::UpdateChannelCheckpointRequest) -> common::Status:
        write("UpdateChannelCheckpoint").unaudited().idempotent() =>
        |this, request| this.update_channel_checkpoint(request);
    mark_segments_dropped(data::MarkSegmentsDroppedRequest) -> common::Status:
        write("MarkSegmentsDropped") => |this, request| this.mark_segments_dropped(request);
    broadcast_altered_collection(data::AlterCollectionRequest) -> common::Status:
        write("BroadcastAlteredCollection") => |_, _| std::future::ready(Ok(()));
    check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse:
        write("CheckHealth").unaudited() => |this, request| this.health(request);
    create_index(index::CreateIndexRequest) -> common::Status:
        write("CreateIndex") => |this, request| this.create_index_by_id(request);
    alter_index(index::AlterIndexRequest) -> common::Status:
        write("AlterIndex") => |this, request| this.alter_index_by_id(request);
    get_index_state(index::GetIndexStateRequest) -> index::GetIndexStateResponse:
        write("GetIndexState").unaudited() => |this, request| this.index_state_by_id(request);
    get_segment_index_state(index::GetSegmentIndexStateRequest) -> index::GetSegmentIndexStateResponse:
        write("GetSegmentIndexState").unaudited() => |this, request| this.segment_index_state(request);
    get_index_infos(index::GetIndexInfoRequest) -> index::GetIndexInfoResponse:
        write("GetIndexInfos").unaudited() => |this, request| this.index_infos(request);
    drop_index(index::DropIndexRequest) -> common::Status:
        write("DropIndex") => |this, request| this.drop_index_by_id(request);
    describe_index(index::DescribeIndexRequest) -> index::DescribeIndexResponse:
        write("DescribeIndex").unaudited() => |this, request| this.describe_index_by_id(request);
    get_index_statistics(index::GetIndexStatisticsRequest) -> index::GetIndexStatisticsResponse:
        write("GetIndexStatistics").unaudited() => |this, request| this.index_statistics_by_id(request);
    get_index_build_progress(index::GetIndexBuildProgressRequest) -> index::GetIndexBuildProgressResponse:
        write("GetIndexBuildProgress").unaudited() => |this, request| this.index_progress_by_id(request);
    list_indexes(index::ListIndexesRequest) -> index::ListIndexesResponse:
        write("ListIndexes").unaudited() => |this, request| this.list_indexes(request);
    gc_confirm(data::GcConfirmRequest) -> data::GcConfirmResponse:
        write("GcConfirm").unaudited() => |this, request| this.gc_confirm(request);
    report_data_node_tt_msgs(data::ReportDataNodeTtMsgsRequest) -> common::Status:
        write("ReportDataNodeTtMsgs").unaudited() => |_, _| std::future::ready(Ok(()));
    gc_control(data::GcControlRequest) -> common::Status:
        write("GcControl").operator() => |this, request| this.gc_control(request);
    create_snapshot(data::CreateSnapshotRequest) -> common::Status:
        write("CreateSnapshot") => |this, request| this.create_snapshot_by_id(request);
    drop_snapshot(data::DropSnapshotRequest) -> common::Status:
        write("DropSnapshot") => |this, request| this.drop_snapshot_by_id(request);
    list_snapshots(data::ListSnapshotsRequest) -> data::ListSnapshotsResponse:
        write("ListSnapshots").unaudited() => |this, request| this.list_snapshots_by_id(request);
    describe_snapshot(data::DescribeSnapshotRequest) -> data::DescribeSnapshotResponse:
        write("DescribeSnapshot").unaudited() => |this, request| this.describe_snapshot_by_id(request);
    restore_snapshot(data::RestoreSnapshotRequest) -> data::RestoreSnapshotResponse:
        write("RestoreSnapshot") => |this, request| this.restore_snapshot_by_id(request);
    get_restore_snapshot_state(data::GetRestoreSnapshotStateRequest) -> data::GetRestoreSnapshotStateResponse:
        write("GetRestoreSnapshotState").unaudited() => |this, request| this.restore_state_by_id(request);
    list_restore_snapshot_jobs(data::ListRestoreSnapshotJobsRequest) -> data::ListRestoreSnapshotJobsResponse:
        write("ListRestoreSnapshotJobs").unaudited() => |this, request| this.restore_jobs_by_id(request);
    export_snapshot(data::ExportSnapshotRequest) -> data::ExportSnapshotResponse:
        write("ExportSnapshot") => |this, request| this.export_snapshot_by_id(request);
    get_export_snapshot_state(data::GetExportSnapshotStateRequest) -> data::GetExportSnapshotStateResponse:
        write("GetExportSnapshotState").unaudited() => |this, request| this.export_state_for_proxy(request);
    pin_snapshot_data(data::PinSnapshotDataRequest) -> data::PinSnapshotDataResponse:
        write("PinSnapshotData") => |this, request| this.pin_snapshot_by_id(request);
    unpin_snapshot_data(data::UnpinSnapshotDataRequest) -> common::Status:
        write("UnpinSnapshotData") => |this, request| this.unpin_snapshot_by_id(request);
    import_v2(internal::ImportRequestInternal) -> internal::ImportResponse:
        write("ImportV2") => |this, request| this.import(request);
    get_import_progress(internal::GetImportProgressRequest) -> internal::GetImportProgressResponse:
        write("GetImportProgress").unaudited() => |this, request| this.import_progress(request);
    list_imports(internal::ListImportsRequestInternal) -> internal::ListImportsResponse:
        write("ListImports").unaudited() => |this, request| this.report_imports(request);
    commit_import(data::CommitImportRequest) -> common::Status:
        write("CommitImport").long_timeout() =>
        |this, request| this.commit_import(&request.call, request.message.job_id);
    abort_import(data::AbortImportRequest) -> common::Status:
        write("AbortImport") => |this, request| this.roll_back_import(&request.call, request.message.job_id);
    handle_commit_vchannel(data::HandleCommitVchannelRequest) -> common::Status:
        write("HandleCommitVchannel").unaudited().idempotent() => |this, _| this.ack_import_commit();
    add_file_resource(milvus::AddFileResourceRequest) -> common::Status:
        write("AddFileResource") => |_, _| unsupported::<()>("AddFileResource");
    remove_file_resource(milvus::RemoveFileResourceRequest) -> common::Status:
        write("RemoveFileResource") => |_, _| unsupported::<()>("RemoveFileResource");
    list_file_resources(milvus::ListFileResourcesRequest) -> milvus::ListFileResourcesResponse:
        write("ListFileResources").unaudited() => |_, _| unsupported("ListFileResources");
}
