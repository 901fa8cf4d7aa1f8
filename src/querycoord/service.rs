//! The QueryCoord gRPC service on the internal listener, called by Milvus components.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_core::error::Rejection;
use roost_core::pb::{common, internal, milvus, query};
use roost_core::rpc::handler::handlers;

use super::QueryCoord;

impl QueryCoord {
    /// Even reads run on the leader, because they use in-memory state that is not replicated.
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.query.QueryCoord",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::write("ShowLoadCollections").unaudited().viewer(),
            MethodSpec::write("ShowLoadPartitions").unaudited(),
            MethodSpec::write("LoadPartitions"),
            MethodSpec::write("ReleasePartitions"),
            MethodSpec::write("LoadCollection").operator(),
            MethodSpec::write("ReleaseCollection").operator(),
            MethodSpec::write("SyncNewCreatedPartition"),
            MethodSpec::write("GetPartitionStates").unaudited(),
            MethodSpec::write("GetLoadSegmentInfo").unaudited(),
            MethodSpec::write("LoadBalance").operator(),
            MethodSpec::write("ShowConfigurations").unaudited(),
            MethodSpec::write("GetMetrics").unaudited(),
            MethodSpec::write("GetReplicas").unaudited().viewer(),
            MethodSpec::write("GetShardLeaders").unaudited(),
            MethodSpec::write("CheckHealth").unaudited(),
            MethodSpec::write("CreateResourceGroup").operator(),
            MethodSpec::write("UpdateResourceGroups").operator(),
            MethodSpec::write("DropResourceGroup").operator(),
            MethodSpec::write("TransferNode").operator(),
            MethodSpec::write("TransferReplica").operator(),
            MethodSpec::write("ListResourceGroups").unaudited().viewer(),
            MethodSpec::write("DescribeResourceGroup").unaudited().viewer(),
            MethodSpec::write("ListLoadedSegments").unaudited(),
            MethodSpec::write("ListCheckers").unaudited(),
            MethodSpec::write("ActivateChecker"),
            MethodSpec::write("DeactivateChecker"),
            MethodSpec::write("ListQueryNode").unaudited().viewer(),
            MethodSpec::write("GetQueryNodeDistribution").unaudited().viewer(),
            MethodSpec::write("SuspendBalance").operator(),
            MethodSpec::write("ResumeBalance").operator(),
            MethodSpec::write("CheckBalanceStatus").unaudited().viewer(),
            MethodSpec::write("SuspendNode").operator(),
            MethodSpec::write("ResumeNode").operator(),
            MethodSpec::write("TransferSegment").operator(),
            MethodSpec::write("TransferChannel").operator(),
            MethodSpec::write("CheckQueryNodeDistribution").unaudited().viewer(),
            MethodSpec::write("UpdateLoadConfig").operator(),
            MethodSpec::write("RunAnalyzer").unaudited(),
            MethodSpec::write("ValidateAnalyzer").unaudited(),
        ],
    };
}

#[tonic::async_trait]
impl query::query_coord_server::QueryCoord for QueryCoord {
    handlers! {
        show_load_collections(query::ShowCollectionsRequest) -> query::ShowCollectionsResponse =
            |this, request| this.show_collections(request);
        show_load_partitions(query::ShowPartitionsRequest) -> query::ShowPartitionsResponse =
            |this, request| this.show_partitions(request);
        load_partitions(query::LoadPartitionsRequest) -> common::Status =
            |this, request| this.load_partitions_by_id(request);
        release_partitions(query::ReleasePartitionsRequest) -> common::Status =
            |this, request| this.release_partitions_by_id(request);
        load_collection(query::LoadCollectionRequest) -> common::Status =
            |this, request| this.load_collection_by_id(request);
        release_collection(query::ReleaseCollectionRequest) -> common::Status =
            |this, request| this.release_collection_by_id(request);
        sync_new_created_partition(query::SyncNewCreatedPartitionRequest) -> common::Status =
            |this, request| this.sync_partition(request);
        get_partition_states(query::GetPartitionStatesRequest) -> query::GetPartitionStatesResponse =
            |this, request| this.partition_states(request);
        get_load_segment_info(query::GetSegmentInfoRequest) -> query::GetSegmentInfoResponse =
            |this, request| this.load_segment_info(request);
        load_balance(query::LoadBalanceRequest) -> common::Status = |this, request| this.load_balance_by_id(request);
        transfer_segment(query::TransferSegmentRequest) -> common::Status = |this, request| this.move_segments(request);
        transfer_channel(query::TransferChannelRequest) -> common::Status = |this, request| this.move_channels(request);
        show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse =
            |this, request| this.operations.show_configurations(request);
        get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse = |this, request| this.metrics(request);
        get_replicas(milvus::GetReplicasRequest) -> milvus::GetReplicasResponse =
            |this, request| this.replicas(request);
        get_shard_leaders(query::GetShardLeadersRequest) -> query::GetShardLeadersResponse =
            |this, request| this.shard_leaders(request);
        check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse =
            |this, request| this.check_health(request);
        create_resource_group(milvus::CreateResourceGroupRequest) -> common::Status =
            |this, request| this.create_group(request);
        update_resource_groups(query::UpdateResourceGroupsRequest) -> common::Status =
            |this, request| this.update_groups(request, &request.message.resource_groups);
        drop_resource_group(milvus::DropResourceGroupRequest) -> common::Status = |this, request| this.drop_group(request);
        transfer_node(milvus::TransferNodeRequest) -> common::Status = |this, request| this.transfer_node(request);
        transfer_replica(query::TransferReplicaRequest) -> common::Status =
            |this, request| this.transfer_replica_by_id(request);
        list_resource_groups(milvus::ListResourceGroupsRequest) -> milvus::ListResourceGroupsResponse =
            |this, request| this.list_groups(request);
        describe_resource_group(query::DescribeResourceGroupRequest) -> query::DescribeResourceGroupResponse =
            |this, request| this.describe_group_by_id(request);
        list_loaded_segments(query::ListLoadedSegmentsRequest) -> query::ListLoadedSegmentsResponse =
            |this, request| this.list_loaded_segments(&request.call);
        list_checkers(query::ListCheckersRequest) -> query::ListCheckersResponse = |this, _| this.checkers();
        activate_checker(query::ActivateCheckerRequest) -> common::Status = |_, _| no_checkers();
        deactivate_checker(query::DeactivateCheckerRequest) -> common::Status = |_, _| no_checkers();
        list_query_node(query::ListQueryNodeRequest) -> query::ListQueryNodeResponse =
            |this, request| this.list_nodes(request);
        get_query_node_distribution(query::GetQueryNodeDistributionRequest) -> query::GetQueryNodeDistributionResponse =
            |this, request| this.node_distribution(request);
        suspend_balance(query::SuspendBalanceRequest) -> common::Status =
            |this, request| this.set_balancing(request, false);
        resume_balance(query::ResumeBalanceRequest) -> common::Status = |this, request| this.set_balancing(request, true);
        check_balance_status(query::CheckBalanceStatusRequest) -> query::CheckBalanceStatusResponse =
            |this, request| this.balance_status(request);
        suspend_node(query::SuspendNodeRequest) -> common::Status =
            |this, request| this.suspend(request, request.message.node_id, true);
        resume_node(query::ResumeNodeRequest) -> common::Status =
            |this, request| this.suspend(request, request.message.node_id, false);
        check_query_node_distribution(query::CheckQueryNodeDistributionRequest) -> common::Status =
            |this, request| this.check_distribution(request);
        update_load_config(query::UpdateLoadConfigRequest) -> common::Status = |this, request| this.update_load(request);
        run_analyzer(query::RunAnalyzerRequest) -> milvus::RunAnalyzerResponse =
            |this, request| this.run_analyzer(request);
        validate_analyzer(query::ValidateAnalyzerRequest) -> query::ValidateAnalyzerResponse =
            |this, request| this.validate_analyzer(request);
    }
}

async fn no_checkers() -> Result<(), CallError> {
    let detail = "Roost has no checkers to switch; SuspendBalance stops the moves for balance".to_owned();
    Err(Rejection::Unimplemented { detail }.into())
}
