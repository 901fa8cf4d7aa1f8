//! Descriptions of collections for clients. Like a proxy of Milvus, replies contain the names with which the client
//! asked, also when they report an error.

use futures::future::try_join_all;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::error::{Rejection, undescribed_collection};
use roost_core::limits;
use roost_core::pb::common;
use roost_core::pb::milvus::{
    BatchDescribeCollectionRequest, BatchDescribeCollectionResponse, DescribeCollectionRequest,
    DescribeCollectionResponse, HasCollectionRequest,
};
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::memory;

use super::Gateway;

const DESCRIBED_AT_ONCE: usize = 32;
const ECHOED_BYTES_MAX: usize = 4096;

impl Gateway {
    /// Finds the collection by name, or by id if the name is empty.
    pub(super) async fn describe_collection_seen(
        &self,
        asked: &CallContext<DescribeCollectionRequest>,
    ) -> Result<DescribeCollectionResponse, CallError> {
        let DescribeCollectionRequest { db_name, collection_name, collection_id, .. } = &asked.message;
        let database = asked.database(db_name);
        let reply = match collection_name.is_empty() && *collection_id > 0 {
            false => self.described(&asked.call, database, collection_name).await?,
            true => match self.catalog.name_of(&asked.call, *collection_id).await {
                Ok(name) => self.described(&asked.call, database, &name).await?,
                Err(error) => refused(error, database, "", self.runs_3()?)?,
            },
        };
        Ok(DescribeCollectionResponse { collection_name: collection_name.clone(), ..reply })
    }

    /// Describes several collections. An error for one of them is returned in its own response.
    pub(super) async fn describe_collections_seen(
        &self,
        asked: &CallContext<BatchDescribeCollectionRequest>,
    ) -> Result<BatchDescribeCollectionResponse, CallError> {
        let names = &asked.message.collection_name;
        if names.is_empty() {
            return Err(Rejection::missing("collection names cannot be empty").into());
        }
        if names.len() > limits::LIST_PAGE {
            let (given, most) = (names.len(), limits::LIST_PAGE);
            let detail = format!("{given} collections cannot be described at once, at most {most}");
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let database = asked.database(&asked.message.db_name);
        let (mut responses, mut bytes) = (Vec::new(), 0);
        for names in names.chunks(DESCRIBED_AT_ONCE) {
            // Concurrent reads share their barriers.
            let more = try_join_all(names.iter().map(|name| self.described(&asked.call, database, name))).await?;
            bytes += more.iter().map(memory::of_description).sum::<usize>();
            if bytes > limits::REPLY_BYTES_MAX {
                let detail = "the descriptions are too large for one reply; ask for fewer".to_owned();
                return Err(Rejection::ParameterTooLarge { detail }.into());
            }
            responses.extend(more);
        }
        Ok(BatchDescribeCollectionResponse { status: Some(common::Status::default()), responses })
    }

    pub(super) async fn has_collection(&self, asked: &CallContext<HasCollectionRequest>) -> Result<bool, CallError> {
        let HasCollectionRequest { db_name, collection_name, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        match self.catalog.find(&asked.call, asked.database(db_name), collection_name).await {
            Ok(_) => Ok(true),
            Err(CallError::Rejected(Rejection::CollectionNotFound { .. })) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Describes one collection, if the caller may see it.
    async fn described(
        &self,
        call: &Call,
        database: &str,
        name: &str,
    ) -> Result<DescribeCollectionResponse, CallError> {
        // The reply repeats the name several times.
        let database = if database.len() > ECHOED_BYTES_MAX { "(a name that is too long)" } else { database };
        let is_3 = self.runs_3()?;
        let found = async {
            schema::collection_name(name)?;
            let found = self.catalog.describe_to_client(call, database, name, is_3).await?;
            self.accounts.sight(&self.policy, call)?.check(&found)?;
            Ok(found)
        };
        let reply = match found.await {
            Ok(found) => found,
            Err(error) => refused(error, database, name, is_3)?,
        };
        let (collection_name, db_name) = (name.to_owned(), database.to_owned());
        Ok(DescribeCollectionResponse { collection_name, db_name, ..reply })
    }
}

/// Converts a rejection to a response. Errors that require a retry stay errors.
fn refused(error: CallError, database: &str, name: &str, is_3: bool) -> Result<DescribeCollectionResponse, CallError> {
    use Rejection::{CollectionIdNotFound, CollectionNotFound};
    let status = match error {
        CallError::Rejected(CollectionNotFound { .. } | CollectionIdNotFound { .. }) if is_3 => {
            Rejection::CollectionNotDescribed { database: database.to_owned(), collection: name.to_owned() }.to_status()
        }
        CallError::Rejected(CollectionNotFound { .. } | CollectionIdNotFound { .. }) => {
            undescribed_collection(database, name)
        }
        CallError::Rejected(refusal) | CallError::Committed(refusal) => refusal.to_status(),
        CallError::Retry(_) => return Err(error),
    };
    let db_name = database.to_owned();
    Ok(DescribeCollectionResponse { status: Some(status), db_name, ..DescribeCollectionResponse::default() })
}
