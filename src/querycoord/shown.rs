//! The load state of collections and partitions, for proxies and other coordinators, by id.

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::pb::common;
use roost_core::pb::query::{
    GetPartitionStatesRequest, GetPartitionStatesResponse, ListLoadedSegmentsResponse, PartitionState, PartitionStates,
    ShowCollectionsRequest, ShowCollectionsResponse, ShowPartitionsRequest, ShowPartitionsResponse,
};
use roost_core::pb::schema::LongArray;
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;

use super::{Progress, QueryCoord};

const ALL: i64 = 100;

impl QueryCoord {
    /// Returns the requested collections, each of which must be loaded, or all loaded ones if the list is empty.
    pub(super) async fn show_collections(
        &self,
        asked: &CallContext<ShowCollectionsRequest>,
    ) -> Result<ShowCollectionsResponse, CallError> {
        let named = &asked.message.collection_i_ds;
        let view = self.metastore.view(&asked.call).await?;
        let mut list = ShowCollectionsResponse { status: Some(common::Status::default()), ..Default::default() };
        for id in named {
            let progress = Progress::read(&view, *id)?.ok_or_else(|| self.not_loaded(*id))?;
            self.list(&mut list, *id, &progress);
        }
        let mut after = None;
        while named.is_empty() {
            let page = view.loads(after, limits::LIST_PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.collection_id);
            for load in &page {
                if let Some(progress) = Progress::read(&view, load.collection_id)? {
                    self.list(&mut list, load.collection_id, &progress);
                }
            }
        }
        Ok(list)
    }

    /// Appends one collection to the parallel lists of the response.
    fn list(&self, list: &mut ShowCollectionsResponse, id: i64, progress: &Progress) {
        list.collection_i_ds.push(id);
        list.in_memory_percentages.push(progress.collection());
        list.query_service_available.push(true);
        list.refresh_progress.push(self.refresh_percent(progress));
        list.load_fields.push(LongArray { data: progress.fields().to_vec() });
    }

    /// Only what query nodes search can be refreshed.
    pub(super) fn refresh_percent(&self, progress: &Progress) -> i64 {
        let is_searched = progress.reached.as_ref().is_some_and(|reached| reached.target_version != 0);
        if !is_searched || self.serving.board.is_refreshed(progress.load.collection_id) { ALL } else { 0 }
    }

    pub(super) fn not_loaded(&self, id: i64) -> Rejection {
        let detail = self.serving.board.abandoned(id).unwrap_or_default();
        Rejection::CollectionNotLoaded { collection: id.to_string(), detail }
    }

    pub(super) fn partition_not_loaded(&self, collection: i64, id: i64) -> Rejection {
        let detail = self.serving.board.abandoned(collection).unwrap_or_default();
        Rejection::PartitionNotLoaded { partition: id.to_string(), detail }
    }

    /// Returns the requested partitions, each of which must be loaded, or all loaded ones if the list is empty.
    pub(super) async fn show_partitions(
        &self,
        asked: &CallContext<ShowPartitionsRequest>,
    ) -> Result<ShowPartitionsResponse, CallError> {
        let ShowPartitionsRequest { collection_id, partition_i_ds: named, .. } = &asked.message;
        let mut list = ShowPartitionsResponse { status: Some(common::Status::default()), ..Default::default() };
        let view = self.metastore.view(&asked.call).await?;
        let refreshed = Progress::read(&view, *collection_id)?.map_or(ALL, |progress| self.refresh_percent(&progress));
        for (id, percent) in self.partitions(&view, *collection_id, named)? {
            list.partition_i_ds.push(id);
            list.in_memory_percentages.push(percent);
            list.refresh_progress.push(refreshed);
        }
        Ok(list)
    }

    pub(super) async fn partition_states(
        &self,
        asked: &CallContext<GetPartitionStatesRequest>,
    ) -> Result<GetPartitionStatesResponse, CallError> {
        let GetPartitionStatesRequest { collection_id, partition_i_ds: named, .. } = &asked.message;
        let state = |(partition_id, percent): (i64, i64)| {
            let state = if percent < ALL { PartitionState::PartialInMemory } else { PartitionState::InMemory };
            PartitionStates { partition_id, state: state.into(), in_memory_percentage: percent }
        };
        let partitions = self.partitions(&self.metastore.view(&asked.call).await?, *collection_id, named)?;
        if partitions.is_empty() {
            return Err(self.not_loaded(*collection_id).into());
        }
        let partition_descriptions = partitions.into_iter().map(state).collect();
        Ok(GetPartitionStatesResponse { status: Some(common::Status::default()), partition_descriptions })
    }

    fn partitions(&self, view: &View<'_>, collection: i64, named: &[i64]) -> Result<Vec<(i64, i64)>, CallError> {
        let progress = Progress::read(view, collection)?;
        if named.is_empty() {
            let Some(progress) = progress else { return Ok(Vec::new()) };
            let all = view.partitions(collection)?.into_iter().map(|partition| partition.id);
            return Ok(all.filter_map(|id| Some((id, progress.partition(id)?))).collect());
        }
        let percent = |id: &i64| {
            let known = progress.as_ref().and_then(|progress| progress.partition(*id));
            Ok((*id, known.ok_or_else(|| self.partition_not_loaded(collection, *id))?))
        };
        named.iter().map(percent).collect()
    }

    /// Returns the segments whose files must not be deleted.
    pub(super) async fn list_loaded_segments(&self, call: &Call) -> Result<ListLoadedSegmentsResponse, CallError> {
        self.wait_for_first_round(call).await?;
        let segment_i_ds = self.loaded_segments().into_iter().collect();
        Ok(ListLoadedSegmentsResponse { status: Some(common::Status::default()), segment_i_ds })
    }
}
