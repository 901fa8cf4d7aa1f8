//! Shared parts of the commands about query nodes: their calls, and the argument that names a collection.

use tonic::{Request, Response, Status};

use super::Context;
use super::alias::DatabaseArg;
use super::exit::Failure;
use super::output::Done;
use super::session::{MilvusAnswer, Secured};
use roost_core::limits;
use roost_core::pb::catalog::InspectCollectionRequest;
use roost_core::pb::query::query_coord_client::QueryCoordClient;
use roost_core::pb::serving::serving_client::ServingClient;

pub const DONE_JSON: &str = "JSON: {\"kind\", \"name\", \"done\"}";

#[derive(Debug, clap::Args)]
pub struct CollectionArg {
    /// The collection's name or alias
    pub collection: String,
    #[command(flatten)]
    pub place: DatabaseArg,
}

impl CollectionArg {
    /// Returns the collection's id, and whether it is loaded.
    pub async fn find(&self, context: &Context) -> Result<(i64, bool), Failure> {
        let (db_name, collection_name) = (self.place.db.clone(), self.collection.clone());
        let request = InspectCollectionRequest { db_name, collection_name, collection_id: 0 };
        let session = context.dialer.any().await?;
        let found = session.catalog(request, async |mut client, it| client.inspect_collection(it).await).await?;
        Ok((found.description.unwrap_or_default().collection_id, found.load_percent.is_some()))
    }

    /// Returns the id of a collection that must be loaded.
    pub async fn loaded(&self, context: &Context) -> Result<i64, Failure> {
        match self.find(context).await? {
            (id, true) => Ok(id),
            (_, false) => Err(Failure::Failed(format!("collection {} is not loaded", self.collection))),
        }
    }

    pub fn done(&self, context: &Context, done: &'static str) -> Result<(), Failure> {
        context.output.print(&Done { kind: "collection", name: &self.collection, done })
    }
}

/// Makes one call to Milvus' QueryCoord service.
pub async fn coordinator<Q, A: MilvusAnswer>(
    context: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut QueryCoordClient<Secured>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, Failure> {
    let session = context.dialer.with_leader().await?;
    let mut client = QueryCoordClient::new(session.channel.clone()).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.checked(session.answered(rpc(&mut client, session.timed(message))).await?)
}

/// Makes one call to the operators' API for loaded collections.
pub async fn serving<Q, A>(
    context: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut ServingClient<Secured>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, Failure> {
    let session = context.dialer.with_leader().await?;
    let mut client = ServingClient::new(session.channel.clone()).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.answered(rpc(&mut client, session.timed(message))).await
}

/// Returns a list as one word of a table.
pub fn listed<T: ToString>(all: impl IntoIterator<Item = T>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| one.to_string()).collect();
    if all.is_empty() { "-".to_owned() } else { super::exit::one_line(&all.join(",")) }
}
