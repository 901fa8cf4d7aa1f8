//! The parts of Milvus' QueryNode service that the coordinator calls. A request that would crash a real node crashes
//! the simulated node too.

use roost_state_machine::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_state_machine::pb::milvus::{
    self, ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse,
};
use roost_state_machine::pb::query::query_node_server::QueryNode;
use roost_state_machine::pb::session::Role;
use roost_state_machine::pb::{common, internal, query};
use tonic::{Request, Response, Status};

use super::advice::with_advice;
use super::component::{NodeService, RpcResult};
use super::manager::admit;
use super::query_state::{Delegator, MilvusError, code, memory, to_status};

impl NodeService {
    /// Applies the injected faults and checks that the request is addressed to this node. Returns the server id.
    async fn admit<T>(&self, request: &Request<T>) -> Result<i64, Status> {
        Ok(admit(&self.node, request.metadata()).await?.server_id())
    }

    /// Waits while loads are stuck. Fails if the process that accepted the request has ended meanwhile.
    async fn wait_for_loads(&self, server_id: i64) -> Result<(), Status> {
        self.node.wait_for_loads().await;
        if self.node.server_id() == Some(server_id) { Ok(()) } else { Err(Status::unavailable("the process ended")) }
    }

    /// Crashes the node if the request lacks a field that Milvus dereferences without a nil check.
    fn crash_if_missing(&self, call: &str, missing: bool) -> Result<(), Status> {
        if !missing {
            return Ok(());
        }
        self.node.crash(&format!("{call} lacks a field that is read unguarded"));
        Err(Status::unavailable("the process ended"))
    }

    fn delegator(&self, vchannel: &str) -> Result<std::sync::Arc<Delegator>, MilvusError> {
        let delegator = self.node.query_state().delegator(vchannel);
        delegator.ok_or_else(|| MilvusError(code::CHANNEL_NOT_FOUND, format!("channel not found[channel={vchannel}]")))
    }

    fn watch(&self, request: &query::WatchDmChannelsRequest) -> Result<(), MilvusError> {
        if self.node.role() != Role::StreamingNode {
            return Err(MilvusError(code::INTERNAL, "only a streaming node reads a log".to_owned()));
        }
        if request.index_info_list.is_empty() {
            return Err(MilvusError(code::INDEX_NOT_FOUND, "no index".to_owned()));
        }
        let channel = request.infos.first().map(|info| info.channel_name.as_str()).unwrap_or_default();
        if self.node.query_state().delegator(channel).is_some() {
            return Ok(());
        }
        let fields = request.schema.as_ref().map(|schema| schema.fields.as_slice()).unwrap_or_default();
        if ![0, 1].iter().all(|system| fields.iter().any(|field| field.field_id == *system)) {
            return Err(MilvusError(code::INTERNAL, "the schema lacks the system fields".to_owned()));
        }
        self.node.query_state().file_resources.check(request.schema.as_ref())?;
        self.node.query_state().add(Delegator::watch(&self.node, request)?);
        Ok(())
    }

    fn load(&self, request: &query::LoadSegmentsRequest) -> Result<(), MilvusError> {
        if request.index_info_list.is_empty() {
            return Err(MilvusError(code::INDEX_NOT_FOUND, "no index".to_owned()));
        }
        let info = request.infos.first().ok_or_else(|| MilvusError(code::INTERNAL, "no segment".to_owned()))?;
        if request.need_transfer {
            let loaded = self.delegator(&info.insert_channel)?.load(request, info, self.node.is_v3());
            self.node.query_state().touch();
            return loaded;
        }
        let state = self.node.query_state();
        state.file_resources.check(request.schema.as_ref())?;
        state.segments.load(&self.node, request, info)?;
        state.touch();
        Ok(())
    }
}

/// Splits a text into lower-case words, like Milvus' standard analyzer.
fn standard_analyze(text: &str) -> milvus::AnalyzerResult {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    let token = |word: &str| milvus::AnalyzerToken { token: word.to_lowercase(), ..Default::default() };
    milvus::AnalyzerResult { tokens: words.map(token).collect() }
}

fn unsupported(call: &str) -> Status {
    Status::unimplemented(with_advice(&format!("no simulated node answers {call}")))
}

#[tonic::async_trait]
impl QueryNode for NodeService {
    async fn show_configurations(
        &self,
        request: Request<ShowConfigurationsRequest>,
    ) -> RpcResult<ShowConfigurationsResponse> {
        self.configurations(request).await
    }

    async fn get_component_states(&self, _: Request<GetComponentStatesRequest>) -> RpcResult<ComponentStates> {
        self.states().await
    }

    async fn get_metrics(&self, request: Request<GetMetricsRequest>) -> RpcResult<GetMetricsResponse> {
        self.metrics(request).await
    }

    async fn watch_dm_channels(&self, request: Request<query::WatchDmChannelsRequest>) -> RpcResult<common::Status> {
        let server_id = self.admit(&request).await?;
        let request = request.into_inner();
        let position = request.infos.first().and_then(|info| info.seek_position.as_ref());
        let is_invalid = position.is_some_and(|position| super::message::offset_of(position).is_none());
        self.crash_if_missing("WatchDmChannels", request.base.is_none() || request.infos.is_empty() || is_invalid)?;
        self.wait_for_loads(server_id).await?;
        Ok(Response::new(to_status(self.watch(&request))))
    }

    async fn unsub_dm_channel(&self, request: Request<query::UnsubDmChannelRequest>) -> RpcResult<common::Status> {
        self.admit(&request).await?;
        self.node.query_state().unsubscribe(&request.get_ref().channel_name);
        Ok(Response::new(to_status(Ok(()))))
    }

    async fn load_segments(&self, request: Request<query::LoadSegmentsRequest>) -> RpcResult<common::Status> {
        let server_id = self.admit(&request).await?;
        let request = request.into_inner();
        self.crash_if_missing("LoadSegments", request.base.is_none() || request.infos.is_empty())?;
        let downloaded = match self.node.world.node(request.dst_node_id).zip(request.infos.first()) {
            Some((worker, info)) => memory::download(worker, &request, info).await,
            None => Ok(()),
        };
        self.wait_for_loads(server_id).await?;
        Ok(Response::new(to_status(downloaded.and_then(|()| self.load(&request)))))
    }

    async fn release_segments(&self, request: Request<query::ReleaseSegmentsRequest>) -> RpcResult<common::Status> {
        self.admit(&request).await?;
        let request = request.into_inner();
        self.crash_if_missing("ReleaseSegments", request.base.is_none())?;
        let state = self.node.query_state();
        if request.need_transfer {
            let released = self.delegator(&request.shard).map(|delegator| delegator.release(&request));
            state.touch();
            return Ok(Response::new(to_status(released)));
        }
        for id in &request.segment_i_ds {
            state.segments.release(*id);
        }
        state.touch();
        Ok(Response::new(to_status(Ok(()))))
    }

    async fn sync_distribution(&self, request: Request<query::SyncDistributionRequest>) -> RpcResult<common::Status> {
        self.admit(&request).await?;
        let request = request.into_inner();
        let synced = self.delegator(&request.channel).and_then(|delegator| delegator.sync(&request));
        self.node.query_state().touch();
        Ok(Response::new(to_status(synced)))
    }

    async fn get_data_distribution(
        &self,
        request: Request<query::GetDataDistributionRequest>,
    ) -> RpcResult<query::GetDataDistributionResponse> {
        let server_id = self.admit(&request).await?;
        Ok(Response::new(self.node.query_state().distribution(
            server_id,
            self.node.memory_bytes(),
            request.get_ref().last_update_ts,
        )))
    }

    async fn drop_index(&self, request: Request<query::DropIndexRequest>) -> RpcResult<common::Status> {
        self.admit(&request).await?;
        if self.node.is_v3() {
            return Err(Status::unimplemented("unknown method DropIndex for service milvus.proto.query.QueryNode"));
        }
        let request = request.into_inner();
        if request.need_transfer {
            let dropped = self.delegator(&request.channel).and_then(|delegator| delegator.drop_indexes(&request));
            return Ok(Response::new(to_status(dropped)));
        }
        self.node.query_state().segments.drop_indexes(request.segment_id, &request.index_i_ds);
        self.node.query_state().touch();
        Ok(Response::new(to_status(Ok(()))))
    }

    async fn release_collection(&self, _: Request<query::ReleaseCollectionRequest>) -> RpcResult<common::Status> {
        Err(unsupported("ReleaseCollection"))
    }

    async fn load_partitions(&self, _: Request<query::LoadPartitionsRequest>) -> RpcResult<common::Status> {
        Err(unsupported("LoadPartitions"))
    }

    async fn release_partitions(&self, _: Request<query::ReleasePartitionsRequest>) -> RpcResult<common::Status> {
        Err(unsupported("ReleasePartitions"))
    }

    async fn get_segment_info(
        &self,
        _: Request<query::GetSegmentInfoRequest>,
    ) -> RpcResult<query::GetSegmentInfoResponse> {
        Err(unsupported("GetSegmentInfo"))
    }

    async fn get_statistics(
        &self,
        request: Request<query::GetStatisticsRequest>,
    ) -> RpcResult<internal::GetStatisticsResponse> {
        self.admit(&request).await?;
        let query::GetStatisticsRequest { req, dml_channels, .. } = request.into_inner();
        self.crash_if_missing("GetStatistics", req.is_none())?;
        let count = async {
            let mut count = 0;
            for vchannel in &dml_channels {
                count += self.delegator(vchannel)?.rows(&[]).await?.len();
            }
            Ok(count)
        };
        let count = count.await;
        let stat = |count: &usize| common::KeyValuePair { key: "row_count".to_owned(), value: count.to_string() };
        let stats = count.iter().map(stat).collect();
        Ok(Response::new(internal::GetStatisticsResponse {
            base: None,
            status: Some(to_status(count.map(drop))),
            stats,
        }))
    }

    async fn query(&self, _: Request<query::QueryRequest>) -> RpcResult<internal::RetrieveResults> {
        Err(unsupported("Query"))
    }

    async fn query_segments(&self, _: Request<query::QueryRequest>) -> RpcResult<internal::RetrieveResults> {
        Err(unsupported("QuerySegments"))
    }

    async fn delete(&self, _: Request<query::DeleteRequest>) -> RpcResult<common::Status> {
        Err(unsupported("Delete"))
    }

    async fn delete_batch(&self, _: Request<query::DeleteBatchRequest>) -> RpcResult<query::DeleteBatchResponse> {
        Err(unsupported("DeleteBatch"))
    }

    async fn update_schema(&self, _: Request<query::UpdateSchemaRequest>) -> RpcResult<common::Status> {
        Err(unsupported("UpdateSchema"))
    }

    async fn run_analyzer(
        &self,
        request: Request<query::RunAnalyzerRequest>,
    ) -> RpcResult<milvus::RunAnalyzerResponse> {
        self.admit(&request).await?;
        let results = request.get_ref().placeholder.iter().map(|text| standard_analyze(&String::from_utf8_lossy(text)));
        let status = Some(common::Status::default());
        Ok(Response::new(milvus::RunAnalyzerResponse { status, results: results.collect() }))
    }

    async fn validate_analyzer(
        &self,
        request: Request<query::ValidateAnalyzerRequest>,
    ) -> RpcResult<query::ValidateAnalyzerResponse> {
        self.admit(&request).await?;
        let infos = &request.get_ref().analyzer_infos;
        let resolved = crate::analyzer::first_error(infos)
            .map_or_else(|| self.node.query_state().file_resources.resolve(infos), Err);
        let resource_ids = resolved.clone().unwrap_or_default();
        let result = resolved.map(drop).map_err(|reason| MilvusError(1100, format!("{reason}: invalid parameter")));
        Ok(Response::new(query::ValidateAnalyzerResponse { status: Some(to_status(result)), resource_ids }))
    }

    async fn sync_file_resource(
        &self,
        request: Request<internal::SyncFileResourceRequest>,
    ) -> RpcResult<common::Status> {
        self.admit(&request).await?;
        self.sync_resources(request.into_inner())
    }
}
