//! WAL messages that start and commit a bulk import. They go to every vchannel of the collection, and the last
//! message's time tick becomes the timestamp of the imported rows.

use super::outgoing::{Outgoing, control_channel, database_name};
use crate::error::Rejection;
use crate::pb::messages::{CommitImportMessageHeader, MessageType};
use crate::pb::store;
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::{ApplyError, CommandContext};

pub(crate) fn import_submitted(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    message: store::ImportMessage,
) -> Result<(), ApplyError> {
    if control_channel(ctx.txn)?.is_none() {
        let detail = "no streaming node was ever there, so there are no logs for the time of an import".to_owned();
        return Err(Rejection::Unavailable { detail }.into());
    }
    let database = database_name(ctx.txn, collection.database_id)?;
    let body = store::ImportMessage { db_name: database.clone(), ..message };
    // This type of message has an empty header.
    send(ctx, &database, collection, Outgoing::new(MessageType::Import, &(), &body))
}

pub(crate) fn import_committed(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    job_id: i64,
) -> Result<(), ApplyError> {
    let database = database_name(ctx.txn, collection.database_id)?;
    let header = CommitImportMessageHeader { collection_id: collection.id, job_id };
    send(ctx, &database, collection, Outgoing::new(MessageType::CommitImport, &header, &()))
}

fn send(
    ctx: &mut CommandContext<'_, '_>,
    database: &str,
    collection: &store::Collection,
    mut outgoing: Outgoing,
) -> Result<(), ApplyError> {
    outgoing.vchannels.clone_from(&collection.vchannels);
    outgoing.keys = vec![ResourceKey::database(database, true), ResourceKey::collection(database, &collection.name)];
    outgoing.subject_id = collection.id;
    outgoing.send(ctx)
}
