//! Index calls of Milvus' proxies: they use ids, and the proxy has completed and checked the parameters.

use std::collections::BTreeMap;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, IndexState, KeyValuePair};
use roost_core::pb::index::{
    AlterIndexRequest, CreateIndexRequest, DescribeIndexRequest, DescribeIndexResponse, DropIndexRequest,
    GetIndexBuildProgressRequest, GetIndexBuildProgressResponse, GetIndexInfoRequest, GetIndexInfoResponse,
    GetIndexStateRequest, GetIndexStateResponse, GetIndexStatisticsRequest, GetIndexStatisticsResponse,
    GetSegmentIndexStateRequest, GetSegmentIndexStateResponse, IndexInfo, ListIndexesRequest, ListIndexesResponse,
    SegmentIndexState, SegmentInfo,
};
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::pb::store;
use roost_core::rpc::handler::CallContext;
use roost_core::state::limits::MAX_INDEX_DEFINITION_BYTES;
use roost_core::state::param_key::INDEX_TYPE;
use roost_core::state::{
    AlterIndex, Command, CreateIndex, DropIndex, IndexCommand, IndexReply, JSON_PATH, Properties, Reply, View, pairs,
};

use super::progress::{Counting, Progress};
use super::{builds, kinds, newer, params, path, scalar};
use crate::DataCoord;

/// Field parameters that each index sets for itself.
const OWN: [&str; 2] = ["mmap.enabled", "warmup"];

/// Parameters that repeat the field's do not count, because they may hold an analyzer's word lists.
fn check_size(request: &CreateIndexRequest, field: &FieldSchema) -> Result<(), Rejection> {
    let own = request.type_params.iter().filter(|param| !field.type_params.contains(param));
    let params = own.chain(&request.index_params).chain(&request.user_index_params);
    let bytes = request.index_name.len() + params.map(|param| param.key.len() + param.value.len()).sum::<usize>();
    if bytes > MAX_INDEX_DEFINITION_BYTES {
        let detail = format!("an index's name and parameters have {bytes} bytes, at most {MAX_INDEX_DEFINITION_BYTES}");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(())
}

impl DataCoord {
    /// Creates an index. Must run on the leader. Repeating the same request succeeds.
    pub async fn create_index_by_id(&self, asked: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        self.index_requests.count(self.define_index(asked)).await
    }

    async fn define_index(&self, asked: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        let request = &asked.message;
        let row = self.collection_by_id(asked, request.collection_id).await?;
        let schema = row.decoded_schema()?;
        let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
        let field = schema.fields.iter().chain(members).find(|field| field.field_id == request.field_id);
        let field = field.ok_or_else(|| Rejection::FieldNotFound { field: request.field_id.to_string() })?;
        check_size(request, field)?;
        let mut index_params = properties(&request.index_params);
        let mut default_name = field.name.clone();
        if field.data_type == i32::from(DataType::Json) {
            let has_cast = index_params.iter().any(|(key, _)| key == scalar::CAST);
            let place = index_params.iter_mut().find(|(key, _)| key == JSON_PATH);
            let (_, place) = place.ok_or_else(|| Rejection::invalid(format!("{JSON_PATH} not found")))?;
            if !has_cast {
                return Err(Rejection::invalid(format!("{} not found", scalar::CAST)).into());
            }
            *place = path::normal(place, field, &schema)?;
            default_name.push_str(place);
        }
        let config = self.config.get();
        newer::fit_to_versions(
            &self.metastore.local_view()?,
            &config.index,
            field,
            request.is_auto_index,
            &mut index_params,
        )?;
        params::check_unique(&request.index_params, "indexParams")?;
        params::check_unique(&request.user_index_params, "userIndexParams")?;
        params::check_changeable(index_params.iter())?;
        let user_params = properties(&request.user_index_params);
        // The user's own type may be AUTOINDEX, so the one that is built comes last.
        params::check_changeable(user_params.iter().chain(index_params.iter().filter(|(key, _)| key == INDEX_TYPE)))?;
        let chosen = user_params.iter().any(|(key, value)| key == INDEX_TYPE && value == kinds::AUTO);
        let type_params = properties(&request.type_params);
        let command = CreateIndex {
            collection_id: row.id,
            field_id: field.field_id,
            name: request.index_name.clone(),
            default_name,
            type_params: type_params.into_iter().filter(|(key, _)| !OWN.contains(&key.as_str())).collect(),
            index_params,
            user_params,
            is_auto: request.is_auto_index,
            metric_is_default: chosen && !request.user_autoindex_metric_type_specified,
            ts: self.metastore.timestamp(&asked.call).await?,
        };
        let done = reply!(Reply::Index(IndexReply::Created { .. }) => ());
        self.metastore.propose(&asked.call, Command::Index(IndexCommand::Create(command)), done).await
    }

    /// Sets or deletes parameters that may change while the collection is not loaded. Must run on the leader.
    pub async fn alter_index_by_id(&self, asked: &CallContext<AlterIndexRequest>) -> Result<(), CallError> {
        let AlterIndexRequest { collection_id, index_name, params, delete_keys } = &asked.message;
        if index_name.is_empty() {
            return Err(Rejection::invalid("index name is empty").into());
        }
        let row = self.collection_by_id(asked, *collection_id).await?;
        let present = self.indexes(asked, row.id, index_name).await?;
        let index = present.first().ok_or_else(|| Rejection::IndexNotFound { index: index_name.clone() })?;
        if !params.is_empty() && !delete_keys.is_empty() {
            return Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams").into());
        }
        let index_type = index.param(INDEX_TYPE).unwrap_or_default().to_owned();
        let set = properties(params);
        params::check_changeable([(INDEX_TYPE.to_owned(), index_type)].iter().chain(&set))?;
        let command = AlterIndex {
            collection_id: row.id,
            index_id: index.id,
            name: index_name.clone(),
            set,
            delete: delete_keys.clone(),
            ts: self.metastore.timestamp(&asked.call).await?,
        };
        let done = reply!(Reply::Index(IndexReply::Altered { .. }) => ());
        self.metastore.propose(&asked.call, Command::Index(IndexCommand::Alter(command)), done).await
    }

    /// Deletes an index. Must run on the leader. A missing index is a success. Without a name the collection's only
    /// index is deleted. `drop_all` is ignored: only Milvus' coordinator sets it, when it drops a collection.
    pub async fn drop_index_by_id(&self, asked: &CallContext<DropIndexRequest>) -> Result<(), CallError> {
        let DropIndexRequest { collection_id, partition_i_ds, index_name, .. } = &asked.message;
        // An index belongs to the whole collection.
        if !partition_i_ds.is_empty() {
            return Ok(());
        }
        let command = DropIndex { collection_id: *collection_id, name: index_name.clone() };
        let done = reply!(Reply::Index(IndexReply::Dropped { .. }) => ());
        self.metastore.propose(&asked.call, Command::Index(IndexCommand::Drop(command)), done).await
    }

    /// Describes one index, or all if the name is empty.
    pub async fn describe_index_by_id(
        &self,
        asked: &CallContext<DescribeIndexRequest>,
    ) -> Result<DescribeIndexResponse, CallError> {
        let DescribeIndexRequest { collection_id, index_name, timestamp } = &asked.message;
        let index_infos = self.infos(asked, *collection_id, index_name, Counting::Until(*timestamp)).await?;
        Ok(DescribeIndexResponse { status: Some(common::Status::default()), index_infos })
    }

    /// Like [`DataCoord::describe_index_by_id`], but the results of merges count at once.
    pub async fn index_statistics_by_id(
        &self,
        asked: &CallContext<GetIndexStatisticsRequest>,
    ) -> Result<GetIndexStatisticsResponse, CallError> {
        let GetIndexStatisticsRequest { collection_id, index_name } = &asked.message;
        let index_infos = self.infos(asked, *collection_id, index_name, Counting::Now).await?;
        Ok(GetIndexStatisticsResponse { status: Some(common::Status::default()), index_infos })
    }

    pub async fn index_state_by_id(
        &self,
        asked: &CallContext<GetIndexStateRequest>,
    ) -> Result<GetIndexStateResponse, CallError> {
        let GetIndexStateRequest { collection_id, index_name } = &asked.message;
        let info = only(self.infos(asked, *collection_id, index_name, Counting::Until(0)).await?, index_name)?;
        let (status, state) = (Some(common::Status::default()), info.state);
        Ok(GetIndexStateResponse { status, state, fail_reason: info.index_state_fail_reason })
    }

    pub async fn index_progress_by_id(
        &self,
        asked: &CallContext<GetIndexBuildProgressRequest>,
    ) -> Result<GetIndexBuildProgressResponse, CallError> {
        let GetIndexBuildProgressRequest { collection_id, index_name } = &asked.message;
        let info = only(self.infos(asked, *collection_id, index_name, Counting::Until(0)).await?, index_name)?;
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
        asked: &CallContext<ListIndexesRequest>,
    ) -> Result<ListIndexesResponse, CallError> {
        let present = self.indexes(asked, asked.message.collection_id, "").await?;
        let index_infos = present.into_iter().map(definition).collect();
        Ok(ListIndexesResponse { status: Some(common::Status::default()), index_infos })
    }

    /// Returns the finished indexes of each requested segment.
    pub async fn index_infos(
        &self,
        asked: &CallContext<GetIndexInfoRequest>,
    ) -> Result<GetIndexInfoResponse, CallError> {
        let GetIndexInfoRequest { collection_id, segment_i_ds, index_name } = asked.message.clone();
        let root = self.storage.root().to_owned();
        let read = move |view: &View<'_>| {
            let present = named(view.indexes(collection_id)?, &index_name);
            let mut segment_info = BTreeMap::new();
            for (segment_id, mut index_infos) in builds::infos(view, &root, &segment_i_ds)? {
                index_infos.retain(|info| present.iter().any(|index| index.id == info.index_id));
                let enable_index = !view.tasks().indexes(segment_id)?.is_empty();
                let info = SegmentInfo { collection_id, segment_id, enable_index, index_infos };
                segment_info.insert(segment_id, info);
            }
            Ok(segment_info)
        };
        let segment_info = self.metastore.list(&asked.call, read).await?;
        Ok(GetIndexInfoResponse { status: Some(common::Status::default()), segment_info })
    }

    pub async fn segment_index_state(
        &self,
        asked: &CallContext<GetSegmentIndexStateRequest>,
    ) -> Result<GetSegmentIndexStateResponse, CallError> {
        let GetSegmentIndexStateRequest { collection_id, index_name, segment_i_ds } = asked.message.clone();
        let read = move |view: &View<'_>| {
            let present = named(view.indexes(collection_id)?, &index_name);
            let index = present.first().ok_or(Rejection::IndexNotFound { index: index_name })?;
            let mut states = Vec::new();
            for segment_id in segment_i_ds {
                let built = view.tasks().index(segment_id, index.id)?;
                states.push(SegmentIndexState {
                    segment_id,
                    state: built.as_ref().map_or(IndexState::Unissued, store::SegmentIndex::state).into(),
                    fail_reason: built.as_ref().map(|built| built.fail_reason.clone()).unwrap_or_default(),
                    index_name: index.name.clone(),
                    index_version: built.map_or(0, |built| built.engine_version),
                });
            }
            Ok(states)
        };
        let states = self.metastore.list(&asked.call, read).await?;
        Ok(GetSegmentIndexStateResponse { status: Some(common::Status::default()), states })
    }

    /// Returns the collection, or an error if it is missing.
    async fn collection_by_id<T>(&self, asked: &CallContext<T>, id: i64) -> Result<store::Collection, CallError> {
        let view = self.metastore.view(&asked.call).await?;
        let row = view.collection_by_id(id)?;
        Ok(row.ok_or(Rejection::CollectionIdNotFound { id })?)
    }

    /// Returns at least one index with its progress, or an error.
    pub(crate) async fn infos<T>(
        &self,
        asked: &CallContext<T>,
        collection_id: i64,
        name: &str,
        counting: Counting,
    ) -> Result<Vec<IndexInfo>, CallError> {
        let name = name.to_owned();
        let read = move |view: &View<'_>| {
            let present = named(view.indexes(collection_id)?, &name);
            if present.is_empty() {
                return Err(Rejection::IndexNotFound { index: name }.into());
            }
            let progress = Progress::for_clients(view, &present, counting)?;
            Ok(present.into_iter().zip(progress).map(|(index, progress)| info(index, progress)).collect())
        };
        self.metastore.list(&asked.call, read).await
    }
}

/// Returns the indexes with this name, or all if the name is empty.
pub(crate) fn named(mut indexes: Vec<store::Index>, name: &str) -> Vec<store::Index> {
    indexes.retain(|index| name.is_empty() || index.name == name);
    indexes
}

/// Returns the only index: the two oldest calls are about a single one.
fn only(mut infos: Vec<IndexInfo>, name: &str) -> Result<IndexInfo, Rejection> {
    match (infos.pop(), infos.is_empty()) {
        (Some(info), true) => Ok(info),
        (None, _) => Err(Rejection::IndexNotFound { index: name.to_owned() }),
        _ => Err(Rejection::IndexAmbiguous { index: name.to_owned() }),
    }
}

/// Returns the definition of an index, without its progress.
pub fn definition(index: store::Index) -> IndexInfo {
    IndexInfo {
        collection_id: index.collection_id,
        field_id: index.field_id,
        index_name: index.name,
        index_id: index.id,
        type_params: pairs(&index.type_params),
        index_params: pairs(&index.index_params),
        is_auto_index: index.is_auto,
        user_index_params: pairs(&index.user_params),
        ..IndexInfo::default()
    }
}

fn info(index: store::Index, progress: Progress) -> IndexInfo {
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
        ..definition(index)
    }
}

fn properties(pairs: &[KeyValuePair]) -> Properties {
    pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect()
}
