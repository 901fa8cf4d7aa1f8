//! Shared code for the QueryCoord commands (loads, replicas, resource groups): API calls and the collection argument.

use roost_state_machine::error::Cause;
use roost_state_machine::limits;
use roost_state_machine::pb::catalog::{InspectCollectionRequest, InspectCollectionResponse};
use roost_state_machine::pb::query::query_coord_client::QueryCoordClient;
use roost_state_machine::pb::serving::serving_client::ServingClient;
use roost_state_machine::replies::StatusResponse;
use roost_state_machine::state::catalog::name::QualifiedName;
use tonic::{Request, Response, Status};

use super::alias::DatabaseArg;
use super::context::Context;
use super::exit::CtlError;
use super::output::DoneReport;
use super::session::AuthChannel;

pub const DONE_JSON: &str = "JSON: {\"kind\", \"name\", \"done\"}";

#[derive(Debug, clap::Args)]
pub struct CollectionArg {
    /// The collection's name or alias
    pub collection: String,
    #[command(flatten)]
    pub scope: DatabaseArg,
}

impl CollectionArg {
    pub fn name(&self) -> QualifiedName<'_> {
        QualifiedName::new(&self.scope.db, &self.collection)
    }

    pub async fn inspect(&self, ctx: &Context) -> Result<InspectCollectionResponse, CtlError> {
        let db_name = self.scope.db.clone();
        let collection_name = self.collection.clone();
        let request = InspectCollectionRequest { db_name, collection_name, collection_id: 0 };
        let session = ctx.dialer.any_node().await?;
        session.call_catalog(request, async |mut client, req| client.inspect_collection(req).await).await
    }

    /// Returns the collection's id, and whether it is loaded.
    pub async fn resolve(&self, ctx: &Context) -> Result<(i64, bool), CtlError> {
        let resp = self.inspect(ctx).await?;
        Ok((resp.description.unwrap_or_default().collection_id, resp.load_percent.is_some()))
    }

    /// Returns the collection's id, or an error if the collection is not loaded.
    pub async fn loaded_id(&self, ctx: &Context) -> Result<i64, CtlError> {
        let (id, is_loaded) = self.resolve(ctx).await?;
        let error =
            || CtlError::Rejected(Cause::FailedPrecondition, format!("collection {} is not loaded", self.name()));
        is_loaded.then_some(id).ok_or_else(error)
    }

    pub fn print_done(&self, ctx: &Context, done: &'static str) -> Result<(), CtlError> {
        ctx.output.print(&DoneReport { kind: "collection", name: &self.collection, done }.in_database(&self.scope.db))
    }
}

pub async fn call_querycoord<Q, A: StatusResponse>(
    ctx: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut QueryCoordClient<AuthChannel>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let mut client = QueryCoordClient::new(session.channel.clone()).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.await_status(rpc(&mut client, session.request(message))).await
}

/// Calls the Serving service, which is the admin API for loaded collections.
pub async fn call_serving<Q, A>(
    ctx: &Context,
    message: Q,
    rpc: impl AsyncFnOnce(&mut ServingClient<AuthChannel>, Request<Q>) -> Result<Response<A>, Status>,
) -> Result<A, CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let mut client = ServingClient::new(session.channel.clone()).max_decoding_message_size(limits::REPLY_BYTES_MAX);
    session.await_reply(rpc(&mut client, session.request(message))).await
}

/// Joins the items with commas into one table cell, or returns a dash if there are none.
pub fn join_list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "-".to_owned() } else { super::exit::one_line(&items.join(",")) }
}
