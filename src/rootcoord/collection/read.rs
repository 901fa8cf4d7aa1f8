//! Read-only collection RPCs: existence checks, descriptions, row counts and id listings.

use std::sync::Arc;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::{all_databases, require_collection, require_database};
use roost_cluster::rpc::handler::CallContext;
use roost_datacoord::statistics::collection_stats;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{
    DescribeCollectionRequest, DescribeCollectionResponse, GetCollectionStatisticsRequest,
    GetCollectionStatisticsResponse, HasCollectionRequest,
};
use roost_state_machine::pb::rootcoord::{DbCollections, ShowCollectionIDsRequest, ShowCollectionIDsResponse};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::View;

use crate::LookupScope;
use crate::cache::CachedCollection;
use crate::catalog::Catalog;
use crate::visibility::Reader;

impl Catalog {
    /// Returns false if the database does not exist, as in Milvus.
    pub async fn has_collection(&self, request: &CallContext<HasCollectionRequest>) -> Result<bool, CallError> {
        let HasCollectionRequest { db_name, collection_name, time_stamp, .. } = &request.message;
        match self.load_by_name(&request.call, request.database(db_name), collection_name).await {
            Ok(entry) => Ok(existed_at(entry.internal().created_timestamp, *time_stamp)),
            Err(CallError::Rejected(error)) if is_not_found(&error) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Finds the collection by name, or by id if the name is empty. Proxies cache the reply with a timestamp from
    /// before the read, so later changes have a higher timestamp and invalidate it.
    pub async fn describe_collection(
        &self,
        request: &CallContext<DescribeCollectionRequest>,
        lookup: LookupScope,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let DescribeCollectionRequest { db_name, collection_name: name, collection_id: id, time_stamp, .. } =
            &request.message;
        let request_time = self.metastore.timestamp_floor()?.saturating_sub(1);
        let database = request.database(db_name);
        let (entry, error) = if name.is_empty() {
            (self.load_by_id(&request.call, *id, lookup).await?, Rejection::CollectionIdNotFound { id: *id })
        } else {
            let entry = self.load_by_name(&request.call, database, name).await?;
            let name = name.clone();
            (entry, Rejection::CollectionNotFound { database: database.to_owned(), collection: name })
        };
        let reply = entry.internal();
        if existed_at(reply.created_timestamp, *time_stamp) {
            Ok(DescribeCollectionResponse { request_time, ..reply.clone() })
        } else {
            Err(error.into())
        }
    }

    /// Returns the client-facing description. The caller fills in the names that the client used in its request.
    pub async fn describe_for_client(
        &self,
        call: &Call,
        database: &str,
        name: &str,
        is_v3: bool,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let read = || async {
            let entry = self.load_by_name(call, database, name).await?;
            Ok((entry.internal().collection_id, entry))
        };
        let entry = self.read_after_wal(call, Reader::Client, read).await?;
        let mut reply = entry.client().clone();
        // A Milvus 2.6 proxy omits the schema version and the database id.
        if is_v3
            && let Some(public) = &mut reply.schema
            && let Some(stored) = &entry.internal().schema
        {
            public.version = stored.version;
            reply.db_id = entry.internal().db_id;
        }
        Ok(reply)
    }

    pub async fn collection_name(&self, call: &Call, id: i64) -> Result<String, CallError> {
        Ok(self.load_by_id(call, id, LookupScope::Existing).await?.internal().collection_name.clone())
    }

    /// Reads the description of the collection with this name or alias from the cache or from the tables.
    async fn load_by_name(&self, call: &Call, database: &str, name: &str) -> Result<Arc<CachedCollection>, CallError> {
        self.metastore.read_barrier(call).await?;
        if let Some(entry) = self.cache.get_by_name(database, name) {
            return Ok(entry);
        }
        let token = self.cache.begin_read();
        let view = self.metastore.local_view()?;
        let entry = Arc::new(read_description(&view, database, name)?);
        self.cache.insert(&token, name, &entry);
        Ok(entry)
    }

    async fn load_by_id(&self, call: &Call, id: i64, lookup: LookupScope) -> Result<Arc<CachedCollection>, CallError> {
        self.metastore.read_barrier(call).await?;
        if let Some(entry) = self.cache.get_by_id(id) {
            return Ok(entry);
        }
        let view = self.metastore.local_view()?;
        let row = lookup.by_id(&view, id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
        // The database may already be dropped while its last collections still await garbage collection.
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        Ok(Arc::new(CachedCollection::read(&view, row, &database)?))
    }

    /// Returns the number of persisted rows, including deleted ones.
    pub async fn collection_statistics(
        &self,
        request: &CallContext<GetCollectionStatisticsRequest>,
    ) -> Result<GetCollectionStatisticsResponse, CallError> {
        let GetCollectionStatisticsRequest { db_name, collection_name, .. } = &request.message;
        let database = request.database(db_name).to_owned();
        let name = collection_name.clone();
        let read = move |view: &View<'_>| Ok(collection_stats(view, require_collection(view, &database, &name)?.id)?);
        let stats = self.metastore.list(&request.call, read).await?;
        Ok(GetCollectionStatisticsResponse { status: Some(common::Status::default()), stats })
    }

    /// Returns the ids of all collections in the named databases, or in every database. On request, dropped collections
    /// are included until their data is deleted.
    pub async fn show_collection_ids(
        &self,
        request: &CallContext<ShowCollectionIDsRequest>,
    ) -> Result<ShowCollectionIDsResponse, CallError> {
        let names = request.message.db_names.clone();
        let with_dropping = request.message.allow_unavailable;
        let read = move |view: &View<'_>| {
            let databases = if names.is_empty() {
                all_databases(view)?
            } else {
                names.iter().map(|name| require_database(view, name)).collect::<Result<_, _>>()?
            };
            databases.into_iter().map(|database| collection_ids(view, database, with_dropping)).collect()
        };
        let db_collections = self.metastore.list(&request.call, read).await?;
        Ok(ShowCollectionIDsResponse { status: Some(common::Status::default()), db_collections })
    }
}

fn collection_ids(view: &View<'_>, database: store::Database, with_dropping: bool) -> Result<DbCollections, CallError> {
    let mut ids = view.collection_ids(database.id, None, usize::MAX)?;
    if with_dropping {
        ids.extend(view.dropping_in(database.id, None, usize::MAX)?);
    }
    Ok(DbCollections { db_name: database.name, collection_i_ds: ids })
}

/// Whether an object created at `created_ts` existed at the hybrid timestamp `time_stamp`; 0 means now.
pub(super) fn existed_at(created_ts: u64, time_stamp: u64) -> bool {
    time_stamp == 0 || created_ts <= time_stamp
}

fn is_not_found(error: &Rejection) -> bool {
    use Rejection::{CollectionIdNotFound, CollectionNotFound, DatabaseNotFound};
    matches!(error, CollectionNotFound { .. } | CollectionIdNotFound { .. } | DatabaseNotFound { .. })
}

fn read_description(view: &View<'_>, database: &str, name: &str) -> Result<CachedCollection, CallError> {
    let row = require_collection(view, database, name)?;
    let Some(database) = view.database_by_id(row.database_id)? else {
        let detail = format!("collection {} names database {}, which is missing", row.id, row.database_id);
        return Err(Rejection::Internal { detail }.into());
    };
    Ok(CachedCollection::read(view, row, &database)?)
}
