//! Index RPCs from Milvus' proxies, which use ids and have already validated the parameters and filled in defaults.

use std::collections::BTreeMap;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, IndexState, KeyValuePair};
use roost_state_machine::pb::index::{
    AlterIndexRequest, CreateIndexRequest, DescribeIndexRequest, DescribeIndexResponse, DropIndexRequest,
    GetIndexBuildProgressRequest, GetIndexBuildProgressResponse, GetIndexInfoRequest, GetIndexInfoResponse,
    GetIndexStateRequest, GetIndexStateResponse, GetIndexStatisticsRequest, GetIndexStatisticsResponse,
    GetSegmentIndexStateRequest, GetSegmentIndexStateResponse, IndexInfo, ListIndexesRequest, ListIndexesResponse,
    SegmentIndexState, SegmentInfo,
};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::find_field;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;
use roost_state_machine::state::catalog::vector::is_vector_field;
use roost_state_machine::state::engine::limits::MAX_INDEX_DEFINITION_BYTES;
use roost_state_machine::state::{
    AlterIndex, CreateIndex, DropIndex, JSON_PATH, Properties, ReplaceIndex, View, to_pairs,
};

use super::progress::{CountMode, IndexProgress};
use super::{builds, json_path, milvus3, params, replace, scalar, vector_types};
use crate::DataCoord;

/// Field parameters that an index does not inherit.
pub(super) const PER_INDEX_PARAMS: [&str; 2] = ["mmap.enabled", "warmup"];

/// Limits the index definition's size. Parameters copied from the field are exempt, as they may hold word lists. The
/// build parameters repeat the user's, so only the larger of the two lists counts.
pub(super) fn check_size(index: &CreateIndex, field: &FieldSchema) -> Result<(), Rejection> {
    let size = |(key, value): &(String, String)| key.len() + value.len();
    let inherited = to_properties(&field.type_params);
    let extra: usize = index.type_params.iter().filter(|param| !inherited.contains(param)).map(size).sum();
    let params = index.index_params.iter().map(size).sum::<usize>().max(index.user_params.iter().map(size).sum());
    let bytes = index.name.len() + extra + params;
    if bytes > MAX_INDEX_DEFINITION_BYTES {
        let detail = format!("an index's name and parameters have {bytes} bytes, at most {MAX_INDEX_DEFINITION_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

impl DataCoord {
    /// Creates or replaces an index. Must run on the leader. Repeating the same request succeeds.
    pub async fn create_index_by_id(&self, request: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        self.index_requests.count(async { self.define_index(request).await.map(drop) }).await
    }

    /// Returns the id of the index.
    pub(crate) async fn define_index(&self, ctx: &CallContext<CreateIndexRequest>) -> Result<i64, CallError> {
        let mut request = ctx.message.clone();
        let replaces = replace::take_flag(&mut request.index_params)?;
        replace::take_flag(&mut request.user_index_params)?;
        let row = self.collection_by_id(ctx, request.collection_id).await?;
        let schema = row.decoded_schema()?;
        let field = find_field(&schema, request.field_id);
        let field = field.ok_or_else(|| Rejection::FieldNotFound { field: request.field_id.to_string() })?;
        let mut index_params = to_properties(&request.index_params);
        let mut default_name = field.name.clone();
        if field.data_type == i32::from(DataType::Json) {
            let has_cast = index_params.iter().any(|(key, _)| key == scalar::CAST_TYPE);
            let json_path = index_params.iter_mut().find(|(key, _)| key == JSON_PATH);
            let (_, json_path) = json_path.ok_or_else(|| Rejection::invalid(format!("{JSON_PATH} not found")))?;
            if !has_cast {
                return Err(Rejection::invalid(format!("{} not found", scalar::CAST_TYPE)).into());
            }
            *json_path = json_path::normalize(json_path, field, &schema)?;
            default_name.push_str(json_path);
        }
        let config = self.config.get();
        milvus3::adapt_to_versions(
            &self.metastore.local_view()?,
            &config.index,
            field,
            request.is_auto_index,
            &mut index_params,
        )?;
        params::check_unique(&request.index_params, "indexParams")?;
        params::check_unique(&request.user_index_params, "userIndexParams")?;
        params::check_mutable(index_params.iter())?;
        let user_params = to_properties(&request.user_index_params);
        // The user's index type may be AUTOINDEX, so the resolved type comes last and overrides it.
        params::check_mutable(user_params.iter().chain(index_params.iter().filter(|(key, _)| key == INDEX_TYPE)))?;
        let is_autoindex = user_params.iter().any(|(key, value)| key == INDEX_TYPE && value == vector_types::AUTOINDEX);
        let type_params = to_properties(&request.type_params);
        let command = CreateIndex {
            collection_id: row.id,
            field_id: field.field_id,
            name: request.index_name.clone(),
            default_name,
            type_params: type_params.into_iter().filter(|(key, _)| !PER_INDEX_PARAMS.contains(&key.as_str())).collect(),
            index_params,
            user_params,
            is_auto: request.is_auto_index,
            metric_is_default: is_autoindex && !request.user_autoindex_metric_type_specified,
            ts: self.metastore.timestamp(&ctx.call).await?,
        };
        check_size(&command, field)?;
        if !replaces {
            return Ok(self.metastore.propose(&ctx.call, command).await?.index_id);
        }
        if is_vector_field(field) {
            replace::check_query_nodes(&self.metastore.local_view()?, &command)?;
        }
        Ok(self.metastore.propose(&ctx.call, ReplaceIndex { index: Box::new(command) }).await?.index_id)
    }

    /// Sets or deletes parameters that may change while the collection is not loaded. Must run on the leader.
    pub async fn alter_index_by_id(&self, request: &CallContext<AlterIndexRequest>) -> Result<(), CallError> {
        let AlterIndexRequest { collection_id, index_name, params, delete_keys } = &request.message;
        if index_name.is_empty() {
            return Err(Rejection::invalid("index name is empty").into());
        }
        let row = self.collection_by_id(request, *collection_id).await?;
        let indexes = self.indexes(request, row.id, index_name).await?;
        let index = indexes.first().ok_or_else(|| Rejection::IndexNotFound { index: index_name.clone() })?;
        if !params.is_empty() && !delete_keys.is_empty() {
            return Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams").into());
        }
        let index_type = index.param(INDEX_TYPE).unwrap_or_default().to_owned();
        let set = to_properties(params);
        params::check_mutable([(INDEX_TYPE.to_owned(), index_type)].iter().chain(&set))?;
        let command = AlterIndex {
            collection_id: row.id,
            index_id: index.id,
            name: index_name.clone(),
            set,
            delete: delete_keys.clone(),
            ts: self.metastore.timestamp(&request.call).await?,
        };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Deletes an index. Must run on the leader. A missing index is a success. Without a name the collection's only
    /// index is deleted. `drop_all` is ignored: only Milvus' coordinator sets it, when it drops a collection.
    pub async fn drop_index_by_id(&self, request: &CallContext<DropIndexRequest>) -> Result<(), CallError> {
        let DropIndexRequest { collection_id, partition_i_ds, index_name, .. } = &request.message;
        // An index belongs to the whole collection.
        if !partition_i_ds.is_empty() {
            return Ok(());
        }
        let command = DropIndex { collection_id: *collection_id, name: index_name.clone() };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Describes one index, or all if the name is empty. Only unindexed rows written by `timestamp` (0: the index's
    /// creation time) keep an index in progress.
    pub async fn describe_index_by_id(
        &self,
        request: &CallContext<DescribeIndexRequest>,
    ) -> Result<DescribeIndexResponse, CallError> {
        let DescribeIndexRequest { collection_id, index_name, timestamp } = &request.message;
        let index_infos =
            self.describe_for_proxy(request, *collection_id, index_name, CountMode::Until(*timestamp)).await?;
        Ok(DescribeIndexResponse { status: Some(common::Status::default()), index_infos })
    }

    /// Like [`DataCoord::describe_index_by_id`], but counts unindexed compaction outputs instead of their inputs.
    pub async fn index_statistics_by_id(
        &self,
        request: &CallContext<GetIndexStatisticsRequest>,
    ) -> Result<GetIndexStatisticsResponse, CallError> {
        let GetIndexStatisticsRequest { collection_id, index_name } = &request.message;
        let index_infos = self.describe_for_proxy(request, *collection_id, index_name, CountMode::Now).await?;
        Ok(GetIndexStatisticsResponse { status: Some(common::Status::default()), index_infos })
    }

    pub async fn index_state_by_id(
        &self,
        request: &CallContext<GetIndexStateRequest>,
    ) -> Result<GetIndexStateResponse, CallError> {
        let GetIndexStateRequest { collection_id, index_name } = &request.message;
        let info = self.single_index(request, *collection_id, index_name).await?;
        let status = Some(common::Status::default());
        let state = info.state;
        Ok(GetIndexStateResponse { status, state, fail_reason: info.index_state_fail_reason })
    }

    pub async fn index_progress_by_id(
        &self,
        request: &CallContext<GetIndexBuildProgressRequest>,
    ) -> Result<GetIndexBuildProgressResponse, CallError> {
        let GetIndexBuildProgressRequest { collection_id, index_name } = &request.message;
        let info = self.single_index(request, *collection_id, index_name).await?;
        Ok(GetIndexBuildProgressResponse {
            status: Some(common::Status::default()),
            indexed_rows: info.indexed_rows,
            total_rows: info.total_rows,
            pending_index_rows: info.pending_index_rows,
        })
    }

    /// Returns only the definitions. An empty list is a success.
    pub async fn list_indexes(
        &self,
        request: &CallContext<ListIndexesRequest>,
    ) -> Result<ListIndexesResponse, CallError> {
        let indexes = self.indexes(request, request.message.collection_id, "").await?;
        let index_infos = indexes.into_iter().map(to_index_info).collect();
        Ok(ListIndexesResponse { status: Some(common::Status::default()), index_infos })
    }

    /// Returns the finished indexes of each requested segment.
    pub async fn index_infos(
        &self,
        request: &CallContext<GetIndexInfoRequest>,
    ) -> Result<GetIndexInfoResponse, CallError> {
        let GetIndexInfoRequest { collection_id, segment_i_ds, index_name } = request.message.clone();
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let indexes = filter_by_name(view.indexes(collection_id)?, &index_name);
            let mut segment_info = BTreeMap::new();
            for (segment_id, mut index_infos) in builds::path_infos(view, &root, &segment_i_ds)? {
                index_infos.retain(|info| indexes.iter().any(|index| index.id == info.index_id));
                let enable_index = !view.tasks().indexes(segment_id)?.is_empty();
                let info = SegmentInfo { collection_id, segment_id, enable_index, index_infos };
                segment_info.insert(segment_id, info);
            }
            Ok(segment_info)
        };
        let segment_info = self.metastore.list(&request.call, read).await?;
        Ok(GetIndexInfoResponse { status: Some(common::Status::default()), segment_info })
    }

    pub async fn segment_index_state(
        &self,
        request: &CallContext<GetSegmentIndexStateRequest>,
    ) -> Result<GetSegmentIndexStateResponse, CallError> {
        let GetSegmentIndexStateRequest { collection_id, index_name, segment_i_ds } = request.message.clone();
        let read = move |view: &View<'_>| {
            let indexes = filter_by_name(view.indexes(collection_id)?, &index_name);
            let index = indexes.first().ok_or(Rejection::IndexNotFound { index: index_name })?;
            let mut states = Vec::new();
            for segment_id in segment_i_ds {
                let build = view.tasks().index(segment_id, index.id)?;
                states.push(SegmentIndexState {
                    segment_id,
                    state: build.as_ref().map_or(IndexState::Unissued, store::SegmentIndex::state).into(),
                    fail_reason: build.as_ref().map(|build| build.fail_reason.clone()).unwrap_or_default(),
                    index_name: index.name.clone(),
                    index_version: build.map_or(0, |build| build.engine_version),
                });
            }
            Ok(states)
        };
        let states = self.metastore.list(&request.call, read).await?;
        Ok(GetSegmentIndexStateResponse { status: Some(common::Status::default()), states })
    }

    async fn collection_by_id<T>(&self, request: &CallContext<T>, id: i64) -> Result<store::Collection, CallError> {
        let view = self.metastore.view(&request.call).await?;
        let row = view.collection_by_id(id)?;
        Ok(row.ok_or(Rejection::CollectionIdNotFound { id })?)
    }

    /// Leaves out the indexes of hidden outputs, because a proxy fails the whole call if it does not know a field.
    async fn describe_for_proxy<T>(
        &self,
        request: &CallContext<T>,
        collection_id: i64,
        name: &str,
        mode: CountMode,
    ) -> Result<Vec<IndexInfo>, CallError> {
        let mut infos = self.describe_indexes(request, collection_id, name, mode).await?;
        let row = self.metastore.local_view()?.collection_by_id(collection_id)?;
        let hidden = row.unwrap_or_default().hidden_outputs()?;
        infos.retain(|info| !hidden.contains(&info.field_id));
        if infos.is_empty() {
            return Err(Rejection::IndexNotFound { index: name.to_owned() }.into());
        }
        Ok(infos)
    }

    /// Requires exactly one index, because GetIndexState and GetIndexBuildProgress describe only one.
    async fn single_index<T>(&self, request: &CallContext<T>, id: i64, name: &str) -> Result<IndexInfo, CallError> {
        let infos = self.describe_indexes(request, id, name, CountMode::Until(0)).await?;
        let [info] = <[IndexInfo; 1]>::try_from(infos).map_err(|_| Rejection::IndexAmbiguous { index: name.into() })?;
        Ok(info)
    }

    /// Returns at least one index with its progress, or an error.
    pub(crate) async fn describe_indexes<T>(
        &self,
        request: &CallContext<T>,
        collection_id: i64,
        name: &str,
        mode: CountMode,
    ) -> Result<Vec<IndexInfo>, CallError> {
        let name = name.to_owned();
        let read = move |view: &View<'_>| {
            // A successor is described only on request, by its own name.
            let mut indexes = filter_by_name(view.indexes_with_successors(collection_id)?, &name);
            indexes.retain(|index| !name.is_empty() || index.replaces().is_none());
            if indexes.is_empty() {
                return Err(Rejection::IndexNotFound { index: name }.into());
            }
            let progress = IndexProgress::for_clients(view, &indexes, mode)?;
            Ok(indexes.into_iter().zip(progress).map(|(index, progress)| info_with_progress(index, progress)).collect())
        };
        self.metastore.list(&request.call, read).await
    }
}

/// Returns the indexes with this name, or all if the name is empty.
pub(crate) fn filter_by_name(mut indexes: Vec<store::Index>, name: &str) -> Vec<store::Index> {
    indexes.retain(|index| name.is_empty() || index.name == name);
    indexes
}

/// Returns the definition of an index, without its progress.
pub fn to_index_info(index: store::Index) -> IndexInfo {
    IndexInfo {
        collection_id: index.collection_id,
        field_id: index.field_id,
        index_name: index.name,
        index_id: index.id,
        type_params: to_pairs(&index.type_params),
        index_params: to_pairs(&index.index_params),
        is_auto_index: index.is_auto,
        user_index_params: to_pairs(&index.user_params),
        ..IndexInfo::default()
    }
}

fn info_with_progress(index: store::Index, progress: IndexProgress) -> IndexInfo {
    // Milvus returns these values if nothing is built.
    let (min_index_version, max_index_version) = progress.versions.unwrap_or((i32::MAX, i32::MIN));
    IndexInfo {
        indexed_rows: progress.indexed_rows,
        total_rows: progress.total_rows,
        state: progress.state.into(),
        index_state_fail_reason: progress.fail_reason,
        pending_index_rows: progress.pending_rows,
        min_index_version,
        max_index_version,
        ..to_index_info(index)
    }
}

fn to_properties(pairs: &[KeyValuePair]) -> Properties {
    pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect()
}
