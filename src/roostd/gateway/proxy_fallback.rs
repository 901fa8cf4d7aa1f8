//! Fallback handlers for data plane calls (insert, search, import, ...), used only when `dataplane` has no proxy to
//! forward them to. They report catalog errors first, such as a missing or unloaded collection, and otherwise fail.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::internal::ListImportsRequestInternal;
use roost_state_machine::pb::milvus::{
    DeleteRequest, GetImportStateRequest, GetImportStateResponse, HybridSearchRequest, ImportRequest, ImportResponse,
    InsertRequest, ListImportTasksRequest, ListImportTasksResponse, QueryRequest, SearchRequest, UpsertRequest,
};

use super::Gateway;
use crate::gateway::dataplane::NO_PROXY;

/// Rejects a call that only a proxy can answer, whatever its reply type.
pub async fn no_proxy_error<T>(method: &str) -> Result<T, CallError> {
    Err(Rejection::Unavailable { detail: format!("{method} {NO_PROXY}") }.into())
}

/// A request that reads or writes the rows of one collection.
pub(super) trait RowRequest {
    const METHOD: &str;
    /// "search" or "query" if the collection must be loaded, and empty for writes.
    const READ_ACTION: &str;
    /// Returns the names of the database and the collection in the request.
    fn names(&self) -> (&str, &str);
}

macro_rules! impl_row_request {
    ($($request:ty => $method:literal, $reads:literal;)*) => { $(
        impl RowRequest for $request {
            const METHOD: &str = $method;
            const READ_ACTION: &str = $reads;
            fn names(&self) -> (&str, &str) {
                (&self.db_name, &self.collection_name)
            }
        }
    )* };
}

impl_row_request!(
    InsertRequest => "Insert", "";
    DeleteRequest => "Delete", "";
    UpsertRequest => "Upsert", "";
    SearchRequest => "Search", "search";
    HybridSearchRequest => "HybridSearch", "search";
    QueryRequest => "Query", "query";
);

impl Gateway {
    /// Rejects a DML, search or query request. A missing or unloaded collection is reported first.
    pub(super) async fn reject_rows<T: RowRequest, R>(&self, request: &CallContext<T>) -> Result<R, CallError> {
        let (database, collection) = request.message.names();
        self.querycoord.require_collection(request, database, collection, T::READ_ACTION).await?;
        no_proxy_error(T::METHOD).await
    }

    /// Rejects an import. A missing collection is reported first.
    pub(super) async fn reject_import(
        &self,
        request: &CallContext<ImportRequest>,
    ) -> Result<ImportResponse, CallError> {
        let ImportRequest { db_name, collection_name, .. } = &request.message;
        self.datacoord.collection(request, db_name, collection_name).await?;
        no_proxy_error("Import").await
    }

    /// Rejects a request for the state of an import. A missing import is reported first.
    pub(super) async fn reject_import_state(
        &self,
        request: &CallContext<GetImportStateRequest>,
    ) -> Result<GetImportStateResponse, CallError> {
        self.datacoord.require_import(&request.call, request.message.task).await?;
        no_proxy_error("GetImportState").await
    }

    /// Succeeds only if there are no imports to list.
    pub(super) async fn import_tasks(
        &self,
        request: &CallContext<ListImportTasksRequest>,
    ) -> Result<ListImportTasksResponse, CallError> {
        let collection_id = match request.message.collection_name.as_str() {
            "" => 0,
            name => self.datacoord.collection(request, &request.message.db_name, name).await?.id,
        };
        let list_request = request.with_message(ListImportsRequestInternal { collection_id, ..Default::default() });
        if !self.datacoord.list_imports(&list_request).await?.states.is_empty() {
            return no_proxy_error("ListImportTasks").await;
        }
        Ok(ListImportTasksResponse { status: Some(ok_status()) })
    }
}
