//! DescribeCollection and related calls for clients. As with a Milvus proxy, replies echo the names in the request,
//! even when they report an error.

use futures::future::try_join_all;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::{Rejection, describe_not_found_status};
use roost_state_machine::limits;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{
    BatchDescribeCollectionRequest, BatchDescribeCollectionResponse, DescribeCollectionRequest,
    DescribeCollectionResponse, HasCollectionRequest,
};
use roost_state_machine::state::catalog::memory;

use super::Gateway;

const DESCRIBE_CONCURRENCY: usize = 32;
const ECHOED_BYTES_MAX: usize = 4096;

impl Gateway {
    /// Finds the collection by name, or by id if the name is empty.
    pub(super) async fn describe_if_visible(
        &self,
        request: &CallContext<DescribeCollectionRequest>,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let DescribeCollectionRequest { db_name, collection_name, collection_id, .. } = &request.message;
        let database = request.database(db_name);
        let reply = if collection_name.is_empty() && *collection_id > 0 {
            match self.catalog.collection_name(&request.call, *collection_id).await {
                Ok(name) => self.describe_by_name(&request.call, database, &name).await?,
                Err(error) => error_response(error, database, "", self.is_milvus_3()?)?,
            }
        } else {
            self.describe_by_name(&request.call, database, collection_name).await?
        };
        Ok(DescribeCollectionResponse { collection_name: collection_name.clone(), ..reply })
    }

    /// Describes several collections. An error for one of them is returned in its own response.
    pub(super) async fn batch_describe_visible(
        &self,
        request: &CallContext<BatchDescribeCollectionRequest>,
    ) -> Result<BatchDescribeCollectionResponse, CallError> {
        let names = &request.message.collection_name;
        if names.is_empty() {
            return Err(Rejection::missing("collection names cannot be empty").into());
        }
        if names.len() > limits::LIST_PAGE_SIZE {
            let count = names.len();
            let limit = limits::LIST_PAGE_SIZE;
            let detail = format!("{count} collections cannot be described at once, at most {limit}");
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let database = request.database(&request.message.db_name);
        let mut responses = Vec::new();
        let mut bytes = 0;
        for names in names.chunks(DESCRIBE_CONCURRENCY) {
            // Concurrent reads share one Raft read barrier.
            let batch =
                try_join_all(names.iter().map(|name| self.describe_by_name(&request.call, database, name))).await?;
            bytes += batch.iter().map(memory::description_size).sum::<usize>();
            if bytes > limits::REPLY_BYTES_MAX {
                let detail = "the descriptions are too large for one reply; ask for fewer".to_owned();
                return Err(Rejection::ParameterTooLarge { detail }.into());
            }
            responses.extend(batch);
        }
        Ok(BatchDescribeCollectionResponse { status: Some(common::Status::default()), responses })
    }

    pub(super) async fn has_collection(&self, request: &CallContext<HasCollectionRequest>) -> Result<bool, CallError> {
        let HasCollectionRequest { db_name, collection_name, .. } = &request.message;
        schema::check_collection(collection_name)?;
        match self.catalog.get_collection(&request.call, request.database(db_name), collection_name).await {
            Ok(_) => Ok(true),
            Err(CallError::Rejected(Rejection::CollectionNotFound { .. })) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Describes one collection, if the caller may see it.
    async fn describe_by_name(
        &self,
        call: &Call,
        database: &str,
        name: &str,
    ) -> Result<DescribeCollectionResponse, CallError> {
        // Bound the database name, because the reply echoes it several times.
        let database = if database.len() > ECHOED_BYTES_MAX { "(a name that is too long)" } else { database };
        let is_v3 = self.is_milvus_3()?;
        let description = async {
            schema::check_collection(name)?;
            let description = self.catalog.describe_for_client(call, database, name, is_v3).await?;
            self.accounts.visibility(&self.policy, call)?.check_collection(&description)?;
            Ok(description)
        };
        let reply = match description.await {
            Ok(description) => description,
            Err(error) => error_response(error, database, name, is_v3)?,
        };
        let collection_name = name.to_owned();
        let db_name = database.to_owned();
        Ok(DescribeCollectionResponse { collection_name, db_name, ..reply })
    }
}

/// Converts a rejection to a response. Errors that require a retry stay errors.
fn error_response(
    error: CallError,
    database: &str,
    name: &str,
    is_v3: bool,
) -> Result<DescribeCollectionResponse, CallError> {
    use Rejection::{CollectionIdNotFound, CollectionNotFound};
    let status = match error {
        CallError::Rejected(CollectionNotFound { .. } | CollectionIdNotFound { .. }) if is_v3 => {
            Rejection::DescribedCollectionNotFound { database: database.to_owned(), collection: name.to_owned() }
                .to_status()
        }
        CallError::Rejected(CollectionNotFound { .. } | CollectionIdNotFound { .. }) => {
            describe_not_found_status(database, name)
        }
        CallError::Rejected(rejection) | CallError::Committed(rejection) => rejection.to_status(),
        CallError::Retry(_) => return Err(error),
    };
    let db_name = database.to_owned();
    Ok(DescribeCollectionResponse { status: Some(status), db_name, ..DescribeCollectionResponse::default() })
}
