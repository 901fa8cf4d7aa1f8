//! Lists dropped collections and brings them back (`state/collection/undrop` has the rules).
//!
//! - `files`: checks that a collection's files exist; `task`: the leader's steps; this file: the operators' calls.

mod files;
mod task;

use std::time::{Duration, Instant};

use roost_core::client::data::{
    DroppedCollection, ListDroppedCollectionsRequest, ListDroppedCollectionsResponse, UndropCollectionRequest,
    UndropCollectionResponse,
};
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::change_barrier::Change;
use roost_core::cluster::metastore::reply;
use roost_core::config::ObjectStorage;
use roost_core::error::Rejection;
use roost_core::pb::store::{self, DroppedState};
use roost_core::rpc::handler::CallContext;
use roost_core::state::name::database_or_default;
use roost_core::state::undrop::{UndropCollection, UndropView};
use roost_core::state::{CollectionChange, Command, Limits, Reply, View};
use roost_raft::kv::Read;
pub(crate) use task::DroppedCollections;

use crate::DataCoord;

/// Collections that one page of the list reads.
const PAGE: usize = 1000;
/// A drop usually ends within this time, so an undrop that follows it at once waits.
const SETTLE_WAIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The time for an answer before the call's deadline.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);

const NOT_KEPT: &str = "no such dropped collection is kept: garbage collection has taken it, a version before 0.3.0 \
                        dropped it, or it was never dropped";

pub(crate) fn list(
    read: &dyn Read,
    settings: &ObjectStorage,
    asked: &ListDroppedCollectionsRequest,
) -> Result<ListDroppedCollectionsResponse, CallError> {
    let page = UndropView::new(read).page(asked.after, PAGE)?;
    let next = page.last().map(|row| row.id).filter(|_| page.len() == PAGE);
    let database = database_or_default(&asked.db_name);
    let line = |row: store::DroppedCollection| DroppedCollection {
        id: row.id,
        returning: row.is_moving(),
        dropped_ms: row.dropped_ms,
        kept_until_ms: row.dropped_ms.saturating_add(settings.gc_drop_tolerance_ms),
        segments: row.segments,
        rows: row.rows,
        name: row.name,
        failure: row.failure,
    };
    let shown = page.into_iter().filter(|row| row.database == database && is_listed(row));
    Ok(ListDroppedCollectionsResponse { collections: shown.map(line).collect(), next })
}

fn is_listed(row: &store::DroppedCollection) -> bool {
    row.state() == DroppedState::Kept || row.is_moving()
}

/// Returns the one collection that the request means.
fn find(read: &dyn Read, asked: &UndropCollectionRequest) -> Result<store::DroppedCollection, CallError> {
    let dropped = UndropView::new(read);
    if let Some(id) = asked.id {
        return Ok(dropped.get(id)?.ok_or_else(|| Rejection::CollectionIdNotFound { id }.within(NOT_KEPT))?);
    }
    let (database, name) = (database_or_default(&asked.db_name), &asked.name);
    let mut found = dropped.named(database, name)?;
    found.retain(is_listed);
    if found.len() > 1 {
        let (count, name) = (found.len(), name.escape_debug());
        let detail = format!("{count} collections were dropped under the name {name}; choose one by its id");
        return Err(Rejection::invalid(detail).into());
    }
    let missing = || Rejection::CollectionNotFound { database: database.to_owned(), collection: name.clone() };
    Ok(found.pop().ok_or_else(|| missing().within(NOT_KEPT))?)
}

impl DataCoord {
    pub(crate) async fn undrop(
        &self,
        asked: &CallContext<UndropCollectionRequest>,
    ) -> Result<UndropCollectionResponse, CallError> {
        let begun = reply!(Reply::CollectionCreated { collection_id, .. } => collection_id);
        let id = match self.checked_undrop(asked).await {
            Ok(command) => self.metastore.propose(&asked.call, command, begun).await?,
            // An earlier copy of this call may have brought the collection back.
            Err(CallError::Rejected(why)) => self.metastore.refuse(&asked.call, why, begun).await?,
            Err(other) => return Err(other),
        };
        self.returned(&asked.call, id).await
    }

    async fn checked_undrop(&self, asked: &CallContext<UndropCollectionRequest>) -> Result<Command, CallError> {
        let CallContext { call, message, .. } = asked;
        self.metastore.barrier(call).await?;
        let wanted = message.clone();
        let row = self.read_dropped(move |read| find(read, &wanted)).await?;
        let settled_by = before_deadline(call).min(Instant::now() + SETTLE_WAIT);
        while (self.unsettled(&row)?.is_some() || self.is_replaying()?) && Instant::now() < settled_by {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // The command would refuse it too, but the drop may end meanwhile, with segments that were not checked.
        if let Some(why) = self.unsettled(&row)? {
            let detail = format!("the drop of collection {} has not ended: {why}; try again later", row.id);
            return Err(Rejection::invalid(detail).into());
        }
        if !message.skip_file_check && row.state() == DroppedState::Kept {
            self.check_files(row.id).await?;
        }
        let definition = UndropView::new(self.metastore.local_view()?.as_ref()).definition(row.id)?;
        self.supply_resources_of(call, &definition.unwrap_or_default()).await?;
        let command = UndropCollection {
            collection_id: row.id,
            name: if message.new_name.is_empty() { row.name } else { message.new_name.clone() },
            ts: self.metastore.timestamp(call).await?,
            limits: Limits::from(&self.config.get().limits),
        };
        Ok(Command::Collection(CollectionChange::Undrop(command)))
    }

    fn unsettled(&self, row: &store::DroppedCollection) -> Result<Option<&'static str>, CallError> {
        let why = UndropView::new(self.metastore.local_view()?.as_ref()).unsettled(row.id)?;
        Ok(why.filter(|_| row.state() == DroppedState::Kept))
    }

    fn is_replaying(&self) -> Result<bool, CallError> {
        Ok(roost_core::state::orphan::may_be_unknown(self.metastore.local_view()?.as_ref())?)
    }

    /// Waits for the leader's steps, as long as the call may take.
    async fn returned(&self, call: &Call, id: i64) -> Result<UndropCollectionResponse, CallError> {
        loop {
            let response = outcome(self.metastore.local_view()?.as_ref(), id)?;
            if response.done {
                self.metastore.wait_until_usable(call, &Change::Collection(id)).await?;
            }
            if response.done || Instant::now() >= before_deadline(call) {
                return Ok(response);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Reads many rows, on a thread that may block.
    async fn read_dropped<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Read) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let metastore = self.metastore.clone();
        let reading = tokio::task::spawn_blocking(move || read(metastore.local_view()?.as_ref()));
        let cut_off = |error| Rejection::Internal { detail: format!("a listing was cut off: {error}") };
        reading.await.map_err(cut_off)?
    }
}

fn before_deadline(call: &Call) -> Instant {
    call.deadline.checked_sub(ANSWER_MARGIN).unwrap_or(call.deadline)
}

/// Returns how far an undrop is that has begun.
fn outcome(read: &dyn Read, id: i64) -> Result<UndropCollectionResponse, CallError> {
    if let Some(collection) = View::new(read).collection_by_id(id)? {
        return Ok(UndropCollectionResponse { id, name: collection.name, done: true });
    }
    let row = UndropView::new(read).get(id)?.unwrap_or_default();
    if row.is_moving() {
        return Ok(UndropCollectionResponse { id, name: row.new_name, done: false });
    }
    let why = if row.failure.is_empty() { "it was dropped again" } else { &row.failure };
    Err(CallError::Committed(Rejection::invalid(format!("collection {id} stays dropped: {why}"))))
}
