//! Milvus' QueryNode service, as far as the coordinator calls it. Where Milvus' own process would end, so does this
//! one.

use tonic::{Request, Response, Status};

use super::component::{Answer, Component};
use super::orders::meant;
use super::reads::{Delegator, Refusal, code, status};
use super::refusals::with_advice;
use roost_core::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_core::pb::milvus::{self, ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse};
use roost_core::pb::query::query_node_server::QueryNode;
use roost_core::pb::session::Role;
use roost_core::pb::{common, internal, query};

impl Component {
    /// After the checks that every call of the coordinator goes through; the server id.
    async fn called<T>(&self, request: &Request<T>) -> Result<i64, Status> {
        self.node.reachable().await;
        self.node.awake().await;
        Ok(meant(&self.node, request.metadata())?.server_id())
    }

    /// Milvus' process reads these fields unguarded.
    fn unguarded(&self, call: &str, missing: bool) -> Result<(), Status> {
        if !missing {
            return Ok(());
        }
        self.node.dies(&format!("{call} lacks a field that is read unguarded"));
        Err(Status::unavailable("the process ended"))
    }

    fn delegator(&self, vchannel: &str) -> Result<std::sync::Arc<Delegator>, Refusal> {
        let found = self.node.reads().delegator(vchannel);
        found.ok_or_else(|| Refusal(code::CHANNEL_NOT_FOUND, format!("channel not found[channel={vchannel}]")))
    }

    fn watch(&self, request: &query::WatchDmChannelsRequest) -> Result<(), Refusal> {
        if self.node.role() != Role::StreamingNode {
            return Err(Refusal(code::OTHER, "only a streaming node reads a log".to_owned()));
        }
        if request.index_info_list.is_empty() {
            return Err(Refusal(code::INDEX_NOT_FOUND, "no index".to_owned()));
        }
        let channel = request.infos.first().map(|info| info.channel_name.as_str()).unwrap_or_default();
        if self.node.reads().delegator(channel).is_some() {
            return Ok(());
        }
        let fields = request.schema.as_ref().map(|schema| schema.fields.as_slice()).unwrap_or_default();
        if ![0, 1].iter().all(|system| fields.iter().any(|field| field.field_id == *system)) {
            return Err(Refusal(code::OTHER, "the schema lacks the system fields".to_owned()));
        }
        self.node.reads().file_resources.check(request.schema.as_ref())?;
        self.node.reads().add(Delegator::watch(&self.node.world, request)?);
        Ok(())
    }

    fn load(&self, request: &query::LoadSegmentsRequest) -> Result<(), Refusal> {
        if request.index_info_list.is_empty() {
            return Err(Refusal(code::INDEX_NOT_FOUND, "no index".to_owned()));
        }
        let info = request.infos.first().ok_or_else(|| Refusal(code::OTHER, "no segment".to_owned()))?;
        if request.need_transfer {
            let loaded = self.delegator(&info.insert_channel)?.load(request, info, self.node.is_3());
            self.node.reads().touch();
            return loaded;
        }
        let reads = self.node.reads();
        reads.file_resources.check(request.schema.as_ref())?;
        reads.segments.load(&self.node, request, info)?;
        reads.touch();
        Ok(())
    }
}

/// What Milvus' standard analyzer makes of a text: its words in lower case.
fn standard(text: &str) -> milvus::AnalyzerResult {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    let token = |word: &str| milvus::AnalyzerToken { token: word.to_lowercase(), ..Default::default() };
    milvus::AnalyzerResult { tokens: words.map(token).collect() }
}

fn refused(call: &str) -> Status {
    Status::unimplemented(with_advice(&format!("no simulated node answers {call}")))
}

#[tonic::async_trait]
impl QueryNode for Component {
    async fn show_configurations(
        &self,
        request: Request<ShowConfigurationsRequest>,
    ) -> Answer<ShowConfigurationsResponse> {
        self.configurations(request).await
    }

    async fn get_component_states(&self, _: Request<GetComponentStatesRequest>) -> Answer<ComponentStates> {
        self.states().await
    }

    async fn get_metrics(&self, request: Request<GetMetricsRequest>) -> Answer<GetMetricsResponse> {
        self.metrics(request).await
    }

    async fn watch_dm_channels(&self, request: Request<query::WatchDmChannelsRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        let request = request.into_inner();
        let place = request.infos.first().and_then(|info| info.seek_position.as_ref());
        let unreadable = place.is_some_and(|place| super::message::offset_of(place).is_none());
        self.unguarded("WatchDmChannels", request.base.is_none() || request.infos.is_empty() || unreadable)?;
        Ok(Response::new(status(self.watch(&request))))
    }

    async fn unsub_dm_channel(&self, request: Request<query::UnsubDmChannelRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        self.node.reads().unsubscribe(&request.get_ref().channel_name);
        Ok(Response::new(status(Ok(()))))
    }

    async fn load_segments(&self, request: Request<query::LoadSegmentsRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        let request = request.into_inner();
        self.unguarded("LoadSegments", request.base.is_none() || request.infos.is_empty())?;
        Ok(Response::new(status(self.load(&request))))
    }

    async fn release_segments(&self, request: Request<query::ReleaseSegmentsRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        let request = request.into_inner();
        self.unguarded("ReleaseSegments", request.base.is_none())?;
        let reads = self.node.reads();
        if request.need_transfer {
            let released = self.delegator(&request.shard).map(|delegator| delegator.release(&request));
            reads.touch();
            return Ok(Response::new(status(released)));
        }
        for id in &request.segment_i_ds {
            reads.segments.release(*id);
        }
        reads.touch();
        Ok(Response::new(status(Ok(()))))
    }

    async fn sync_distribution(&self, request: Request<query::SyncDistributionRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        let request = request.into_inner();
        let synced = self.delegator(&request.channel).and_then(|delegator| delegator.sync(&request));
        self.node.reads().touch();
        Ok(Response::new(status(synced)))
    }

    async fn get_data_distribution(
        &self,
        request: Request<query::GetDataDistributionRequest>,
    ) -> Answer<query::GetDataDistributionResponse> {
        let server_id = self.called(&request).await?;
        Ok(Response::new(self.node.reads().distribution(server_id, request.get_ref().last_update_ts)))
    }

    async fn drop_index(&self, request: Request<query::DropIndexRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        if self.node.is_3() {
            return Err(Status::unimplemented("unknown method DropIndex for service milvus.proto.query.QueryNode"));
        }
        let request = request.into_inner();
        if request.need_transfer {
            let dropped = self.delegator(&request.channel).and_then(|delegator| delegator.drop_indexes(&request));
            return Ok(Response::new(status(dropped)));
        }
        self.node.reads().segments.drop_indexes(request.segment_id, &request.index_i_ds);
        self.node.reads().touch();
        Ok(Response::new(status(Ok(()))))
    }

    async fn release_collection(&self, _: Request<query::ReleaseCollectionRequest>) -> Answer<common::Status> {
        Err(refused("ReleaseCollection"))
    }

    async fn load_partitions(&self, _: Request<query::LoadPartitionsRequest>) -> Answer<common::Status> {
        Err(refused("LoadPartitions"))
    }

    async fn release_partitions(&self, _: Request<query::ReleasePartitionsRequest>) -> Answer<common::Status> {
        Err(refused("ReleasePartitions"))
    }

    async fn get_segment_info(
        &self,
        _: Request<query::GetSegmentInfoRequest>,
    ) -> Answer<query::GetSegmentInfoResponse> {
        Err(refused("GetSegmentInfo"))
    }

    async fn get_statistics(&self, _: Request<query::GetStatisticsRequest>) -> Answer<internal::GetStatisticsResponse> {
        Err(refused("GetStatistics"))
    }

    async fn query(&self, _: Request<query::QueryRequest>) -> Answer<internal::RetrieveResults> {
        Err(refused("Query"))
    }

    async fn query_segments(&self, _: Request<query::QueryRequest>) -> Answer<internal::RetrieveResults> {
        Err(refused("QuerySegments"))
    }

    async fn delete(&self, _: Request<query::DeleteRequest>) -> Answer<common::Status> {
        Err(refused("Delete"))
    }

    async fn delete_batch(&self, _: Request<query::DeleteBatchRequest>) -> Answer<query::DeleteBatchResponse> {
        Err(refused("DeleteBatch"))
    }

    async fn update_schema(&self, _: Request<query::UpdateSchemaRequest>) -> Answer<common::Status> {
        Err(refused("UpdateSchema"))
    }

    async fn run_analyzer(&self, request: Request<query::RunAnalyzerRequest>) -> Answer<milvus::RunAnalyzerResponse> {
        self.called(&request).await?;
        let results = request.get_ref().placeholder.iter().map(|text| standard(&String::from_utf8_lossy(text)));
        let status = Some(common::Status::default());
        Ok(Response::new(milvus::RunAnalyzerResponse { status, results: results.collect() }))
    }

    async fn validate_analyzer(
        &self,
        request: Request<query::ValidateAnalyzerRequest>,
    ) -> Answer<query::ValidateAnalyzerResponse> {
        self.called(&request).await?;
        let infos = &request.get_ref().analyzer_infos;
        let found =
            crate::analyzer::refusal(infos).map_or_else(|| self.node.reads().file_resources.resolve(infos), Err);
        let resource_ids = found.clone().unwrap_or_default();
        let verdict = found.map(drop).map_err(|why| Refusal(1100, format!("{why}: invalid parameter")));
        Ok(Response::new(query::ValidateAnalyzerResponse { status: Some(status(verdict)), resource_ids }))
    }

    async fn sync_file_resource(&self, request: Request<internal::SyncFileResourceRequest>) -> Answer<common::Status> {
        self.called(&request).await?;
        self.sync_resources(request.into_inner())
    }
}
