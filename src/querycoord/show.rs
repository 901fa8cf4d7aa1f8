//! Internal RPCs that report the load state of collections and partitions to proxies and other coordinators.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::common;
use roost_state_machine::pb::query::{
    GetPartitionStatesRequest, GetPartitionStatesResponse, ListLoadedSegmentsResponse, PartitionState, PartitionStates,
    ShowCollectionsRequest, ShowCollectionsResponse, ShowPartitionsRequest, ShowPartitionsResponse,
};
use roost_state_machine::pb::schema::LongArray;
use roost_state_machine::state::View;

use super::progress::COMPLETE;
use super::{LoadProgress, QueryCoord};

impl QueryCoord {
    /// Returns the requested collections, each of which must be loaded, or all loaded ones if the list is empty.
    pub(super) async fn show_collections(
        &self,
        request: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let ids = &request.message.collection_i_ds;
        let view = self.metastore.view(&request.call).await?;
        let mut response = ShowCollectionsResponse { status: Some(common::Status::default()), ..Default::default() };
        for id in ids {
            let progress = LoadProgress::read(&view, *id)?.ok_or_else(|| self.not_loaded(*id))?;
            self.append_collection(&mut response, *id, &progress);
        }
        let mut after = None;
        while ids.is_empty() {
            let page = view.loads(after, limits::LIST_PAGE_SIZE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.collection_id);
            for load in &page {
                if let Some(progress) = LoadProgress::read(&view, load.collection_id)? {
                    self.append_collection(&mut response, load.collection_id, &progress);
                }
            }
        }
        Ok(response)
    }

    /// Appends one collection to the parallel lists of the response.
    fn append_collection(&self, response: &mut ShowCollectionsResponse, id: i64, progress: &LoadProgress) {
        response.collection_i_ds.push(id);
        response.in_memory_percentages.push(progress.percent());
        response.query_service_available.push(true);
        response.refresh_progress.push(self.refresh_percent(progress));
        response.load_fields.push(LongArray { data: progress.fields().to_vec() });
    }

    /// Returns 0 while a refresh is pending, else 100. An idle or not yet served collection has nothing to refresh.
    pub(super) fn refresh_percent(&self, progress: &LoadProgress) -> i64 {
        let is_served =
            progress.serving.as_ref().is_some_and(|serving| serving.target_version != 0 && !serving.is_idle());
        if !is_served || self.serving.cache.is_refreshed(progress.load.collection_id) { COMPLETE } else { 0 }
    }

    pub(super) fn not_loaded(&self, id: i64) -> Rejection {
        let detail = self.serving.cache.abort_reason(id).unwrap_or_default();
        Rejection::CollectionNotLoaded { collection: id.to_string(), detail }
    }

    pub(super) fn partition_not_loaded(&self, collection: i64, id: i64) -> Rejection {
        let detail = self.serving.cache.abort_reason(collection).unwrap_or_default();
        Rejection::PartitionNotLoaded { partition: id.to_string(), detail }
    }

    /// Returns the requested partitions, each of which must be loaded, or all loaded ones if the list is empty.
    pub(super) async fn show_partitions(
        &self,
        request: &CallContext<ShowPartitionsRequest>,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let ShowPartitionsRequest { collection_id, partition_i_ds: ids, .. } = &request.message;
        let mut response = ShowPartitionsResponse { status: Some(common::Status::default()), ..Default::default() };
        let view = self.metastore.view(&request.call).await?;
        let refresh_percent =
            LoadProgress::read(&view, *collection_id)?.map_or(COMPLETE, |progress| self.refresh_percent(&progress));
        for (id, percent) in self.partition_percents(&view, *collection_id, ids)? {
            response.partition_i_ds.push(id);
            response.in_memory_percentages.push(percent);
            response.refresh_progress.push(refresh_percent);
        }
        Ok(response)
    }

    pub(super) async fn partition_states(
        &self,
        request: &CallContext<GetPartitionStatesRequest>,
    ) -> Result<GetPartitionStatesResponse, CallError> {
        let GetPartitionStatesRequest { collection_id, partition_i_ds: ids, .. } = &request.message;
        let state = |(partition_id, percent): (i64, i64)| {
            let state = if percent < COMPLETE { PartitionState::PartialInMemory } else { PartitionState::InMemory };
            PartitionStates { partition_id, state: state.into(), in_memory_percentage: percent }
        };
        let partitions = self.partition_percents(&self.metastore.view(&request.call).await?, *collection_id, ids)?;
        if partitions.is_empty() {
            return Err(self.not_loaded(*collection_id).into());
        }
        let partition_descriptions = partitions.into_iter().map(state).collect();
        Ok(GetPartitionStatesResponse { status: Some(common::Status::default()), partition_descriptions })
    }

    fn partition_percents(&self, view: &View<'_>, collection: i64, ids: &[i64]) -> Result<Vec<(i64, i64)>, CallError> {
        let progress = LoadProgress::read(view, collection)?;
        if ids.is_empty() {
            let Some(progress) = progress else { return Ok(Vec::new()) };
            let all = view.partitions(collection)?.into_iter().map(|partition| partition.id);
            return Ok(all.filter_map(|id| Some((id, progress.partition_percent(id)?))).collect());
        }
        let percent = |id: &i64| {
            let percent = progress.as_ref().and_then(|progress| progress.partition_percent(*id));
            Ok((*id, percent.ok_or_else(|| self.partition_not_loaded(collection, *id))?))
        };
        ids.iter().map(percent).collect()
    }

    /// Returns the segments whose files must not be deleted.
    pub(super) async fn list_loaded_segments(&self, call: &Call) -> Result<ListLoadedSegmentsResponse, CallError> {
        self.wait_for_first_round(call).await?;
        let segment_i_ds = self.loaded_segments().into_iter().collect();
        Ok(ListLoadedSegmentsResponse { status: Some(common::Status::default()), segment_i_ds })
    }
}
