//! Gives each vchannel of a replica a delegator, and switches delegators to the target.

use std::cmp::Reverse;

use roost_raft::mutation;

use super::super::layout::Layout;
use super::super::node_data::Delegator;
use super::super::order::{Order, OrderKey};
use super::super::replica_nodes::ReplicaNodes;
use super::super::target::Channel;
use super::{Planner, Reader, ReplicaShard};

/// No delegator moves for balance to a node that starts this many already.
const STARTS_MAX: usize = 8;

impl<'s> Planner<'s> {
    /// Plans all vchannels of one replica, and adds their segments to the layout.
    pub(super) fn channels(&mut self, nodes: &'s ReplicaNodes, layout: &mut Layout) -> Vec<ReplicaShard<'s>> {
        let (scene, mut lanes, mut published) = (self.scene, Vec::new(), Vec::new());
        for (at, (name, channel)) in scene.target.channels.iter().enumerate() {
            let mut all: Vec<_> =
                scene.distribution.delegators_of(name).filter(|one| nodes.streamers.contains(&one.node)).collect();
            // Serviceable delegators come first, then the newest ones.
            all.sort_by_key(|one| {
                Reverse((one.shard.serviceable, self.stays(nodes, name, one.node), one.shard.version))
            });
            let lane =
                ReplicaShard { nodes, at, name, loader: all.iter().copied().find(|one| !self.node(one.node).silent) };
            if !all.iter().any(|one| self.stays(nodes, name, one.node)) {
                self.watch(lane);
            }
            (self.wanted, self.plan.done) = (self.wanted + 1, self.plan.done + usize::from(!all.is_empty()));
            let is_complete = self.survey(lane, channel, layout);
            self.switch(lane, channel, &all, is_complete);
            let best = all.first().copied();
            let shown = best.filter(|one| one.shard.serviceable).or_else(|| self.predecessor(lane)).or(best);
            published.extend(shown.map(|one| (name.clone(), one.node, one.shard.serviceable)));
            lanes.push(lane);
        }
        self.plan.delegators.push(published);
        lanes
    }

    /// Returns the published delegator if it still answers. Its node may have left the replica.
    fn predecessor(&self, ReplicaShard { nodes, name, .. }: ReplicaShard<'s>) -> Option<&'s Delegator> {
        let replica = self.scene.recorded.replicas.iter().find(|replica| replica.id == nodes.replica)?;
        let node = replica.delegators.iter().find(|one| one.channel == name)?.node;
        self.scene
            .distribution
            .delegators_of(name)
            .find(|one| one.node == node && one.shard.serviceable && !self.node(node).silent)
    }

    /// Whether a node may remain the delegator of a vchannel.
    pub(super) fn stays(&self, nodes: &ReplicaNodes, name: &str, node: i64) -> bool {
        let mut pins = self.scene.pins.channels.iter();
        let pin = pins.find(|((replica, channel), _)| *replica == nodes.replica && channel == name);
        !self.node(node).leaving && self.permits(pin.map(|(_, pinned)| pinned), &nodes.streamers, node)
    }

    /// Whether a delegator searches the target.
    pub(super) fn reads(&self, delegator: &Delegator) -> bool {
        delegator.shard.serviceable && delegator.shard.target == self.scene.target.version
    }

    /// Sends the target to each delegator that has all routes. `is_complete` says that of the loader.
    fn switch(&mut self, lane: ReplicaShard<'s>, channel: &Channel, all: &[&'s Delegator], is_complete: bool) {
        let (Some(loader), replica, mut reading) = (lane.loader, lane.nodes.replica, Vec::new()) else { return };
        for delegator in all {
            let Delegator { node, shard, .. } = delegator;
            if self.node(*node).silent {
                continue;
            }
            let is_complete =
                if *node == loader.node { is_complete } else { self.copy_routes(lane, channel, delegator) };
            if self.reads(delegator) {
                reading.push(*delegator);
                self.update_partition_statistics(lane, channel, delegator);
                for segment in shard.growing.intersection(&channel.over) {
                    self.order(Order::ReleaseGrowing {
                        segment: *segment,
                        channel: lane.name.into(),
                        delegator: *node,
                    });
                }
                continue;
            }
            self.lagging.push((lane, *delegator, is_complete));
            if shard.serviceable {
                self.plan.lags = true;
                self.plan.lagging_workers.extend(shard.routes.values());
            }
            if (is_complete || mutation::active("sync-before-load")) && self.may_switch && !shard.catching_up {
                self.order(Order::Sync { channel: lane.name.into(), node: *node, replica });
            }
        }
        if let Some(leader) = reading.first() {
            let answering = all.iter().filter(|one| !self.node(one.node).silent).count();
            self.readers.insert((replica, lane.name), Reader { leader, alone: reading.len() == answering });
        }
    }

    /// Starts a delegator, preferably where the vchannel's log is written.
    fn watch(&mut self, ReplicaShard { nodes, name, .. }: ReplicaShard<'_>) {
        if nodes.streamers.iter().any(|node| self.scene.busy.contains_key(&OrderKey::Shard(name.to_owned(), *node))) {
            return;
        }
        let cost = |node: &i64| {
            let is_here = |order: &&Order| matches!(order, Order::Watch { node: one, .. } if one == node);
            let (view, planned) = (self.node(*node), self.plan.orders.iter().filter(is_here).count());
            (Some(node) != self.scene.owners.get(name), view.channels + view.loading + planned)
        };
        let is_open = |node: &i64| self.node(*node).is_open() && self.stays(nodes, name, *node);
        match nodes.streamers.iter().copied().filter(is_open).min_by_key(cost) {
            Some(node) => self.order(Order::Watch { channel: name.to_owned(), node, replica: nodes.replica }),
            None => self.set_stuck(nodes, format!("replica {} has no streaming node for {name}", nodes.replica)),
        }
    }

    /// Moves delegators to the nodes that write their logs. Returns whether any moves.
    pub(super) fn follow_logs(&mut self, lanes: &[ReplicaShard<'_>]) -> bool {
        let before = self.plan.orders.len();
        for ReplicaShard { nodes, name, .. } in lanes {
            let Some(&node) = self.scene.owners.get(*name).filter(|node| nodes.streamers.contains(node)) else {
                continue;
            };
            if !self.node(node).is_open() || self.scene.distribution.delegators_of(name).any(|one| one.node == node) {
                continue;
            }
            match self.node(node).loading < STARTS_MAX {
                true => self.order(Order::Watch { channel: (*name).to_owned(), node, replica: nodes.replica }),
                false => self.plan.deferred = true,
            }
        }
        self.plan.orders.len() > before
    }
}
