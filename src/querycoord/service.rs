//! The QueryCoord service on the internal listener, for Milvus' own processes.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::error::Rejection;
use roost_core::pb::{common, internal, milvus, query};
use roost_core::rpc::handler::handlers;

use super::QueryCoord;

impl QueryCoord {
    /// Even reads run on the leader, because they use more state than the log holds.
    pub const METHODS: MethodTable = MethodTable {
        service: "milvus.proto.query.QueryCoord",
        api: Api::Internal,
        rows: &[
            Row::log("ShowLoadCollections").unaudited().viewer(),
            Row::log("ShowLoadPartitions").unaudited(),
            Row::log("LoadPartitions"),
            Row::log("ReleasePartitions"),
            Row::log("LoadCollection").operator(),
            Row::log("ReleaseCollection").operator(),
            Row::log("SyncNewCreatedPartition"),
            Row::log("GetPartitionStates").unaudited(),
            Row::log("GetLoadSegmentInfo").unaudited(),
            Row::log("LoadBalance").operator(),
            Row::log("ShowConfigurations").unaudited(),
            Row::log("GetMetrics").unaudited(),
            Row::log("GetReplicas").unaudited().viewer(),
            Row::log("GetShardLeaders").unaudited(),
            Row::log("CheckHealth").unaudited(),
            Row::log("CreateResourceGroup").operator(),
            Row::log("UpdateResourceGroups").operator(),
            Row::log("DropResourceGroup").operator(),
            Row::log("TransferNode").operator(),
            Row::log("TransferReplica").operator(),
            Row::log("ListResourceGroups").unaudited().viewer(),
            Row::log("DescribeResourceGroup").unaudited().viewer(),
            Row::log("ListLoadedSegments").unaudited(),
            Row::log("ListCheckers").unaudited(),
            Row::log("ActivateChecker"),
            Row::log("DeactivateChecker"),
            Row::log("ListQueryNode").unaudited().viewer(),
            Row::log("GetQueryNodeDistribution").unaudited().viewer(),
            Row::log("SuspendBalance").operator(),
            Row::log("ResumeBalance").operator(),
            Row::log("CheckBalanceStatus").unaudited().viewer(),
            Row::log("SuspendNode").operator(),
            Row::log("ResumeNode").operator(),
            Row::log("TransferSegment").operator(),
            Row::log("TransferChannel").operator(),
            Row::log("CheckQueryNodeDistribution").unaudited().viewer(),
            Row::log("UpdateLoadConfig").operator(),
            Row::log("RunAnalyzer").unaudited(),
            Row::log("ValidateAnalyzer").unaudited(),
        ],
    };
}

#[tonic::async_trait]
impl query::query_coord_server::QueryCoord for QueryCoord {
    handlers! {
        show_load_collections(query::ShowCollectionsRequest) -> query::ShowCollectionsResponse =
            |this, asked| this.show_collections(asked);
        show_load_partitions(query::ShowPartitionsRequest) -> query::ShowPartitionsResponse =
            |this, asked| this.show_partitions(asked);
        load_partitions(query::LoadPartitionsRequest) -> common::Status =
            |this, asked| this.load_partitions_by_id(asked);
        release_partitions(query::ReleasePartitionsRequest) -> common::Status =
            |this, asked| this.release_partitions_by_id(asked);
        load_collection(query::LoadCollectionRequest) -> common::Status =
            |this, asked| this.load_collection_by_id(asked);
        release_collection(query::ReleaseCollectionRequest) -> common::Status =
            |this, asked| this.release_collection_by_id(asked);
        sync_new_created_partition(query::SyncNewCreatedPartitionRequest) -> common::Status =
            |this, asked| this.sync_partition(asked);
        get_partition_states(query::GetPartitionStatesRequest) -> query::GetPartitionStatesResponse =
            |this, asked| this.partition_states(asked);
        get_load_segment_info(query::GetSegmentInfoRequest) -> query::GetSegmentInfoResponse =
            |this, asked| this.load_segment_info(asked);
        load_balance(query::LoadBalanceRequest) -> common::Status = |this, asked| this.load_balance_by_id(asked);
        transfer_segment(query::TransferSegmentRequest) -> common::Status = |this, asked| this.move_segments(asked);
        transfer_channel(query::TransferChannelRequest) -> common::Status = |this, asked| this.move_channels(asked);
        show_configurations(internal::ShowConfigurationsRequest) -> internal::ShowConfigurationsResponse =
            |this, asked| this.operations.configurations(asked);
        get_metrics(milvus::GetMetricsRequest) -> milvus::GetMetricsResponse = |this, asked| this.metrics(asked);
        get_replicas(milvus::GetReplicasRequest) -> milvus::GetReplicasResponse =
            |this, asked| this.replicas(asked);
        get_shard_leaders(query::GetShardLeadersRequest) -> query::GetShardLeadersResponse =
            |this, asked| this.shard_leaders(asked);
        check_health(milvus::CheckHealthRequest) -> milvus::CheckHealthResponse =
            |this, asked| this.check_health(asked);
        create_resource_group(milvus::CreateResourceGroupRequest) -> common::Status =
            |this, asked| this.create_group(asked);
        update_resource_groups(query::UpdateResourceGroupsRequest) -> common::Status =
            |this, asked| this.update_groups(asked, &asked.message.resource_groups);
        drop_resource_group(milvus::DropResourceGroupRequest) -> common::Status = |this, asked| this.drop_group(asked);
        transfer_node(milvus::TransferNodeRequest) -> common::Status = |this, asked| this.transfer_node(asked);
        transfer_replica(query::TransferReplicaRequest) -> common::Status =
            |this, asked| this.transfer_replica_by_id(asked);
        list_resource_groups(milvus::ListResourceGroupsRequest) -> milvus::ListResourceGroupsResponse =
            |this, asked| this.list_groups(asked);
        describe_resource_group(query::DescribeResourceGroupRequest) -> query::DescribeResourceGroupResponse =
            |this, asked| this.describe_group_by_id(asked);
        list_loaded_segments(query::ListLoadedSegmentsRequest) -> query::ListLoadedSegmentsResponse =
            |this, asked| this.list_loaded_segments(&asked.call);
        list_checkers(query::ListCheckersRequest) -> query::ListCheckersResponse = |this, _| this.checkers();
        activate_checker(query::ActivateCheckerRequest) -> common::Status = |_, _| no_checkers();
        deactivate_checker(query::DeactivateCheckerRequest) -> common::Status = |_, _| no_checkers();
        list_query_node(query::ListQueryNodeRequest) -> query::ListQueryNodeResponse =
            |this, asked| this.list_nodes(asked);
        get_query_node_distribution(query::GetQueryNodeDistributionRequest) -> query::GetQueryNodeDistributionResponse =
            |this, asked| this.node_distribution(asked);
        suspend_balance(query::SuspendBalanceRequest) -> common::Status =
            |this, asked| this.set_balancing(asked, false);
        resume_balance(query::ResumeBalanceRequest) -> common::Status = |this, asked| this.set_balancing(asked, true);
        check_balance_status(query::CheckBalanceStatusRequest) -> query::CheckBalanceStatusResponse =
            |this, asked| this.is_balancing(asked);
        suspend_node(query::SuspendNodeRequest) -> common::Status =
            |this, asked| this.suspend(asked, asked.message.node_id, true);
        resume_node(query::ResumeNodeRequest) -> common::Status =
            |this, asked| this.suspend(asked, asked.message.node_id, false);
        check_query_node_distribution(query::CheckQueryNodeDistributionRequest) -> common::Status =
            |this, asked| this.check_distribution(asked);
        update_load_config(query::UpdateLoadConfigRequest) -> common::Status = |this, asked| this.update_load(asked);
        run_analyzer(query::RunAnalyzerRequest) -> milvus::RunAnalyzerResponse =
            |this, asked| this.run_analyzer(asked);
        validate_analyzer(query::ValidateAnalyzerRequest) -> query::ValidateAnalyzerResponse =
            |this, asked| this.validate_analyzer(asked);
    }
}

async fn no_checkers() -> Result<(), CallError> {
    let detail = "Roost has no checkers to switch; SuspendBalance stops the moves for balance".to_owned();
    Err(Rejection::Unimplemented { detail }.into())
}
