//! Begins and cancels the replacement of an index for operators.

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{
    CancelIndexReplacementRequest, CancelIndexReplacementResponse, CreateFieldIndexRequest, Index,
};
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::CreateIndexRequest;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::find_field;
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::{DropIndex, SUCCESSOR_SUFFIX, View};

use super::{indexes, page};
use crate::DataCoord;
use crate::index::REPLACE;

/// Returns the new index, which may have taken over already.
pub(super) async fn begin(coord: &DataCoord, ctx: &CallContext<CreateFieldIndexRequest>) -> Result<Index, CallError> {
    let CreateFieldIndexRequest { db_name, collection_name, field_name, index_name, mut params } = ctx.message.clone();
    params.insert(REPLACE.to_owned(), true.to_string());
    let extra_params = params.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect();
    let request = CreateIndexRequest { base: None, db_name, collection_name, field_name, index_name, extra_params };
    let request = ctx.with_message(coord.resolve_index(&ctx.with_message(request)).await?);
    let id = coord.define_index(&request).await?;
    let view = coord.metastore.view(&ctx.call).await?;
    let row = view.indexes_with_successors(request.message.collection_id)?.into_iter().find(|index| index.id == id);
    let row = row.ok_or_else(|| Rejection::IndexNotFound { index: id.to_string() })?;
    Ok(indexes::to_proto(view.as_ref(), row)?)
}

pub(super) async fn cancel(
    coord: &DataCoord,
    ctx: &CallContext<CancelIndexReplacementRequest>,
) -> Result<CancelIndexReplacementResponse, CallError> {
    let old = find_index(&coord.metastore.view(&ctx.call).await?, &ctx.message)?;
    let command = DropIndex { collection_id: old.collection_id, name: format!("{}{SUCCESSOR_SUFFIX}", old.name) };
    let dropped = coord.metastore.propose(&ctx.call, command).await?;
    Ok(CancelIndexReplacementResponse { changed: dropped.index_id.is_some() })
}

/// Returns the only index of the named field, or else the index of that name.
fn find_index(view: &View<'_>, request: &CancelIndexReplacementRequest) -> Result<store::Index, CallError> {
    let id = page::collection_id(view, &request.db_name, &request.collection)?;
    let schema = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?.decoded_schema()?;
    let indexes = view.indexes(id)?;
    let is_on_field =
        |index: &&store::Index| find_field(&schema, index.field_id).is_some_and(|field| field.name == request.field);
    let on_field: Vec<&store::Index> = indexes.iter().filter(is_on_field).collect();
    let index = truncate(&request.field).to_owned();
    match (on_field.as_slice(), indexes.iter().find(|index| index.name == request.field)) {
        (&[found], _) | (_, Some(found)) => Ok(found.clone()),
        ([], None) => Err(Rejection::IndexNotFound { index }.into()),
        (_, None) => Err(Rejection::IndexAmbiguous { index }.into()),
    }
}
