//! The operators' calls about a collection's past. The rules are in `state/data/history`.
//!
//! - `events`: what has happened to a collection; this file: its description, and the restore of a moment.

mod events;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::client::data::restore_collection_request::Moment as RequestedMoment;
use roost_cluster::client::data::{
    CollectionHistory, CollectionHistoryRequest, RestoreCollectionRequest, RestoreCollectionResponse, RestorePreview,
};
use roost_cluster::leader::Leader;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::name::{check_collection, database_or_default, for_error};
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use roost_state_machine::state::data::collection_snapshot::{
    MomentSource, RestoreMoment, RestoreSnapshot, SnapshotView,
};
use roost_state_machine::state::data::history::{Moment, PastCollection};
use roost_state_machine::state::data::segment::saved_until_ts;
use roost_state_machine::state::{DdlLimits, View};

use crate::DataCoord;

/// A request, with the times by which it is judged.
#[derive(Clone)]
struct Restore {
    request: RestoreCollectionRequest,
    at_ms: u64,
    now_ms: u64,
    drop_tolerance_ms: u64,
}

/// A moment that can be restored.
struct Source {
    past: PastCollection,
    moment: Moment,
    definition: store::SnapshotDefinition,
}

impl DataCoord {
    pub(crate) async fn describe_history(
        &self,
        call: &Call,
        request: CollectionHistoryRequest,
    ) -> Result<CollectionHistory, CallError> {
        let default_ms = self.config.get().object_storage.gc_drop_tolerance_ms;
        let now_ms = self.clock.now_ms();
        self.metastore.list(call, move |view| describe(view, &request, default_ms, now_ms)).await
    }

    /// Must run on the leader.
    pub(crate) async fn preview_restore(
        &self,
        call: &Call,
        request: RestoreCollectionRequest,
    ) -> Result<RestorePreview, CallError> {
        let restore = self.with_times(request)?;
        let query = restore.clone();
        let check = move |view: &View<'_>| {
            let source = query.check(view)?;
            query.check_name(view)?;
            Ok(source)
        };
        let source = self.metastore.list(call, check).await?;
        if source.past.dropped.is_none() {
            self.try_flush(call, &source.past.collection).await?;
        }
        self.metastore.list(call, move |view| preview(view, &restore.check(view)?)).await
    }

    /// Must run on the leader.
    pub(crate) async fn restore_moment(
        &self,
        call: &Call,
        request: RestoreCollectionRequest,
    ) -> Result<RestoreCollectionResponse, CallError> {
        check_collection(&request.new_collection)?;
        let created = match self.prepare_restore(call, self.with_times(request)?).await {
            Ok(command) => self.metastore.propose(call, Box::new(command)).await?,
            // The moment may have left the window since an earlier attempt of this call.
            Err(CallError::Rejected(reason)) => self.metastore.reject(call, reason).await?,
            Err(other) => return Err(other),
        };
        let job_id = created.collection_id;
        let job = SnapshotView::new(self.metastore.local_view()?.as_ref()).job(job_id)?;
        Ok(RestoreCollectionResponse { job_id, at_ms: job.ok_or(Rejection::RestoreNotFound { job: job_id })?.at_ms })
    }

    fn with_times(&self, request: RestoreCollectionRequest) -> Result<Restore, CallError> {
        let now_ms = Leader::current(self.metastore.proposer())?.now_ms();
        let at_ms = match request.moment.ok_or_else(|| Rejection::missing("the moment to restore"))? {
            RequestedMoment::AtMs(at_ms) => at_ms,
            RequestedMoment::AgoMs(ago_ms) => now_ms.saturating_sub(ago_ms),
        };
        Ok(Restore { request, at_ms, now_ms, drop_tolerance_ms: self.config.get().object_storage.gc_drop_tolerance_ms })
    }

    async fn prepare_restore(&self, call: &Call, restore: Restore) -> Result<RestoreMoment, CallError> {
        let query = restore.clone();
        let source = self.metastore.list(call, move |view| query.check(view)).await?;
        self.sync_file_resources_for(call, &source.definition.collection.unwrap_or_default()).await?;
        let target = RestoreSnapshot {
            collection_id: source.past.collection.id,
            name: String::new(),
            database: restore.new_database().to_owned(),
            new_name: restore.request.new_collection,
            ts: self.metastore.timestamp(call).await?,
            limits: DdlLimits::from(&self.config.get().limits),
        };
        Ok(RestoreMoment { at_ms: restore.at_ms, drop_tolerance_ms: restore.drop_tolerance_ms, restore: target })
    }
}

impl Restore {
    fn new_database(&self) -> &str {
        let RestoreCollectionRequest { db_name, new_db_name, .. } = &self.request;
        database_or_default(if new_db_name.is_empty() { db_name } else { new_db_name })
    }

    fn check(&self, view: &View<'_>) -> Result<Source, CallError> {
        let RestoreCollectionRequest { db_name, collection, .. } = &self.request;
        let history = view.history();
        let moment = history.timeline()?.unwrap_or_default().moment(self.at_ms);
        let past = find(view, db_name, collection, Some(moment))?;
        let (moment, definition) = history.check(&past, self.at_ms, self.drop_tolerance_ms, self.now_ms)?;
        self.target_database(view)?;
        Ok(Source { past, moment, definition })
    }

    /// A preview needs no target.
    fn target_database(&self, view: &View<'_>) -> Result<Option<store::Database>, CallError> {
        if self.request.new_collection.is_empty() {
            return Ok(None);
        }
        check_collection(&self.request.new_collection)?;
        let database = view.database(self.new_database())?.ok_or_else(|| Rejection::DatabaseNotFound {
            database: for_error(self.new_database()).to_owned(),
            detail: "create it again first, or restore into another database".to_owned(),
        })?;
        Ok(Some(database))
    }

    /// A restore leaves this to the state machine. A client that has lost an answer meets its own collection, and only
    /// a committed rejection is final after an attempt on a lost leader.
    fn check_name(&self, view: &View<'_>) -> Result<(), CallError> {
        let name = &self.request.new_collection;
        match self.target_database(view)? {
            Some(database) if view.collection(database.id, name)?.is_some() => {
                Err(Rejection::CollectionDiffers { collection: name.clone() }.into())
            }
            _ => Ok(()),
        }
    }
}

/// A number is an id, as names cannot begin with a digit. A name is first that of the moment.
fn find(view: &View<'_>, database: &str, name: &str, moment: Option<Moment>) -> Result<PastCollection, CallError> {
    let history = view.history();
    let database = database_or_default(database);
    let then = moment.map(|moment| history.find(database, name, moment)).transpose()?.flatten();
    let id = match name.parse().ok().or(then) {
        Some(id) => Some(id),
        None => history.latest_named(database, name)?,
    };
    let not_found = || {
        let database = for_error(database).to_owned();
        let missing = Rejection::CollectionNotFound { database, collection: for_error(name).to_owned() };
        missing.context("there is no such collection, and none was dropped within the window")
    };
    Ok(id.map(|id| history.collection(id)).transpose()?.flatten().ok_or_else(not_found)?)
}

fn describe(
    view: &View<'_>,
    request: &CollectionHistoryRequest,
    default_ms: u64,
    now_ms: u64,
) -> Result<CollectionHistory, CallError> {
    let history = view.history();
    let past = find(view, &request.db_name, &request.collection, None)?;
    let not_begun = || Rejection::Unavailable { detail: "history begins when the upgrade has ended".to_owned() };
    let timeline = history.timeline()?.ok_or_else(not_begun)?;
    let earliest_ms = history.earliest_ms(&past, default_ms, now_ms)?;
    let saved_until_ms = match &past.dropped {
        Some(dropped) => dropped.dropped_ms,
        None => saved_until_ts(view.as_ref(), &past.collection)?.map_or(0, |ts| timeline.time_of(ts)),
    };
    Ok(CollectionHistory {
        collection_id: past.collection.id,
        window_ms: history.window_ms(past.collection.id, default_ms)?,
        earliest_ms,
        latest_ms: past.last_exact_ms(&timeline, now_ms).unwrap_or(0),
        saved_until_ms,
        events: events::since(view, &past, &timeline, earliest_ms)?,
        database: past.database,
        collection: past.collection.name,
    })
}

fn preview(view: &View<'_>, source: &Source) -> Result<RestorePreview, CallError> {
    let Source { past, moment, definition } = source;
    let (database, row) = past.row_at(*moment).unwrap_or((&past.database, &past.collection));
    let schema = row.decoded_schema()?;
    let fields = schema.fields.iter().filter(|field| field.field_id >= FIRST_USER_ID).map(|field| &field.name);
    let timeline = view.history().timeline()?.unwrap_or_default();
    let mut undone = events::since(view, past, &timeline, moment.at_ms)?;
    undone.retain(|event| event.until_ms > moment.at_ms);
    let mut preview = RestorePreview {
        collection_id: row.id,
        database: database.to_owned(),
        collection: row.name.clone(),
        at_ms: moment.at_ms,
        fields: fields.chain(schema.struct_array_fields.iter().map(|parent| &parent.name)).cloned().collect(),
        partitions: definition.partitions.iter().map(|partition| partition.name.clone()).collect(),
        indexes: definition.indexes.iter().map(|index| index.name.clone()).collect(),
        undone,
        ..RestorePreview::default()
    };
    let members = MomentSource::new(definition, *moment)?;
    for segment in view.segments().by_collection(row.id, None)? {
        if let Some(member) = members.member(view.as_ref(), segment)? {
            add_member(&mut preview, member);
        }
    }
    Ok(preview)
}

fn add_member(preview: &mut RestorePreview, member: store::SnapshotSegment) {
    let segment = member.segment.unwrap_or_default();
    let rows = if segment.level() == SegmentLevel::L0 { 0 } else { segment.rows };
    let bytes = member.indexes.iter().map(|index| index.disk_bytes).fold(segment.disk_bytes, u64::saturating_add);
    preview.segments += 1;
    preview.bytes = preview.bytes.saturating_add(bytes);
    preview.rows = preview.rows.saturating_add_signed(rows);
    preview.deletes = preview.deletes.saturating_add_signed(segment.deleted_rows);
}
