//! The load progress of collections and partitions, in percent. The leader records the progress of query nodes. In a
//! cluster without a data plane everything counts as loaded at once.

use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::named_collection;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, LoadState};
use roost_core::pb::milvus::{
    GetLoadStateRequest, GetLoadStateResponse, GetLoadingProgressRequest, GetLoadingProgressResponse,
};
use roost_core::pb::store::{self, WorkerRole};
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::View;

use super::QueryCoord;

const ALL: i64 = 100;

/// The progress of a collection that is being loaded.
pub struct Progress {
    pub(super) load: store::Load,
    /// `None` if there are no nodes that could load anything.
    pub(super) reached: Option<store::Serving>,
}

impl Progress {
    /// Returns `None` if no part of the collection is to be loaded.
    pub fn read(view: &View<'_>, collection_id: i64) -> io::Result<Option<Self>> {
        let Some(load) = view.load(collection_id)? else { return Ok(None) };
        if !view.streaming()?.ever_enabled {
            return Ok(Some(Progress { load, reached: None }));
        }
        let reached = view.serving(collection_id)?;
        // Loads that are older than the query nodes count as complete until the first query node joins.
        let is_older = reached == store::Serving::default()
            && !view.workers()?.iter().any(|worker| worker.role() == WorkerRole::QueryNode);
        Ok(Some(Progress { load, reached: (!is_older).then_some(reached) }))
    }

    /// Returns the progress of everything that is to be loaded. Further replicas of searched data do not count.
    pub fn collection(&self) -> i64 {
        match &self.reached {
            None => ALL,
            Some(reached) if reached.target_version == 0 => reached.percent.min(99).into(),
            Some(reached) if reached.waiting == 0 && !reached.failure.is_empty() => ALL - 1,
            Some(reached) if reached.waiting == 0 => ALL,
            Some(reached) => {
                let (waiting, percent) = (i64::from(reached.waiting), i64::from(reached.percent));
                let served = i64::try_from(reached.partitions.len()).unwrap_or(i64::MAX / ALL);
                ((served * ALL + waiting * percent) / (served + waiting)).min(99)
            }
        }
    }

    /// Whether replicas that a load has added do not search yet.
    pub(super) fn lacks_replicas(&self) -> bool {
        self.reached.as_ref().is_some_and(|reached| !reached.awaited_replicas.is_empty())
    }

    /// Returns `None` if the partition is not to be loaded.
    pub fn partition(&self, id: i64) -> Option<i64> {
        if !self.load.holds(id) {
            return None;
        }
        Some(match &self.reached {
            Some(reached) if reached.target_version != 0 && reached.partitions.binary_search(&id).is_ok() => ALL,
            Some(reached) => reached.percent.min(99).into(),
            None => ALL,
        })
    }

    /// Returns the ids of the loaded fields.
    pub fn fields(&self) -> &[i64] {
        &self.load.fields
    }
}

/// Returns `None` if the collection is not loaded.
pub fn collection_percent(view: &View<'_>, collection_id: i64) -> io::Result<Option<i64>> {
    Ok(Progress::read(view, collection_id)?.map(|progress| progress.collection()))
}

/// Returns the ids of a collection's partitions, each of which must exist. An empty name means the default partition.
pub(super) fn partition_ids(
    view: &View<'_>,
    collection_id: i64,
    names: &[String],
    default: &str,
) -> Result<Vec<i64>, CallError> {
    schema::not_too_many(names)?;
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let missing = || Rejection::PartitionNotFound { partition: name.clone() };
        let wanted = if name.is_empty() { default } else { name };
        ids.push(view.partition(collection_id, wanted)?.ok_or_else(missing)?.id);
    }
    Ok(ids)
}

impl QueryCoord {
    /// Returns the progress of the whole collection, or of the given partitions together.
    pub async fn loading_progress(
        &self,
        asked: &CallContext<GetLoadingProgressRequest>,
    ) -> Result<GetLoadingProgressResponse, CallError> {
        let GetLoadingProgressRequest { db_name, collection_name, partition_names, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        let view = self.metastore.view(&asked.call).await?;
        let row = named_collection(&view, asked.database(db_name), collection_name)?;
        let mut progress = self.percent(&view, row.id, partition_names)?;
        let whole = Progress::read(&view, row.id)?;
        if let Some(whole) = whole.as_ref().filter(|_| partition_names.is_empty()) {
            self.check_given_up(whole)?;
            // The collection stays loaded, and only those who wait for this load wait for its replicas.
            progress = progress.min(ALL - i64::from(whole.lacks_replicas()));
        }
        let refresh_progress = whole.map_or(ALL, |whole| self.refresh_percent(&whole));
        Ok(GetLoadingProgressResponse { status: Some(common::Status::default()), progress, refresh_progress })
    }

    /// Fails if partitions or new replicas have made no progress for the time that a load may take.
    fn check_given_up(&self, whole: &Progress) -> Result<(), Rejection> {
        let id = whole.load.collection_id;
        let failure = whole.reached.as_ref().map_or("", |reached| &reached.failure);
        let detail = match self.serving.board.abandoned(id) {
            _ if !failure.is_empty() => format!("some partitions were given up, while the others go on: {failure}"),
            Some(why) if whole.lacks_replicas() => {
                format!("the new replicas do not search, while the others go on: {why}")
            }
            _ => return Ok(()),
        };
        Err(Rejection::CollectionNotLoaded { collection: id.to_string(), detail })
    }

    /// Fails if the collection does not exist. With `reading`, which names the operation, it also fails if the
    /// collection is not loaded.
    pub async fn require<T>(
        &self,
        asked: &CallContext<T>,
        database: &str,
        collection: &str,
        reading: &str,
    ) -> Result<(), CallError> {
        schema::collection_name(collection)?;
        let loaded = |view: &View<'_>, row: store::Collection| {
            if reading.is_empty() || collection_percent(view, row.id)?.is_some() {
                return Ok(());
            }
            let detail = format!("failed to {reading}");
            Err(Rejection::CollectionNotLoaded { collection: row.id.to_string(), detail }.into())
        };
        self.read_collection(asked, database, collection, loaded).await
    }

    /// Returns the load state; a missing collection has one too.
    pub async fn load_state(
        &self,
        asked: &CallContext<GetLoadStateRequest>,
    ) -> Result<GetLoadStateResponse, CallError> {
        let GetLoadStateRequest { db_name, collection_name, partition_names, .. } = &asked.message;
        schema::collection_name(collection_name)?;
        let view = self.metastore.view(&asked.call).await?;
        let state = match named_collection(&view, asked.database(db_name), collection_name) {
            Err(CallError::Rejected(_)) => LoadState::NotExist,
            Err(failure) => return Err(failure),
            Ok(row) => match self.percent(&view, row.id, partition_names) {
                Ok(ALL) => LoadState::Loaded,
                Ok(_) => LoadState::Loading,
                Err(CallError::Rejected(
                    Rejection::CollectionNotLoaded { .. } | Rejection::PartitionNotLoaded { .. },
                )) => LoadState::NotLoad,
                Err(failure) => return Err(failure),
            },
        };
        Ok(GetLoadStateResponse { status: Some(common::Status::default()), state: state.into() })
    }

    /// Returns the progress of the collection, or the average progress of the named partitions.
    fn percent(&self, view: &View<'_>, collection_id: i64, partitions: &[String]) -> Result<i64, CallError> {
        let progress = Progress::read(view, collection_id)?;
        if partitions.is_empty() {
            return Ok(progress.ok_or_else(|| self.not_loaded(collection_id))?.collection());
        }
        let config = self.metastore.config();
        let mut sum = 0;
        for id in partition_ids(view, collection_id, partitions, &config.milvus.default_partition_name)? {
            let percent = progress.as_ref().and_then(|progress| progress.partition(id));
            sum += percent.ok_or_else(|| self.partition_not_loaded(collection_id, id))?;
        }
        Ok(sum / i64::try_from(partitions.len()).unwrap_or(i64::MAX))
    }
}
