//! Releases the delegators and the copies of segments that no search needs.

use super::super::held::{Delegator, SegmentCopy};
use super::super::order::{Matter, Order};
use super::super::team::Team;
use super::Planner;

impl Planner<'_> {
    pub(super) fn release_unused(&mut self) {
        let held = self.scene.held;
        for delegator in &held.delegators {
            if self.is_spare_delegator(delegator) {
                self.order(Order::Unwatch { channel: delegator.channel.to_string(), node: delegator.node });
            }
        }
        for (at, copy) in held.copies.iter().enumerate() {
            if !self.used[at]
                && let Some(delegator) = self.is_spare(copy)
            {
                let (segment, channel, holder) = (copy.segment, copy.channel.to_string(), copy.node);
                self.order(Order::Release { segment, channel, holder, delegator });
            }
        }
    }

    /// Whether proxies have another delegator that searches the target. A planned replacement stays.
    fn is_spare_delegator(&self, delegator: &Delegator) -> bool {
        let (scene, node, name) = (self.scene, delegator.node, &*delegator.channel);
        let published = |team: &Team| {
            let leader =
                self.readers.get(&(team.replica, name)).map(|one| one.leader.node).filter(|one| *one != node)?;
            let recorded = &scene.recorded.replicas.iter().find(|recorded| recorded.id == team.replica)?.delegators;
            recorded.iter().any(|one| one.channel == name && one.node == leader && one.serviceable).then_some(leader)
        };
        match scene.teams.iter().find(|team| team.streamers.contains(&node)) {
            _ if !scene.target.channels.contains_key(name) => true,
            Some(team) => {
                let merit = |node: i64| (self.stays(team, name, node), scene.owners.get(name) == Some(&node));
                published(team).is_some_and(|leader| self.reads(delegator) || merit(node) <= merit(leader))
            }
            None => scene.teams.iter().any(|team| published(team).is_some()),
        }
    }

    /// Returns `None` if a copy is in use, else the delegator, if any, that must release it.
    fn is_spare(&self, copy: &SegmentCopy) -> Option<Option<i64>> {
        let (scene, SegmentCopy { segment, node, channel: name, .. }) = (self.scene, copy);
        let Some(channel) = scene.target.channels.get(&**name) else { return Some(None) };
        let all = || scene.held.delegators_of(name);
        // Delegators of other replicas count too, because nodes change between replicas.
        let users = || all().filter(|one| one.shard.routes.get(segment) == Some(node));
        let team = scene.teams.iter().find(|team| team.workers.contains(node));
        let reader = team.map(|team| self.readers.get(&(team.replica, &**name)));
        // A delegator may be about to use this copy.
        if all().any(|one| scene.busy.contains_key(&Matter::Segment(*segment, one.node))) {
            return None;
        }
        if !channel.sealed.contains_key(segment) {
            let is_needed =
                users().any(|one| !self.reads(one)) || reader.is_some_and(|one| one.is_none_or(|one| !one.alone));
            return (!is_needed).then(|| users().next().or(reader.flatten().map(|one| one.leader)).map(|one| one.node));
        }
        if users().next().is_some() {
            return None;
        }
        // A delegator waits for its running searches before it releases a copy.
        let Some(reader) = reader else {
            let is_reachable = |one: &&Delegator| self.reads(one) && !self.node(one.node).silent;
            return Some(all().find(is_reachable).map(|one| one.node));
        };
        let leader = reader?.leader;
        scene.held.find(*segment, *leader.shard.routes.get(segment)?).map(|_| Some(leader.node))
    }
}
