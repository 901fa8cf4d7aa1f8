//! Lists dropped collections and recovers them ("undrop"). The rules are in `state/catalog/collection/undrop`.
//!
//! - `files`: checks that a collection's files exist; `task`: the leader task; this file: the operator RPCs.

mod files;
mod task;

use std::io;
use std::time::{Duration, Instant};

use chrono::{DateTime, SecondsFormat};
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::change_barrier::BarrierScope;
use roost_cluster::client::data::{
    DroppedCollection, ListDroppedCollectionsRequest, ListDroppedCollectionsResponse, UndropCollectionRequest,
    UndropCollectionResponse,
};
use roost_cluster::rpc::handler::CallContext;
use roost_config::ObjectStoreConfig;
use roost_raft::injected_bug;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store::{self, DroppedState};
use roost_state_machine::state::catalog::name::database_or_default;
use roost_state_machine::state::streaming::orphan;
use roost_state_machine::state::undrop::{UndropCollection, UndropView};
use roost_state_machine::state::{DdlLimits, View, closing, physical_ms};
pub(crate) use task::DroppedCollectionTask;

use crate::{DataCoord, admission};

/// Number of collections scanned per list page.
const PAGE_SIZE: usize = 1000;
/// How long an undrop waits for the preceding drop to finish. Its flush takes seconds, and the broadcaster may hold
/// back a DropAlias for 5 s.
const DROP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time reserved for responding before the call's deadline.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

const NOT_RETAINED: &str = "no such dropped collection is kept: garbage collection has removed it, a version before \
    0.3.0 dropped it, or it was never dropped";

pub(crate) fn list(
    read: &dyn Read,
    settings: &ObjectStoreConfig,
    request: &ListDroppedCollectionsRequest,
) -> Result<ListDroppedCollectionsResponse, CallError> {
    let page = UndropView::new(read).page(request.after, PAGE_SIZE)?;
    let next = page.last().map(|row| row.id).filter(|_| page.len() == PAGE_SIZE);
    let database = database_or_default(&request.db_name);
    let rows = page.into_iter().filter(|row| row.database == database && is_listed(row));
    let collections = rows.map(|row| to_proto(read, settings, row)).collect::<io::Result<_>>()?;
    Ok(ListDroppedCollectionsResponse { collections, next })
}

fn to_proto(
    read: &dyn Read,
    settings: &ObjectStoreConfig,
    row: store::DroppedCollection,
) -> io::Result<DroppedCollection> {
    let flushing = closing::is_closing(read, row.id)?;
    let window_ms = View::new(read).history().window_ms(row.id, settings.gc_drop_tolerance_ms)?;
    Ok(DroppedCollection {
        flushing,
        incomplete: !flushing && is_incomplete(read, &row)?,
        id: row.id,
        // The API's name for an undrop in progress.
        returning: row.is_undropping(),
        dropped_ms: row.dropped_ms,
        kept_until_ms: row.dropped_ms.saturating_add(window_ms),
        segments: row.segments,
        rows: row.rows,
        name: row.name,
        failure: row.failure,
    })
}

/// Whether an undrop may lack writes that were acknowledged. Without a WAL there were none.
fn is_incomplete(read: &dyn Read, row: &store::DroppedCollection) -> io::Result<bool> {
    Ok(!row.is_complete && !injected_bug::is_active("copy-without-flush") && View::new(read).streaming()?.ever_enabled)
}

/// Refuses an undrop that may lack writes.
fn check_complete(read: &dyn Read, id: i64) -> Result<(), CallError> {
    let row = UndropView::new(read).get(id)?.filter(|row| row.state() == DroppedState::Kept);
    let Some(row) = row else { return Ok(()) };
    if !is_incomplete(read, &row)? {
        return Ok(());
    }
    let saved_until = row.saved_until_ts.and_then(|ts| DateTime::from_timestamp_millis(physical_ms(ts).cast_signed()));
    let writes = match saved_until {
        Some(time) => format!("the inserts and deletes after {}", time.to_rfc3339_opts(SecondsFormat::Millis, true)),
        None => "its last inserts and deletes".to_owned(),
    };
    let detail = format!(
        "collection {id} may lack {writes}, because its drop could not save them; \
         to bring it back like that, repeat the undrop with --allow-incomplete"
    );
    Err(Rejection::invalid(detail).into())
}

fn is_listed(row: &store::DroppedCollection) -> bool {
    row.state() == DroppedState::Kept || row.is_undropping()
}

/// Finds the dropped collection by id, or by name if the name is unambiguous.
fn find(read: &dyn Read, request: &UndropCollectionRequest) -> Result<store::DroppedCollection, CallError> {
    let dropped = UndropView::new(read);
    let view = View::new(read);
    if let Some(id) = request.id {
        let live = view.collection_by_id(id)?;
        let row = dropped.get(id)?.filter(|row| row.state() != DroppedState::Returned);
        return Ok(row.ok_or_else(|| not_retained(Rejection::CollectionIdNotFound { id }, live))?);
    }
    let database = database_or_default(&request.db_name);
    let name = &request.name;
    let mut matches = dropped.find_by_name(database, name)?;
    matches.retain(is_listed);
    if matches.len() > 1 {
        let count = matches.len();
        let name = name.escape_debug();
        let detail = format!("{count} collections were dropped under the name {name}; choose one by its id");
        return Err(Rejection::invalid(detail).into());
    }
    let not_found = || Rejection::CollectionNotFound { database: database.to_owned(), collection: name.clone() };
    let new_name = if request.new_name.is_empty() { name } else { &request.new_name };
    let live = view.database(database)?.map(|row| view.collection(row.id, new_name)).transpose()?.flatten();
    // The lookup also resolves aliases.
    let live = live.filter(|row| row.name == *new_name);
    Ok(matches.pop().ok_or_else(|| not_retained(not_found(), live))?)
}

/// An operator who repeats an undrop after a timeout must not be told that the collection is lost.
fn not_retained(not_found: Rejection, live: Option<store::Collection>) -> Rejection {
    let Some(store::Collection { id, name, .. }) = live else { return not_found.context(NOT_RETAINED) };
    let exists = format!("collection {} (id {id}) exists", name.escape_debug());
    not_found.context(format!("{exists}, so an earlier undrop may have succeeded; otherwise {NOT_RETAINED}"))
}

impl DataCoord {
    pub(crate) async fn undrop(
        &self,
        request: &CallContext<UndropCollectionRequest>,
    ) -> Result<UndropCollectionResponse, CallError> {
        let created = match self.prepare_undrop(request).await {
            Ok(command) => self.metastore.propose(&request.call, command).await?,
            // An earlier attempt of this call may have succeeded, in which case `reject` returns that attempt's reply.
            Err(CallError::Rejected(reason)) => self.metastore.reject(&request.call, reason).await?,
            Err(other) => return Err(other),
        };
        self.wait_for_undrop(&request.call, created.collection_id).await
    }

    async fn prepare_undrop(
        &self,
        request: &CallContext<UndropCollectionRequest>,
    ) -> Result<UndropCollection, CallError> {
        let CallContext { call, message, .. } = request;
        self.metastore.read_barrier(call).await?;
        let query = message.clone();
        let row = self.read_blocking(move |read| find(read, &query)).await?;
        let deadline = response_deadline(call).min(Instant::now() + DROP_TIMEOUT);
        while (self.why_drop_pending(&row)?.is_some() || self.has_unopened_wal()?) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Apply checks this too, but the drop could finish before then, with segments whose files were not checked.
        if let Some(reason) = self.why_drop_pending(&row)? {
            let detail = format!("the drop of collection {} has not ended: {reason}; try again later", row.id);
            return Err(Rejection::invalid(detail).into());
        }
        // Apply refuses an expired collection for good, so advice to wait would mislead.
        if row.state() != DroppedState::Expired && self.has_unopened_wal()? {
            let detail = format!("collection {} cannot get new channels: {}", row.id, orphan::NOT_REPLAYED);
            return Err(Rejection::invalid(detail).into());
        }
        if !message.skip_file_check && row.state() == DroppedState::Kept {
            self.check_files(row.id).await?;
        }
        if !message.allow_incomplete {
            check_complete(self.metastore.local_view()?.as_ref(), row.id)?;
        }
        let id = row.id;
        self.read_blocking(move |read| admission::check_undrop(read, id)).await?;
        let definition = UndropView::new(self.metastore.local_view()?.as_ref()).definition(row.id)?;
        self.sync_file_resources_for(call, &definition.unwrap_or_default()).await?;
        Ok(UndropCollection {
            collection_id: row.id,
            name: if message.new_name.is_empty() { row.name } else { message.new_name.clone() },
            ts: self.metastore.timestamp(call).await?,
            limits: DdlLimits::from(&self.config.get().limits),
        })
    }

    fn why_drop_pending(&self, row: &store::DroppedCollection) -> Result<Option<&'static str>, CallError> {
        let reason = UndropView::new(self.metastore.local_view()?.as_ref()).pending_drop_reason(row.id)?;
        Ok(reason.filter(|_| row.state() == DroppedState::Kept))
    }

    /// Whether a WAL has not been opened since a restore. It may hold unknown vchannels, which an undrop must avoid.
    fn has_unopened_wal(&self) -> Result<bool, CallError> {
        Ok(orphan::may_have_unknown(self.metastore.local_view()?.as_ref())?)
    }

    /// Waits until the leader task finishes the undrop, or the call's deadline is near.
    async fn wait_for_undrop(&self, call: &Call, id: i64) -> Result<UndropCollectionResponse, CallError> {
        loop {
            let response = undrop_status(self.metastore.local_view()?.as_ref(), id)?;
            if response.done {
                self.metastore.wait_until_usable(call, &BarrierScope::Collection(id)).await?;
            }
            if response.done || Instant::now() >= response_deadline(call) {
                return Ok(response);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a large read on the blocking thread pool.
    pub(crate) async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Read) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let metastore = self.metastore.clone();
        let handle = tokio::task::spawn_blocking(move || read(metastore.local_view()?.as_ref()));
        let join_error = |error| Rejection::Internal { detail: format!("the read task failed: {error}") };
        handle.await.map_err(join_error)?
    }
}

fn response_deadline(call: &Call) -> Instant {
    call.deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(call.deadline)
}

/// Returns the status of an undrop that has started.
fn undrop_status(read: &dyn Read, id: i64) -> Result<UndropCollectionResponse, CallError> {
    if let Some(collection) = View::new(read).collection_by_id(id)? {
        return Ok(UndropCollectionResponse { id, name: collection.name, done: true });
    }
    let row = UndropView::new(read).get(id)?.unwrap_or_default();
    if row.is_undropping() {
        return Ok(UndropCollectionResponse { id, name: row.new_name, done: false });
    }
    let reason = if row.failure.is_empty() { "it was dropped again" } else { &row.failure };
    // `Committed` means that the failure was decided through the Raft log, so every retry gets the same error.
    Err(CallError::Committed(Rejection::invalid(format!("collection {id} stays dropped: {reason}"))))
}
