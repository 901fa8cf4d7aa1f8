//! Read requests: describe one collection or several, count rows, and list all ids.

use std::io;
use std::sync::Arc;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::{all_databases, existing, named_collection};
use roost_core::error::Rejection;
use roost_core::limits;
use roost_core::pb::milvus::{
    DescribeCollectionRequest, DescribeCollectionResponse, GetCollectionStatisticsRequest,
    GetCollectionStatisticsResponse, HasCollectionRequest,
};
use roost_core::pb::rootcoord::{DbCollections, ShowCollectionIDsRequest, ShowCollectionIDsResponse};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use roost_datacoord::statistics::row_count;

use crate::Lookup;
use crate::announced::Reader;
use crate::cache::Described;
use crate::catalog::Catalog;

impl Catalog {
    /// Returns false if the database does not exist, as in Milvus.
    pub async fn has_collection(&self, asked: &CallContext<HasCollectionRequest>) -> Result<bool, CallError> {
        let HasCollectionRequest { db_name, collection_name, time_stamp, .. } = &asked.message;
        match self.described(&asked.call, asked.database(db_name), collection_name).await {
            Ok(found) => Ok(was_there(found.internal().created_timestamp, *time_stamp)),
            Err(CallError::Rejected(missing)) if is_missing(&missing) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Finds the collection by name, or by id if the name is empty. Proxies cache the reply with a timestamp from
    /// before the read, so later changes have a higher timestamp and invalidate it.
    pub async fn describe_collection(
        &self,
        asked: &CallContext<DescribeCollectionRequest>,
        which: Lookup,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let DescribeCollectionRequest { db_name, collection_name: name, collection_id: id, time_stamp, .. } =
            &asked.message;
        let request_time = self.metastore.timestamp_floor()?.saturating_sub(1);
        let database = asked.database(db_name);
        let (found, missing) = match name.is_empty() {
            true => (self.described_by_id(&asked.call, *id, which).await?, Rejection::CollectionIdNotFound { id: *id }),
            false => {
                let (found, name) = (self.described(&asked.call, database, name).await?, name.clone());
                (found, Rejection::CollectionNotFound { database: database.to_owned(), collection: name })
            }
        };
        let reply = found.internal();
        match was_there(reply.created_timestamp, *time_stamp) {
            true => Ok(DescribeCollectionResponse { request_time, ..reply.clone() }),
            false => Err(missing.into()),
        }
    }

    /// Returns the description for clients. The caller adds the names with which the client asked.
    pub async fn describe_to_client(
        &self,
        call: &Call,
        database: &str,
        name: &str,
        is_3: bool,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let read = || async {
            let found = self.described(call, database, name).await?;
            Ok((found.internal().collection_id, found))
        };
        let found = self.announced(call, Reader::Client, read).await?;
        let mut reply = found.client().clone();
        // A proxy of Milvus 2.6 leaves these out.
        if let (true, Some(shown), Some(stored)) = (is_3, &mut reply.schema, &found.internal().schema) {
            shown.version = stored.version;
            reply.db_id = found.internal().db_id;
        }
        Ok(reply)
    }

    /// Returns the name of the collection with this id.
    pub async fn name_of(&self, call: &Call, id: i64) -> Result<String, CallError> {
        Ok(self.described_by_id(call, id, Lookup::Existing).await?.internal().collection_name.clone())
    }

    /// Reads the description of the collection with this name or alias from the cache or from the tables.
    async fn described(&self, call: &Call, database: &str, name: &str) -> Result<Arc<Described>, CallError> {
        self.metastore.barrier(call).await?;
        if let Some(known) = self.cache.named(database, name) {
            return Ok(known);
        }
        let reading = self.cache.reading();
        let view = self.metastore.local_view()?;
        let read = Arc::new(described(&view, database, name)?);
        self.cache.keep(&reading, name, &read);
        Ok(read)
    }

    async fn described_by_id(&self, call: &Call, id: i64, which: Lookup) -> Result<Arc<Described>, CallError> {
        self.metastore.barrier(call).await?;
        if let Some(known) = self.cache.of_id(id) {
            return Ok(known);
        }
        let view = self.metastore.local_view()?;
        let row = which.by_id(&view, id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
        // A database can be dropped while data of its last collections is left.
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        Ok(Arc::new(Described::read(&view, row, &database)?))
    }

    /// Returns the number of rows in files, including deleted ones.
    pub async fn collection_statistics(
        &self,
        asked: &CallContext<GetCollectionStatisticsRequest>,
    ) -> Result<GetCollectionStatisticsResponse, CallError> {
        let GetCollectionStatisticsRequest { db_name, collection_name, .. } = &asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let row = named_collection(&view, asked.database(db_name), collection_name)?;
        let stats = row_count(view.segments().rows(row.id, &[])?);
        Ok(GetCollectionStatisticsResponse { status: Some(common::Status::default()), stats })
    }

    /// Returns the ids of all collections in the named databases, or in every database. On request, dropped collections
    /// are included until their data is deleted.
    pub async fn show_collection_ids(
        &self,
        asked: &CallContext<ShowCollectionIDsRequest>,
    ) -> Result<ShowCollectionIDsResponse, CallError> {
        let (names, dropping) = (asked.message.db_names.clone(), asked.message.allow_unavailable);
        let read = move |view: &View<'_>| {
            let databases = if names.is_empty() {
                all_databases(view)?
            } else {
                names.iter().map(|name| existing(view, name)).collect::<Result<_, _>>()?
            };
            databases.into_iter().map(|database| ids_of(view, database, dropping)).collect()
        };
        let db_collections = self.metastore.list(&asked.call, read).await?;
        Ok(ShowCollectionIDsResponse { status: Some(common::Status::default()), db_collections })
    }
}

fn ids_of(view: &View<'_>, database: store::Database, dropping: bool) -> Result<DbCollections, CallError> {
    let mut ids = all_ids(|after| view.collection_ids(database.id, after, limits::LIST_PAGE))?;
    if dropping {
        ids.extend(all_ids(|after| view.dropping_in(database.id, after, limits::LIST_PAGE))?);
    }
    Ok(DbCollections { db_name: database.name, collection_i_ds: ids })
}

fn all_ids(next: impl Fn(Option<i64>) -> io::Result<Vec<i64>>) -> io::Result<Vec<i64>> {
    let mut ids: Vec<i64> = Vec::new();
    loop {
        let page = next(ids.last().copied())?;
        if page.is_empty() {
            return Ok(ids);
        }
        ids.extend(page);
    }
}

/// Whether an object created at one hybrid timestamp existed at another; 0 means now.
pub(super) fn was_there(created_ts: u64, time_stamp: u64) -> bool {
    time_stamp == 0 || created_ts <= time_stamp
}

fn is_missing(refusal: &Rejection) -> bool {
    use Rejection::{CollectionIdNotFound, CollectionNotFound, DatabaseNotFound};
    matches!(refusal, CollectionNotFound { .. } | CollectionIdNotFound { .. } | DatabaseNotFound { .. })
}

fn described(view: &View<'_>, database: &str, name: &str) -> Result<Described, CallError> {
    let row = named_collection(view, database, name)?;
    let Some(database) = view.database_by_id(row.database_id)? else {
        let detail = format!("collection {} names database {}, which is missing", row.id, row.database_id);
        return Err(Rejection::Internal { detail }.into());
    };
    Ok(Described::read(view, row, &database)?)
}
