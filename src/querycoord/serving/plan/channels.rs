//! Assigns a delegator to each vchannel of a replica, and switches it to the target once it has a route (a known
//! worker) for every segment. A shard's `loader` is the delegator through which segments are loaded.

use std::cmp::Reverse;

use roost_raft::injected_bug;

use super::super::action::{Action, ActionKey};
use super::super::layout::ReplicaLayout;
use super::super::node_data::DelegatorDist;
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::TargetChannel;
use super::{Planner, ReplicaShard, ShardLeader};

/// Balancing moves no delegator to a node that already has this many pending loads.
const WATCH_BACKLOG_MAX: usize = 8;

impl<'s> Planner<'s> {
    /// Plans all vchannels of one replica, and adds their segments to the layout.
    pub(super) fn plan_channels(
        &mut self,
        nodes: &'s ReplicaNodes,
        layout: &mut ReplicaLayout,
    ) -> Vec<ReplicaShard<'s>> {
        let input = self.input;
        let mut shards = Vec::new();
        let mut published = Vec::new();
        for (pos, (name, channel)) in input.target.channels.iter().enumerate() {
            let mut candidates: Vec<_> =
                input.dist.delegators_of(name).filter(|d| nodes.streamers.contains(&d.node)).collect();
            // Serviceable delegators come first, then the newest ones.
            candidates
                .sort_by_key(|d| Reverse((d.shard.serviceable, self.may_stay(nodes, name, d.node), d.shard.version)));
            let shard = ReplicaShard {
                nodes,
                pos,
                name,
                loader: candidates.iter().copied().find(|d| !self.node(d.node).unresponsive),
            };
            if !candidates.iter().any(|d| self.may_stay(nodes, name, d.node)) {
                self.watch(shard);
            }
            self.steps_total += 1;
            self.plan.steps_done += usize::from(!candidates.is_empty());
            let has_routes = self.scan_segments(shard, channel, layout);
            self.switch_target(shard, channel, &candidates, has_routes);
            let best = candidates.first().copied();
            let leader = best.filter(|d| d.shard.serviceable).or_else(|| self.predecessor(shard)).or(best);
            published.extend(leader.map(|d| (name.clone(), d.node, d.shard.serviceable)));
            shards.push(shard);
        }
        self.plan.delegators.push(published);
        shards
    }

    /// Returns the delegator that proxies currently use, if it is still serving. Its node may have left the replica.
    fn predecessor(&self, ReplicaShard { nodes, name, .. }: ReplicaShard<'s>) -> Option<&'s DelegatorDist> {
        let replica = self.input.recorded.replicas.iter().find(|replica| replica.id == nodes.replica)?;
        let node = replica.delegators.iter().find(|d| d.channel == name)?.node;
        self.input
            .dist
            .delegators_of(name)
            .find(|d| d.node == node && d.shard.serviceable && !self.node(node).unresponsive)
    }

    /// Whether a node may remain the delegator of a vchannel.
    pub(super) fn may_stay(&self, nodes: &ReplicaNodes, name: &str, node: i64) -> bool {
        let mut pins = self.input.pins.channels.iter();
        let pin = pins.find(|((replica, channel), _)| *replica == nodes.replica && channel == name);
        !self.node(node).leaving && self.pin_allows(pin.map(|(_, pinned)| pinned), &nodes.streamers, node)
    }

    pub(super) fn serves_target(&self, delegator: &DelegatorDist) -> bool {
        delegator.shard.serviceable && delegator.shard.target == self.input.target.version
    }

    /// Sends the target to each delegator that has all routes. `has_routes` says whether `shard.loader` has them.
    fn switch_target(
        &mut self,
        shard: ReplicaShard<'s>,
        channel: &TargetChannel,
        candidates: &[&'s DelegatorDist],
        has_routes: bool,
    ) {
        let Some(loader) = shard.loader else { return };
        let replica = shard.nodes.replica;
        let mut synced = Vec::new();
        for delegator in candidates {
            let DelegatorDist { node, shard: view, .. } = delegator;
            if self.node(*node).unresponsive {
                continue;
            }
            let has_routes =
                if *node == loader.node { has_routes } else { self.copy_routes(shard, channel, delegator) };
            if self.serves_target(delegator) {
                synced.push(*delegator);
                self.update_partition_statistics(shard, channel, delegator);
                for segment in view.growing.intersection(&channel.retired) {
                    self.emit(Action::ReleaseGrowing {
                        segment: *segment,
                        channel: shard.name.into(),
                        delegator: *node,
                    });
                }
                continue;
            }
            self.lagging.push((shard, *delegator, has_routes));
            if view.serviceable {
                self.plan.is_lagging = true;
                self.plan.lagging_workers.extend(view.routes.values());
            }
            if (has_routes || injected_bug::is_active("sync-before-load")) && self.may_switch && !view.catching_up {
                self.emit(Action::Sync { channel: shard.name.into(), node: *node, replica });
            }
        }
        if let Some(leader) = synced.first() {
            let responsive = candidates.iter().filter(|d| !self.node(d.node).unresponsive).count();
            self.leaders.insert((replica, shard.name), ShardLeader { leader, all_synced: synced.len() == responsive });
        }
    }

    /// Starts a delegator, preferably on the node that owns the vchannel's WAL.
    fn watch(&mut self, ReplicaShard { nodes, name, .. }: ReplicaShard<'_>) {
        if nodes.streamers.iter().any(|node| self.input.busy.contains_key(&ActionKey::Shard(name.to_owned(), *node))) {
            return;
        }
        let cost = |node: &i64| {
            let is_on_node = |action: &&Action| matches!(action, Action::Watch { node: id, .. } if id == node);
            let view = self.node(*node);
            let planned = self.plan.actions.iter().filter(is_on_node).count();
            (Some(node) != self.input.owners.get(name), view.channels + view.loading + planned)
        };
        let is_eligible = |node: &i64| self.node(*node).accepts_data() && self.may_stay(nodes, name, *node);
        match nodes.streamers.iter().copied().filter(is_eligible).min_by_key(cost) {
            Some(node) => self.emit(Action::Watch { channel: name.to_owned(), node, replica: nodes.replica }),
            None => self.set_stuck(nodes, format!("replica {} has no streaming node for {name}", nodes.replica)),
        }
    }

    /// Moves delegators to the nodes that own their WALs. Returns whether any move was planned.
    pub(super) fn colocate_with_wal(&mut self, shards: &[ReplicaShard<'_>]) -> bool {
        let before = self.plan.actions.len();
        for ReplicaShard { nodes, name, .. } in shards {
            let Some(&node) = self.input.owners.get(*name).filter(|node| nodes.streamers.contains(node)) else {
                continue;
            };
            if !self.node(node).accepts_data() || self.input.dist.delegators_of(name).any(|d| d.node == node) {
                continue;
            }
            if self.node(node).loading < WATCH_BACKLOG_MAX {
                self.emit(Action::Watch { channel: (*name).to_owned(), node, replica: nodes.replica })
            } else {
                self.plan.deferred = true;
            }
        }
        self.plan.actions.len() > before
    }
}
