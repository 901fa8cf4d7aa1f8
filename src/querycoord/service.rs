//! The QueryCoord gRPC service on the internal listener, called by Milvus components.

use roost_cluster::call_error::CallError;
use roost_cluster::method_table::ApiKind;
use roost_cluster::rpc::handler::service;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::{common, internal, milvus, query};

use super::QueryCoord;

service! {
    // Reads are declared as `write` too, so that they run on the leader: they use its unreplicated in-memory state.
    impl query::query_coord_server::QueryCoord for QueryCoord;
    name = "milvus.proto.query.QueryCoord";
    api = ApiKind::Internal;

    show_load_collections(query::ShowCollectionsRequest) -> query::ShowCollectionsResponse:
        write("ShowLoadCollections").unaudited().viewer() => |this, request| this.show_collections(request);
    show_load_partitions(query::ShowPartitionsRequest) -> query::ShowPartitionsResponse:
        write("ShowLoadPartitions").unaudited() => |this, request| this.show_partitions(request);
    load_partitions(query::LoadPartitionsRequest) -> common::Status:
        write("LoadPartitions").operator() => |this, request| this.load_partitions_by_id(request);
    release_partitions(query::ReleasePartitionsRequest) -> common::Status:
        write("ReleasePartitions") => |this, request| this.release_partitions_by_id(request);
    load_collection(query::LoadCollectionRequest) -> common::Status:
        write("LoadCollection").operator() => |this, request| this.load_collection_by_id(request);
    release_collection(query::ReleaseCollectionRequest) -> common::Status:
        write("ReleaseCollection").operator() => |this, request| this.release_collection_by_id(request);
    sync_new_created_partition(query::SyncNewCreatedPartitionRequest) -> common::Status:
        write("SyncNewCreatedPartition") => |this, request| this.sync_partition(request);
    get_partition_states(query::GetPartitionStatesRequest) -> query::GetPartitionStatesResponse:
        write("GetPartitionStates").unaudited() => |this, request| this.partition_states(request);
    get_load_segment_info(query::GetSegmentInfoRequest) -> query::GetSegmentInfoResponse:
        write("GetLoadSegmentInfo").unaudited() => |this, request| this.load_segment_info(request);
    load_balance(query::LoadBalanceRequest) -> common::Status:
        write("LoadBalance").operator() => |this, request| this.load_balance_by_id(request);
    transfer_segment(query::TransferSegmentRequest) -> common::Status:
        write("TransferSegment").operator() => |this, request| this.move_segments(request);
    transfer_channel(query::TransferChannelRequest) -> common::Status:
        write("TransferChannel").operator() => |this, request| this.move_channels(request);
    show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse:
        write("ShowConfigurations").unaudited() => |this, request| this.system_info.show_configurations(request);
    get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse:
        write("GetMetrics").unaudited() => |this, request| this.metrics(request);
    get_replicas(milvus::GetReplicasRequest) -> milvus::GetReplicasResponse:
        write("GetReplicas").unaudited().viewer() => |this, request| this.replicas(request);
    get_shard_leaders(query::GetShardLeadersRequest) -> query::GetShardLeadersResponse:
        write("GetShardLeaders").unaudited() => |this, request| this.shard_leaders(request);
    check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse:
        write("CheckHealth").unaudited() => |this, request| this.check_health(request);
    create_resource_group(milvus::CreateResourceGroupRequest) -> common::Status:
        write("CreateResourceGroup").operator() => |this, request| this.create_group(request);
    update_resource_groups(query::UpdateResourceGroupsRequest) -> common::Status:
        write("UpdateResourceGroups").operator() =>
        |this, request| this.update_groups(request, &request.message.resource_groups);
    drop_resource_group(milvus::DropResourceGroupRequest) -> common::Status:
        write("DropResourceGroup").operator() => |this, request| this.drop_group(request);
    transfer_node(milvus::TransferNodeRequest) -> common::Status:
        write("TransferNode").operator() => |this, request| this.transfer_node(request);
    transfer_replica(query::TransferReplicaRequest) -> common::Status:
        write("TransferReplica").operator() => |this, request| this.transfer_replica_by_id(request);
    list_resource_groups(milvus::ListResourceGroupsRequest) -> milvus::ListResourceGroupsResponse:
        write("ListResourceGroups").unaudited().viewer() => |this, request| this.list_groups(request);
    describe_resource_group(query::DescribeResourceGroupRequest) -> query::DescribeResourceGroupResponse:
        write("DescribeResourceGroup").unaudited().viewer() => |this, request| this.describe_group_by_id(request);
    list_loaded_segments(query::ListLoadedSegmentsRequest) -> query::ListLoadedSegmentsResponse:
        write("ListLoadedSegments").unaudited() => |this, request| this.list_loaded_segments(&request.call);
    list_checkers(query::ListCheckersRequest) -> query::ListCheckersResponse:
        write("ListCheckers").unaudited() => |this, _| this.checkers();
    activate_checker(query::ActivateCheckerRequest) -> common::Status:
        write("ActivateChecker") => |_, _| no_checkers();
    deactivate_checker(query::DeactivateCheckerRequest) -> common::Status:
        write("DeactivateChecker") => |_, _| no_checkers();
    list_query_node(query::ListQueryNodeRequest) -> query::ListQueryNodeResponse:
        write("ListQueryNode").unaudited().viewer() => |this, request| this.list_nodes(request);
    get_query_node_distribution(query::GetQueryNodeDistributionRequest) -> query::GetQueryNodeDistributionResponse:
        write("GetQueryNodeDistribution").unaudited().viewer() => |this, request| this.node_distribution(request);
    suspend_balance(query::SuspendBalanceRequest) -> common::Status:
        write("SuspendBalance").operator() => |this, request| this.set_balancing(request, false);
    resume_balance(query::ResumeBalanceRequest) -> common::Status:
        write("ResumeBalance").operator() => |this, request| this.set_balancing(request, true);
    check_balance_status(query::CheckBalanceStatusRequest) -> query::CheckBalanceStatusResponse:
        write("CheckBalanceStatus").unaudited().viewer() => |this, request| this.balance_status(request);
    suspend_node(query::SuspendNodeRequest) -> common::Status:
        write("SuspendNode").operator() => |this, request| this.set_suspended(request, request.message.node_id, true);
    resume_node(query::ResumeNodeRequest) -> common::Status:
        write("ResumeNode").operator() => |this, request| this.set_suspended(request, request.message.node_id, false);
    check_query_node_distribution(query::CheckQueryNodeDistributionRequest) -> common::Status:
        write("CheckQueryNodeDistribution").unaudited().viewer() => |this, request| this.check_distribution(request);
    update_load_config(query::UpdateLoadConfigRequest) -> common::Status:
        write("UpdateLoadConfig").operator() => |this, request| this.update_load(request);
    run_analyzer(query::RunAnalyzerRequest) -> milvus::RunAnalyzerResponse:
        write("RunAnalyzer").unaudited() => |this, request| this.run_analyzer(request);
    validate_analyzer(query::ValidateAnalyzerRequest) -> query::ValidateAnalyzerResponse:
        write("ValidateAnalyzer").unaudited() => |this, request| this.validate_analyzer(request);
}

async fn no_checkers() -> Result<(), CallError> {
    let detail = "Roost has no checkers to switch; SuspendBalance stops the moves for balance".to_owned();
    Err(Rejection::Unimplemented { detail }.into())
}
