//! Computes the load progress of collections and partitions, in percent, from the state that the leader commits. In a
//! cluster that has never had a streaming node, every load is complete immediately.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, LoadState};
use roost_state_machine::pb::milvus::{
    GetLoadStateRequest, GetLoadStateResponse, GetLoadingProgressRequest, GetLoadingProgressResponse,
};
use roost_state_machine::pb::store::{self, WorkerRole};
use roost_state_machine::state::View;

use super::QueryCoord;

pub(super) const COMPLETE: i64 = 100;

pub struct LoadProgress {
    pub(super) load: store::Load,
    /// The committed serving state; `None` if no node could load anything. Its `target_version` is 0 until the first
    /// load completes, and `waiting` counts the requested partitions that are still loading.
    pub(super) serving: Option<store::Serving>,
}

impl LoadProgress {
    /// Returns `None` if no part of the collection is to be loaded.
    pub fn read(view: &View<'_>, collection_id: i64) -> io::Result<Option<Self>> {
        let Some(load) = view.load(collection_id)? else { return Ok(None) };
        if !view.streaming()?.ever_enabled {
            return Ok(Some(LoadProgress { load, serving: None }));
        }
        let serving = view.serving(collection_id)?;
        // A load made before any query node existed counts as complete until the first query node joins.
        let predates_nodes = serving == store::Serving::default()
            && !view.workers()?.iter().any(|worker| worker.role() == WorkerRole::QueryNode);
        Ok(Some(LoadProgress { load, serving: (!predates_nodes).then_some(serving) }))
    }

    /// Returns the progress of the whole load. Replicas added for already searchable data are not counted.
    pub fn percent(&self) -> i64 {
        match &self.serving {
            None => COMPLETE,
            Some(serving) if serving.target_version == 0 => serving.percent.min(99).into(),
            Some(serving) if serving.waiting == 0 && !serving.failure.is_empty() => COMPLETE - 1,
            Some(serving) if serving.waiting == 0 => COMPLETE,
            Some(serving) => {
                let waiting = i64::from(serving.waiting);
                let percent = i64::from(serving.percent);
                let served = i64::try_from(serving.partitions.len()).unwrap_or(i64::MAX / COMPLETE);
                ((served * COMPLETE + waiting * percent) / (served + waiting)).min(99)
            }
        }
    }

    /// Whether any replica added by a load request is not serving yet.
    pub(super) fn has_pending_replicas(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| !serving.awaited_replicas.is_empty())
    }

    /// Returns why a part of the load was given up. `abort_reason` is the leader's, which outlasts that part.
    pub(super) fn why_given_up(&self, abort_reason: Option<String>) -> Option<String> {
        let failure = &self.serving.as_ref()?.failure;
        if !failure.is_empty() {
            return Some(format!("loading some partitions was aborted; the others keep serving: {failure}"));
        }
        let reason = abort_reason.filter(|_| self.has_pending_replicas())?;
        Some(format!("the new replicas are not serving; the others keep serving: {reason}"))
    }

    /// Returns `None` if the partition is not to be loaded.
    pub fn partition_percent(&self, id: i64) -> Option<i64> {
        if !self.load.includes(id) {
            return None;
        }
        Some(match &self.serving {
            Some(serving) if serving.target_version != 0 && serving.partitions.binary_search(&id).is_ok() => COMPLETE,
            Some(serving) => serving.percent.min(99).into(),
            None => COMPLETE,
        })
    }

    pub fn fields(&self) -> &[i64] {
        &self.load.fields
    }
}

/// Returns `None` if the collection is not loaded.
pub fn collection_percent(view: &View<'_>, collection_id: i64) -> io::Result<Option<i64>> {
    Ok(LoadProgress::read(view, collection_id)?.map(|progress| progress.percent()))
}

/// Returns the ids of a collection's partitions, each of which must exist. An empty name means the default partition.
pub(super) fn partition_ids(
    view: &View<'_>,
    collection_id: i64,
    names: &[String],
    default: &str,
) -> Result<Vec<i64>, CallError> {
    schema::check_name_count(names)?;
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let not_found = || Rejection::PartitionNotFound { partition: name.clone() };
        let resolved = if name.is_empty() { default } else { name };
        ids.push(view.partition(collection_id, resolved)?.ok_or_else(not_found)?.id);
    }
    Ok(ids)
}

impl QueryCoord {
    /// Returns the progress of the whole collection, or of the given partitions together.
    pub async fn loading_progress(
        &self,
        request: &CallContext<GetLoadingProgressRequest>,
    ) -> Result<GetLoadingProgressResponse, CallError> {
        let GetLoadingProgressRequest { db_name, collection_name, partition_names, .. } = &request.message;
        schema::check_collection(collection_name)?;
        let view = self.metastore.view(&request.call).await?;
        let row = require_collection(&view, request.database(db_name), collection_name)?;
        let mut progress = self.percent(&view, row.id, partition_names)?;
        if let Some(detail) = self.serving.cache.shortage(row.id).filter(|_| progress < COMPLETE) {
            return Err(Rejection::CollectionNotLoaded { collection: row.id.to_string(), detail }.into());
        }
        let overall = LoadProgress::read(&view, row.id)?;
        if let Some(overall) = overall.as_ref().filter(|_| partition_names.is_empty()) {
            self.check_aborted(overall)?;
            // Stay below 100 until new replicas serve. Only progress pollers wait; the load state remains `Loaded`.
            progress = progress.min(COMPLETE - i64::from(overall.has_pending_replicas()));
        }
        let refresh_progress = overall.map_or(COMPLETE, |overall| self.refresh_percent(&overall));
        Ok(GetLoadingProgressResponse { status: Some(common::Status::default()), progress, refresh_progress })
    }

    /// Fails if partitions or new replicas have made no progress within the load timeout.
    fn check_aborted(&self, overall: &LoadProgress) -> Result<(), Rejection> {
        let id = overall.load.collection_id;
        let Some(detail) = overall.why_given_up(self.serving.cache.abort_reason(id)) else { return Ok(()) };
        Err(Rejection::CollectionNotLoaded { collection: id.to_string(), detail })
    }

    /// Fails if the collection does not exist. If `operation`, which is used in the error message, is not empty, also
    /// fails if the collection is not loaded.
    pub async fn require_collection<T>(
        &self,
        request: &CallContext<T>,
        database: &str,
        collection: &str,
        operation: &str,
    ) -> Result<(), CallError> {
        schema::check_collection(collection)?;
        let check_loaded = |view: &View<'_>, row: store::Collection| {
            if operation.is_empty() || collection_percent(view, row.id)?.is_some() {
                return Ok(());
            }
            let detail = format!("failed to {operation}");
            Err(Rejection::CollectionNotLoaded { collection: row.id.to_string(), detail }.into())
        };
        self.read_collection(request, database, collection, check_loaded).await
    }

    /// Returns the load state. A missing collection is reported as `NotExist`, not as an error.
    pub async fn load_state(
        &self,
        request: &CallContext<GetLoadStateRequest>,
    ) -> Result<GetLoadStateResponse, CallError> {
        let GetLoadStateRequest { db_name, collection_name, partition_names, .. } = &request.message;
        schema::check_collection(collection_name)?;
        let view = self.metastore.view(&request.call).await?;
        let state = match require_collection(&view, request.database(db_name), collection_name) {
            Err(CallError::Rejected(_)) => LoadState::NotExist,
            Err(failure) => return Err(failure),
            Ok(row) => match self.percent(&view, row.id, partition_names) {
                Ok(COMPLETE) => LoadState::Loaded,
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
        let progress = LoadProgress::read(view, collection_id)?;
        if partitions.is_empty() {
            return Ok(progress.ok_or_else(|| self.not_loaded(collection_id))?.percent());
        }
        let config = self.metastore.config();
        let mut sum = 0;
        for id in partition_ids(view, collection_id, partitions, &config.milvus.default_partition_name)? {
            let percent = progress.as_ref().and_then(|progress| progress.partition_percent(id));
            sum += percent.ok_or_else(|| self.partition_not_loaded(collection_id, id))?;
        }
        Ok(sum / i64::try_from(partitions.len()).unwrap_or(i64::MAX))
    }
}
