//! Index requests from clients, which identify the collection by name. Each request is validated as Milvus' proxy would
//! validate it, and is then passed to the id-based handler that serves proxies.

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::index::{self, IndexInfo};
use roost_state_machine::pb::milvus::{
    AlterIndexRequest, CreateIndexRequest, DescribeIndexRequest, DescribeIndexResponse, DropIndexRequest,
    GetIndexBuildProgressRequest, GetIndexBuildProgressResponse, GetIndexStateRequest, GetIndexStateResponse,
    GetIndexStatisticsRequest, GetIndexStatisticsResponse, IndexDescription,
};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::find_field;
use roost_state_machine::state::{JSON_PATH, Properties};

use super::by_id::filter_by_name;
use super::progress::CountMode;
use super::{json_path, milvus3, params, replace};
use crate::DataCoord;

impl DataCoord {
    /// Creates or replaces an index. Must run on the leader. Repeating the same request succeeds.
    pub async fn create_index(&self, ctx: &CallContext<CreateIndexRequest>) -> Result<(), CallError> {
        let by_id = self.resolve_index(ctx).await?;
        self.create_index_by_id(&ctx.with_message(by_id)).await
    }

    /// Returns the request that a proxy would make of this one.
    pub(crate) async fn resolve_index(
        &self,
        ctx: &CallContext<CreateIndexRequest>,
    ) -> Result<index::CreateIndexRequest, CallError> {
        let request = &ctx.message;
        let row = self.collection(ctx, &request.db_name, &request.collection_name).await?;
        schema::check_index_name(request.index_name.trim())?;
        let schema = row.decoded_schema()?;
        let field = params::find_field(&schema, &request.field_name)?;
        let config = self.config.get();
        let is_v3 = milvus3::is_enabled(&self.metastore.local_view()?)?;
        let mut extra = request.extra_params.clone();
        let replaces = replace::take_flag(&mut extra)?;
        if replaces {
            replace::inherit_metric(&self.metastore.local_view()?.indexes(row.id)?, field.field_id, &mut extra)?;
        }
        let mut spec = params::build_spec(&config.index, &schema, field, &request.field_name, &extra, is_v3)?;
        spec.index_params.extend(replaces.then(|| (replace::REPLACE.to_owned(), true.to_string())));
        Ok(index::CreateIndexRequest {
            collection_id: row.id,
            field_id: field.field_id,
            index_name: request.index_name.clone(),
            type_params: to_key_values(spec.type_params),
            index_params: to_key_values(spec.index_params),
            user_index_params: to_key_values(spec.user_params),
            is_auto_index: spec.is_auto,
            user_autoindex_metric_type_specified: !spec.metric_is_default,
            ..index::CreateIndexRequest::default()
        })
    }

    /// Sets or deletes mutable index parameters. The collection must not be loaded. Must run on the leader.
    pub async fn alter_index(&self, ctx: &CallContext<AlterIndexRequest>) -> Result<(), CallError> {
        let request = &ctx.message;
        if !request.extra_params.is_empty() && !request.delete_keys.is_empty() {
            return Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams").into());
        }
        let mut keys = request.extra_params.iter().map(|pair| &pair.key).chain(&request.delete_keys);
        if let Some(key) = keys.find(|key| !params::is_mutable(key)) {
            return Err(Rejection::invalid(format!("{key} is not a configable index property")).into());
        }
        let updates = request.extra_params.iter().cloned().map(|pair| (pair.key, pair.value)).collect();
        params::check_warmup(&updates, milvus3::is_enabled(&self.metastore.local_view()?)?)?;
        let row = self.collection(ctx, &request.db_name, &request.collection_name).await?;
        if request.index_name.is_empty() {
            return Err(Rejection::invalid("index name is empty").into());
        }
        if self.metastore.view(&ctx.call).await?.load(row.id)?.is_some() {
            let detail = "can't alter index on loaded collection, please release the collection first".to_owned();
            return Err(Rejection::CollectionLoaded { collection: request.collection_name.clone(), detail }.into());
        }
        let by_id = index::AlterIndexRequest {
            collection_id: row.id,
            index_name: request.index_name.clone(),
            params: request.extra_params.clone(),
            delete_keys: request.delete_keys.clone(),
        };
        self.alter_index_by_id(&ctx.with_message(by_id)).await
    }

    /// Drops an index. Must run on the leader. Succeeds if the index does not exist.
    pub async fn drop_index(&self, request: &CallContext<DropIndexRequest>) -> Result<(), CallError> {
        let DropIndexRequest { db_name, collection_name, index_name, .. } = &request.message;
        let row = self.collection(request, db_name, collection_name).await?;
        let collection_id = row.id;
        let index_name = index_name.clone();
        let by_id = index::DropIndexRequest { collection_id, index_name, ..index::DropIndexRequest::default() };
        self.drop_index_by_id(&request.with_message(by_id)).await
    }

    /// Describes one index, or all if the name is empty.
    pub async fn describe_index(
        &self,
        request: &CallContext<DescribeIndexRequest>,
    ) -> Result<DescribeIndexResponse, CallError> {
        let DescribeIndexRequest { db_name, collection_name, index_name, timestamp, .. } = &request.message;
        let row = self.validated_collection(request, db_name, collection_name).await?;
        let infos = self.describe_indexes(request, row.id, index_name, CountMode::Until(*timestamp)).await;
        let infos = infos.map_err(|error| match error {
            CallError::Rejected(Rejection::IndexNotFound { .. }) if index_name.is_empty() => {
                Rejection::CollectionWithoutIndex { collection: collection_name.clone() }.into()
            }
            other => other,
        })?;
        let schema = row.decoded_schema()?;
        let describe = |info: IndexInfo| IndexDescription {
            field_name: indexed_field_name(&schema, &info),
            pending_index_rows: info.pending_index_rows,
            ..to_description(info)
        };
        let index_descriptions = infos.into_iter().map(describe).collect();
        Ok(DescribeIndexResponse { status: Some(common::Status::default()), index_descriptions })
    }

    /// Like [`DataCoord::describe_index`], but compaction outputs count immediately, even if they are not indexed yet.
    pub async fn index_statistics(
        &self,
        request: &CallContext<GetIndexStatisticsRequest>,
    ) -> Result<GetIndexStatisticsResponse, CallError> {
        let GetIndexStatisticsRequest { db_name, collection_name, index_name, .. } = &request.message;
        let row = self.validated_collection(request, db_name, collection_name).await?;
        let infos = self.describe_indexes(request, row.id, index_name, CountMode::Now).await?;
        let schema = row.decoded_schema()?;
        let describe = |info: IndexInfo| IndexDescription {
            field_name: find_field(&schema, info.field_id).map(|field| field.name.clone()).unwrap_or_default(),
            params: if info.user_index_params.is_empty() { &info.index_params } else { &info.user_index_params }
                .clone(),
            ..to_description(info)
        };
        let index_descriptions = infos.into_iter().map(describe).collect();
        Ok(GetIndexStatisticsResponse { status: Some(common::Status::default()), index_descriptions })
    }

    pub async fn index_state(
        &self,
        request: &CallContext<GetIndexStateRequest>,
    ) -> Result<GetIndexStateResponse, CallError> {
        let GetIndexStateRequest { db_name, collection_name, index_name, .. } = &request.message;
        let collection_id = self.validated_collection(request, db_name, collection_name).await?.id;
        let by_id = index::GetIndexStateRequest { collection_id, index_name: index_name.clone() };
        let index::GetIndexStateResponse { status, state, fail_reason } =
            self.index_state_by_id(&request.with_message(by_id)).await?;
        Ok(GetIndexStateResponse { status, state, fail_reason })
    }

    pub async fn index_progress(
        &self,
        request: &CallContext<GetIndexBuildProgressRequest>,
    ) -> Result<GetIndexBuildProgressResponse, CallError> {
        let GetIndexBuildProgressRequest { db_name, collection_name, index_name, .. } = &request.message;
        let collection_id = self.validated_collection(request, db_name, collection_name).await?.id;
        let by_id = index::GetIndexBuildProgressRequest { collection_id, index_name: index_name.clone() };
        let index::GetIndexBuildProgressResponse { status, indexed_rows, total_rows, .. } =
            self.index_progress_by_id(&request.with_message(by_id)).await?;
        Ok(GetIndexBuildProgressResponse { status, indexed_rows, total_rows })
    }

    /// Returns the collection. Rejects an invalid name before looking it up.
    async fn validated_collection<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
    ) -> Result<store::Collection, CallError> {
        schema::check_collection(collection)?;
        self.collection(request, database, collection).await
    }

    pub async fn collection<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
    ) -> Result<store::Collection, CallError> {
        let view = self.metastore.view(&request.call).await?;
        require_collection(&view, request.database(database), collection)
    }

    /// Returns the indexes with this name, or all if the name is empty.
    pub(crate) async fn indexes<T>(
        &self,
        request: &CallContext<T>,
        collection: i64,
        name: &str,
    ) -> Result<Vec<store::Index>, CallError> {
        let view = self.metastore.view(&request.call).await?;
        Ok(filter_by_name(view.indexes(collection)?, name))
    }
}

/// Returns the name of the indexed field. For the dynamic field it is the first key of the path.
fn indexed_field_name(schema: &CollectionSchema, info: &IndexInfo) -> String {
    let Some(field) = find_field(schema, info.field_id) else { return String::new() };
    let path = info.index_params.iter().find(|pair| pair.key == JSON_PATH).map(|pair| pair.value.as_str());
    match path.filter(|path| field.is_dynamic && !path.is_empty()) {
        Some(path) => json_path::first_key(path),
        None => field.name.clone(),
    }
}

fn to_description(info: IndexInfo) -> IndexDescription {
    IndexDescription {
        index_name: info.index_name,
        index_id: info.index_id,
        params: info.user_index_params,
        indexed_rows: info.indexed_rows,
        total_rows: info.total_rows,
        state: info.state,
        index_state_fail_reason: info.index_state_fail_reason,
        min_index_version: info.min_index_version,
        max_index_version: info.max_index_version,
        ..IndexDescription::default()
    }
}

fn to_key_values(properties: Properties) -> Vec<KeyValuePair> {
    properties.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect()
}
