//! Serves operator queries from the control loop's state, and accepts manual transfers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_config::{QueryConfig, SegmentPolicy};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::serving::{PlanLoadResponse, Recovery};
use roost_state_machine::pb::store::{self, LoadType};
use roost_state_machine::state::serving::load::allowed_groups;
use roost_state_machine::state::{LoadSettings, View};

use super::super::action::Action;
use super::super::explain::explain;
use super::super::metrics::{ServingCounts, count_by_task_type};
use super::super::plan::QueryNodeView;
use super::super::replica_nodes::{ReplicaNodes, assign_nodes};
use super::ControlLoop;
use super::meta::CollectionMeta;

/// How long transferred data stays pinned to its destination. Balancing would undo it, so it skips the collection.
const PIN_TTL: Duration = Duration::from_secs(600);

/// The result of a collection's last check.
#[derive(Clone, Debug, Default)]
pub struct CollectionHealth {
    /// Whether the first load is complete.
    pub is_loaded: bool,
    pub replicas: usize,
    /// The minimum number of serving replicas across all vchannels.
    pub serving_replicas: usize,
    pub failure: Option<String>,
    /// The age of the oldest segment change that is not yet visible to all searches.
    pub lag: Duration,
    /// When the check ran, in Unix milliseconds.
    pub time_ms: u64,
    pub duration: Duration,
}

/// An operator's request to move data of one collection off a node.
#[derive(Clone, Debug, Default)]
pub struct DataTransfer {
    pub collection: i64,
    pub source: i64,
    /// Empty means all other nodes of the replica.
    pub targets: Vec<i64>,
    pub segments: Vec<i64>,
    pub channels: Vec<String>,
}

impl ControlLoop<'_> {
    pub fn term(&self) -> u64 {
        self.leader.term()
    }

    pub fn recoveries(&self) -> Vec<Recovery> {
        self.recoveries.list(self.task.clock.wall_ms())
    }

    /// Returns up to `limit` pending actions as (collection id, action, whether it was sent).
    pub fn actions(&self, limit: usize) -> Vec<(i64, Action, bool)> {
        self.tracker.all().take(limit).map(|(id, action, sent)| (id, action.clone(), sent)).collect()
    }

    /// Returns the health of the collections that should answer, and whether all have been checked.
    pub fn health(&self) -> (BTreeMap<i64, CollectionHealth>, bool) {
        let all = self.expected_to_serve().into_iter();
        (all.map(|(id, health)| (id, health.clone())).collect(), self.first_round_done)
    }

    pub fn counts(&self) -> ServingCounts {
        let all = self.expected_to_serve().into_values();
        let unserved = all.filter(|health| health.is_loaded && health.serving_replicas == 0);
        let actions = count_by_task_type(self.tracker.all().map(|(_, action, _)| action));
        ServingCounts { unserved: self.first_round_done.then(|| unserved.count()), actions }
    }

    /// Plans a collection as a dry run. An unloaded collection is planned with its default load settings.
    pub fn explain(
        &self,
        row: &store::Collection,
        policy: Option<SegmentPolicy>,
    ) -> Result<PlanLoadResponse, CallError> {
        let view = self.leader.view()?;
        let load = view.load(row.id)?;
        let policy = policy.unwrap_or(self.policy);
        let loaded = load.is_some();
        let load = load.map_or_else(|| default_load(&view, row, &self.config.query), Ok)?;
        let meta = CollectionMeta::read(&view, row, load, self.config.compaction.json_shredding)?;
        let target = match self.task.cache.target(row.id) {
            Some(target) => Some(target),
            None => meta.read_target(&view, None, &self.task.cache.dist(row.id))?.map(Arc::new),
        };
        let detail = format!("no streaming node has received collection {} yet", row.name);
        let target = target.ok_or(Rejection::NotSupported { detail })?;
        let (replica_nodes, plan) = self.plan(&meta, &target, policy, true);
        let is_pinned = self.state.get(&row.id).is_some_and(|state| state.pins.is_some());
        let is_busy = loaded && (!plan.settled || self.tracker.has_pending(row.id));
        let blockers = [
            self.balance_blocker,
            is_pinned.then_some("an operator has moved data of this collection in the last 10 minutes"),
            is_busy.then_some("data of this collection is missing or being moved"),
            plan.deferred.then_some("nodes have too many loads"),
        ];
        let notes =
            blockers.into_iter().flatten().map(|reason| format!("balance waits: {reason}")).chain(plan.stuck.clone());
        let policy = policy.name().to_owned();
        let notes = notes.collect();
        Ok(PlanLoadResponse { policy, loaded, notes, ..explain(&target, &replica_nodes, &meta.owners, &plan) })
    }

    /// Begins all of these transfers or none.
    pub fn transfer(&mut self, transfers: Vec<DataTransfer>) -> Result<(), CallError> {
        let destinations: Vec<_> = transfers.iter().map(|t| self.destinations(t)).collect::<Result<_, _>>()?;
        for (DataTransfer { collection, segments, channels, .. }, (replica, nodes)) in
            transfers.into_iter().zip(destinations)
        {
            let Some(state) = self.state.get_mut(&collection) else { continue };
            let mut pins = state.pins.take().map(|(pins, _)| pins).unwrap_or_default();
            pins.segments.extend(segments.into_iter().map(|segment| ((replica, segment), nodes.clone())));
            pins.channels.extend(channels.into_iter().map(|channel| ((replica, channel), nodes.clone())));
            state.pins = Some((pins, Instant::now() + PIN_TTL));
            self.invalidate_target(collection);
        }
        Ok(())
    }

    /// Returns the replica of a transfer's source, and the nodes that may take its data.
    fn destinations(&self, transfer: &DataTransfer) -> Result<(i64, Arc<[i64]>), CallError> {
        let DataTransfer { collection, source, targets, channels, .. } = transfer;
        let view = self.leader.view()?;
        let load = view.load(*collection)?.filter(|_| self.state.contains_key(collection));
        let load = load.ok_or(Rejection::CollectionNotFullyLoaded { collection: *collection })?;
        let members =
            |nodes: ReplicaNodes| (nodes.replica, if channels.is_empty() { nodes.workers } else { nodes.streamers });
        let is_strict = self.config.query.strict_group_isolation;
        let replicas = assign_nodes(&load, &view.serving(*collection)?, &self.views, &self.node_groups, is_strict);
        let mut replicas = replicas.into_iter().map(members);
        let (replica, mut nodes) = replicas.find(|(_, nodes)| nodes.contains(source)).unwrap_or_default();
        let is_candidate = |node: &i64| node != source && (targets.is_empty() || targets.contains(node));
        nodes.retain(|node| is_candidate(node) && self.views.get(node).is_some_and(QueryNodeView::accepts_data));
        if nodes.is_empty() {
            let detail =
                format!("no destination in the replica of node {source} takes data of collection {collection}");
            return Err(Rejection::invalid(detail).into());
        }
        Ok((replica, nodes.into()))
    }
}

/// Returns the load that a request without parameters would create. Its replicas are numbered from 1.
fn default_load(view: &View<'_>, row: &store::Collection, settings: &QueryConfig) -> Result<store::Load, CallError> {
    let database = view.database_by_id(row.database_id)?.unwrap_or_default();
    let cluster = settings.cluster_replicas();
    let groups = cluster.effective(LoadSettings::default(), row, &database).resolve(&[])?;
    let groups = allowed_groups::place(view.as_ref(), &database, groups, &cluster)?;
    let replicas = (1..).zip(groups).map(|(id, resource_group)| store::Replica { id, resource_group }).collect();
    Ok(store::Load { collection_id: row.id, r#type: LoadType::Collection.into(), replicas, ..Default::default() })
}
