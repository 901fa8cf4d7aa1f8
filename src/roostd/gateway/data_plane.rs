//! Rejects calls that read or write rows, which are on Milvus' own nodes. Such calls arrive here only if this node
//! reaches no proxy. Errors that the catalogue can detect come first: a collection is missing or not loaded.

use roost_core::cluster::call_error::CallError;
use roost_core::error::{Rejection, ok_status};
use roost_core::pb::internal::ListImportsRequestInternal;
use roost_core::pb::milvus::{
    DeleteRequest, GetImportStateRequest, GetImportStateResponse, HybridSearchRequest, ImportRequest, ImportResponse,
    InsertRequest, ListImportTasksRequest, ListImportTasksResponse, QueryRequest, SearchRequest, UpsertRequest,
};
use roost_core::rpc::handler::CallContext;

use super::Gateway;
use crate::gateway::dataplane::NO_PROXY;

/// Rejects a call that only a proxy can answer, whatever its reply type.
pub async fn refused<T>(method: &str) -> Result<T, CallError> {
    Err(Rejection::Unavailable { detail: format!("{method} {NO_PROXY}") }.into())
}

/// A call about the rows of one collection.
pub(super) trait AboutRows {
    const METHOD: &str;
    /// The operation for which the collection must be loaded, or an empty string if it need not be.
    const READS: &str;
    /// Returns the names of the database and the collection in the request.
    fn names(&self) -> (&str, &str);
}

macro_rules! about_rows {
    ($($request:ty => $method:literal, $reads:literal;)*) => { $(
        impl AboutRows for $request {
            const METHOD: &str = $method;
            const READS: &str = $reads;
            fn names(&self) -> (&str, &str) {
                (&self.db_name, &self.collection_name)
            }
        }
    )* };
}

about_rows!(
    InsertRequest => "Insert", "";
    DeleteRequest => "Delete", "";
    UpsertRequest => "Upsert", "";
    SearchRequest => "Search", "search";
    HybridSearchRequest => "HybridSearch", "search";
    QueryRequest => "Query", "query";
);

impl Gateway {
    /// Rejects a call about rows. Errors of its collection come first.
    pub(super) async fn refuse_rows<T: AboutRows, R>(&self, asked: &CallContext<T>) -> Result<R, CallError> {
        let (database, collection) = asked.message.names();
        self.querycoord.require(asked, database, collection, T::READS).await?;
        refused(T::METHOD).await
    }

    /// Rejects an import. A missing collection is reported first.
    pub(super) async fn refuse_import(&self, asked: &CallContext<ImportRequest>) -> Result<ImportResponse, CallError> {
        let ImportRequest { db_name, collection_name } = &asked.message;
        self.datacoord.collection(asked, db_name, collection_name).await?;
        refused("Import").await
    }

    /// Rejects a request for the state of an import. A missing import is reported first.
    pub(super) async fn import_state(
        &self,
        asked: &CallContext<GetImportStateRequest>,
    ) -> Result<GetImportStateResponse, CallError> {
        self.datacoord.require_import(&asked.call, asked.message.task).await?;
        refused("GetImportState").await
    }

    /// Answers only if there are no imports to list.
    pub(super) async fn import_tasks(
        &self,
        asked: &CallContext<ListImportTasksRequest>,
    ) -> Result<ListImportTasksResponse, CallError> {
        let collection_id = match asked.message.collection_name.as_str() {
            "" => 0,
            name => self.datacoord.collection(asked, &asked.message.db_name, name).await?.id,
        };
        let listing = asked.about(ListImportsRequestInternal { collection_id, ..Default::default() });
        if !self.datacoord.list_imports(&listing).await?.states.is_empty() {
            return refused("ListImportTasks").await;
        }
        Ok(ListImportTasksResponse { status: Some(ok_status()) })
    }
}
