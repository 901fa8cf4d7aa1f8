//! Enqueues the WAL messages for created, altered and dropped indexes. They go only to the control channel.

use super::control::with_collection_key;
use super::outgoing::Outgoing;
use super::pending::{cancel_create, supersede};
use crate::pb::index::{FieldIndex, IndexInfo};
use crate::pb::messages::{
    AlterIndexMessageBody, AlterIndexMessageHeader, CreateIndexMessageBody, CreateIndexMessageHeader,
    DropIndexMessageBody, DropIndexMessageHeader, MessageType,
};
use crate::pb::store;
use crate::state::engine::tables::{COLLECTIONS, INDEXES};
use crate::state::{ApplyError, CommandContext, to_pairs};

fn send(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    outgoing: Outgoing,
) -> Result<(), ApplyError> {
    with_collection_key(ctx, outgoing, control, collection_id)?.map_or(Ok(()), |outgoing| outgoing.send(ctx))
}

fn field_index(row: &store::Index) -> FieldIndex {
    let info = IndexInfo {
        collection_id: row.collection_id,
        field_id: row.field_id,
        index_name: row.name.clone(),
        index_id: row.id,
        type_params: to_pairs(&row.type_params),
        index_params: to_pairs(&row.index_params),
        is_auto_index: row.is_auto,
        user_index_params: to_pairs(&row.user_params),
        ..IndexInfo::default()
    };
    FieldIndex { index_info: Some(info), deleted: false, create_time: row.created_ts }
}

pub(super) fn created(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    index_id: i64,
) -> Result<(), ApplyError> {
    let Some(row) = INDEXES.get(ctx.txn, &(collection_id, index_id))? else { return Ok(()) };
    let header = CreateIndexMessageHeader {
        db_id: COLLECTIONS.get(ctx.txn, &collection_id)?.map_or(0, |collection| collection.database_id),
        collection_id,
        field_id: row.field_id,
        index_id,
        index_name: row.name.clone(),
    };
    let body = CreateIndexMessageBody { field_index: Some(field_index(&row)) };
    let outgoing = Outgoing::new(MessageType::CreateIndex, &header, &body);
    send(ctx, control, collection_id, Outgoing { is_create: true, ..outgoing })
}

/// Announces the index's current state.
pub(super) fn altered(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    index_id: i64,
) -> Result<(), ApplyError> {
    let Some(row) = INDEXES.get(ctx.txn, &(collection_id, index_id))? else { return Ok(()) };
    cancel_alters(ctx, collection_id, index_id)?;
    let header = AlterIndexMessageHeader { collection_id, index_ids: vec![index_id] };
    let body = AlterIndexMessageBody { field_indexes: vec![field_index(&row)] };
    send(ctx, control, collection_id, Outgoing::new(MessageType::AlterIndex, &header, &body))
}

pub(super) fn dropped(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    index_id: i64,
) -> Result<(), ApplyError> {
    cancel_alters(ctx, collection_id, index_id)?;
    let is_match = |header: &CreateIndexMessageHeader| header.index_id == index_id;
    if cancel_create(ctx, collection_id, MessageType::CreateIndex, is_match)? {
        return Ok(());
    }
    let header = DropIndexMessageHeader { collection_id, index_ids: vec![index_id] };
    let outgoing = Outgoing::new(MessageType::DropIndex, &header, &DropIndexMessageBody {});
    send(ctx, control, collection_id, Outgoing { is_drop: true, ..outgoing })
}

fn cancel_alters(ctx: &mut CommandContext<'_, '_>, collection_id: i64, index_id: i64) -> Result<(), ApplyError> {
    let is_match = |header: &AlterIndexMessageHeader| header.index_ids == [index_id];
    supersede(ctx, collection_id, &[MessageType::AlterIndex], is_match)?;
    Ok(())
}
