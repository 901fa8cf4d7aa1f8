//! Answers the operators' questions from the loop's state, and accepts their transfers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::config::{Query, SegmentPolicy};
use roost_core::error::Rejection;
use roost_core::pb::serving::{PlanLoadResponse, Recovery};
use roost_core::pb::store::{self, LoadType};
use roost_core::state::{LoadSettings, View};

use super::super::explain::explain;
use super::super::metrics::{ServingCounts, by_task_type};
use super::super::order::Order;
use super::super::plan::NodeView;
use super::super::replica_nodes::{ReplicaNodes, replica_nodes};
use super::LeaderState;
use super::facts::Facts;

/// How long a transfer stays in force. The collection is not balanced meanwhile, because that would undo it.
const PINNED: Duration = Duration::from_secs(600);

/// The result of a collection's last check.
#[derive(Clone, Debug, Default)]
pub struct CollectionHealth {
    /// Whether the first load is complete.
    pub is_loaded: bool,
    pub replicas: usize,
    /// The least number of replicas that answer searches of a vchannel.
    pub answering: usize,
    pub failure: Option<String>,
    /// The age of the oldest change of its segments that some searches miss.
    pub lag: Duration,
    pub time_ms: u64,
    pub took: Duration,
}

/// An operator's request to move data of one collection off a node.
#[derive(Clone, Debug, Default)]
pub struct Transfer {
    pub collection: i64,
    pub source: i64,
    /// Empty means all other nodes of the replica.
    pub targets: Vec<i64>,
    pub segments: Vec<i64>,
    pub channels: Vec<String>,
}

impl LeaderState<'_> {
    pub fn term(&self) -> u64 {
        self.leader.term()
    }

    pub fn recoveries(&self) -> Vec<Recovery> {
        self.recoveries.list()
    }

    /// Returns the first orders that are not complete, with their collections, and whether they were sent.
    pub fn orders(&self, most: usize) -> Vec<(i64, Order, bool)> {
        self.runs.all().take(most).map(|(id, order, sent)| (id, order.clone(), sent)).collect()
    }

    /// Returns the health of the loaded collections, and whether all of them were checked yet.
    pub fn health(&self) -> (BTreeMap<i64, CollectionHealth>, bool) {
        (self.known.iter().map(|(id, known)| (*id, known.health.clone())).collect(), self.has_seen_all)
    }

    pub fn counts(&self) -> ServingCounts {
        let unserved = self.known.values().filter(|known| known.health.is_loaded && known.health.answering == 0);
        let orders = by_task_type(self.runs.all().map(|(_, order, _)| order));
        ServingCounts { unserved: self.has_seen_all.then(|| unserved.count()), orders }
    }

    /// Plans a collection without giving any order. One that is not loaded is planned with its own settings.
    pub fn explain(
        &self,
        row: &store::Collection,
        policy: Option<SegmentPolicy>,
    ) -> Result<PlanLoadResponse, CallError> {
        let view = self.leader.view()?;
        let (load, policy) = (view.load(row.id)?, policy.unwrap_or(self.policy));
        let loaded = load.is_some();
        let load = load.map_or_else(|| usual_load(&view, row, &self.config.query), Ok)?;
        let facts = Facts::read(&view, row, load, self.config.compaction.json_shredding)?;
        let target = match self.task.board.target(row.id) {
            Some(target) => Some(target),
            None => facts.target(&view, None, &self.task.board.of(row.id))?.map(Arc::new),
        };
        let detail = format!("no streaming node has received collection {} yet", row.name);
        let target = target.ok_or(Rejection::NotSupported { detail })?;
        let (replica_nodes, made) = self.plan(&facts, &target, policy, true);
        let is_pinned = self.known.get(&row.id).is_some_and(|known| known.pins.is_some());
        let is_busy = loaded && (!made.settled || self.runs.concerns(row.id));
        let waits = [
            self.balance_waits,
            is_pinned.then_some("an operator has moved data of this collection in the last 10 minutes"),
            is_busy.then_some("data of this collection is missing or being moved"),
            made.deferred.then_some("nodes have too many loads"),
        ];
        let notes = waits.into_iter().flatten().map(|why| format!("balance waits: {why}")).chain(made.stuck.clone());
        let (policy, notes) = (policy.name().to_owned(), notes.collect());
        Ok(PlanLoadResponse { policy, loaded, notes, ..explain(&target, &replica_nodes, &facts.owners, &made) })
    }

    /// Begins all of these transfers or none.
    pub fn transfer(&mut self, transfers: Vec<Transfer>) -> Result<(), CallError> {
        let checked: Vec<_> = transfers.iter().map(|one| self.destinations(one)).collect::<Result<_, _>>()?;
        for (Transfer { collection, segments, channels, .. }, (replica, nodes)) in transfers.into_iter().zip(checked) {
            let Some(known) = self.known.get_mut(&collection) else { continue };
            let mut pins = known.pins.take().map(|(pins, _)| pins).unwrap_or_default();
            pins.segments.extend(segments.into_iter().map(|segment| ((replica, segment), nodes.clone())));
            pins.channels.extend(channels.into_iter().map(|channel| ((replica, channel), nodes.clone())));
            known.pins = Some((pins, Instant::now() + PINNED));
            self.renew(collection);
        }
        Ok(())
    }

    /// Returns the replica of a transfer's source, and the nodes that may take its data.
    fn destinations(&self, transfer: &Transfer) -> Result<(i64, Arc<[i64]>), CallError> {
        let Transfer { collection, source, targets, channels, .. } = transfer;
        let view = self.leader.view()?;
        let load = view.load(*collection)?.filter(|_| self.known.contains_key(collection));
        let load = load.ok_or(Rejection::CollectionNotFullyLoaded { collection: *collection })?;
        let members =
            |nodes: ReplicaNodes| (nodes.replica, if channels.is_empty() { nodes.workers } else { nodes.streamers });
        let is_strict = self.config.query.strict_group_isolation;
        let all = replica_nodes(&load, &view.serving(*collection)?, &self.views, &self.homes, is_strict);
        let mut all = all.into_iter().map(members);
        let (replica, mut nodes) = all.find(|(_, nodes)| nodes.contains(source)).unwrap_or_default();
        let is_meant = |node: &i64| node != source && (targets.is_empty() || targets.contains(node));
        nodes.retain(|node| is_meant(node) && self.views.get(node).is_some_and(NodeView::is_open));
        if nodes.is_empty() {
            let detail =
                format!("no destination in the replica of node {source} takes data of collection {collection}");
            return Err(Rejection::invalid(detail).into());
        }
        Ok((replica, nodes.into()))
    }
}

/// Returns the load that a request without parameters would create. Its replicas are numbered from 1.
fn usual_load(view: &View<'_>, row: &store::Collection, settings: &Query) -> Result<store::Load, CallError> {
    let database = view.database_by_id(row.database_id)?.unwrap_or_default();
    let groups = settings.cluster_replicas().choose(LoadSettings::default(), row, &database).resolve(&[])?;
    let replicas = (1..).zip(groups).map(|(id, resource_group)| store::Replica { id, resource_group }).collect();
    Ok(store::Load { collection_id: row.id, r#type: LoadType::Collection.into(), replicas, ..Default::default() })
}
