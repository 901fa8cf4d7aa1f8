//! Checks one collection: updates its target, makes a plan, records the progress, and gives the orders.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::config::SegmentPolicy;
use roost_core::pb::store;
use roost_core::state::View;

use super::super::layout::Share;
use super::super::node_data::{Distribution, Ids};
use super::super::order::{Order, Purpose};
use super::super::plan::{Pins, Plan, PlanInput, plan};
use super::super::replica_nodes::{ReplicaNodes, replica_nodes};
use super::super::target::{Change, Target};
use super::facts::Facts;
use super::handoff::{HandoffDelay, is_handoff};
use super::pursuit::TargetPursuit;
use super::record::waiting;
use super::restarts::Suspicions;
use super::stalled::LoadTimer;
use super::troubles::Troubles;
use super::{CollectionHealth, LeaderState};
use crate::limits;

/// A collection's target is read again only after this many times the duration of the last read, or after the maximum.
const READ_REST: u32 = 20;
const READ_REST_MAX: Duration = Duration::from_millis(500);

/// What the leader remembers of a loaded collection.
pub(super) struct Known {
    /// `None` after a change.
    pub facts: Option<Arc<Facts>>,
    pub target: Option<Arc<Target>>,
    stale: bool,
    pursuit: TargetPursuit,
    handoff: HandoffDelay,
    /// The load for which the target was read.
    load: store::Load,
    /// When the target was read, and how long the next read must wait.
    pub read_at: Instant,
    rest: Duration,
    pub timer: LoadTimer,
    pub troubles: Troubles,
    /// The version of the last target for which callers wait: it changes the partitions, or was read for a call.
    awaited_version: i64,
    /// The version of the last target that was read for a call.
    read_version: i64,
    /// The data that the last plan puts on each worker.
    shares: Vec<(i64, Share)>,
    /// An operator's transfers, and when they expire.
    pub pins: Option<(Pins, Instant)>,
    pub health: CollectionHealth,
    /// The delegators that an earlier leader has published. The first plan removes silent ones from the record.
    inherited: Ids,
    pub suspicions: Suspicions,
}

impl Known {
    fn new() -> Self {
        let (now, (facts, target, load, rest, shares, pins, health)) = (Instant::now(), Default::default());
        Known {
            facts,
            target,
            stale: true,
            pursuit: TargetPursuit::default(),
            handoff: HandoffDelay::Idle,
            load,
            read_at: now,
            rest,
            timer: LoadTimer::start(),
            troubles: Troubles::default(),
            awaited_version: 0,
            read_version: 0,
            shares,
            pins,
            health,
            inherited: Ids::new(),
            suspicions: Suspicions::new(),
        }
    }

    pub fn outdate(&mut self) {
        (self.facts, self.stale) = (None, true);
    }

    /// Decides whether the old target of the same load stays for now.
    fn keeps_target(&mut self, new: &Target, distribution: &Distribution, handoff_delay: Duration) -> bool {
        let Some(old) = &self.target else { return false };
        (is_handoff(old, new, distribution) && self.handoff.holds_back(handoff_delay))
            || self.pursuit.postpones(old, new)
    }
}

impl LeaderState<'_> {
    pub(super) fn check_collection(&mut self, id: i64) -> io::Result<()> {
        let (task, began) = (self.task, Instant::now());
        self.begin_due_handoff(id);
        let Some((facts, target)) = self.inputs(id)? else {
            self.recoveries.observe(id, |_| true, None, task.clock.wall_ms());
            return Ok(());
        };
        let (replica_nodes, mut made) = self.plan(&facts, &target, self.policy, self.balance_waits.is_none());
        // A new delegator reads the files of growing segments and of deletes, which an older target may have lost.
        if made.orders.iter().any(|order| matches!(order, Order::Watch { .. })) && self.give_way(id) {
            return Ok(());
        }
        self.hold_back_restarts(id, &mut made);
        let recorded = self.record(&facts, &target, &replica_nodes, &made);
        self.record_slow_switches(id, facts.recorded.has_slow_switches)?;
        self.count(id, made.shares());
        self.show_workers(id, &replica_nodes, &made);
        self.give(id, target.version, &made.orders);
        let is_for_balance = |order: &Order| matches!(order, Order::Load { purpose: Purpose::Balance, .. });
        if self.config.query.balance_interval_ms > 0 && made.orders.iter().any(is_for_balance) {
            self.balanced_at = Some(began);
            self.review_balance();
        }
        self.give_upkeep(id, target.version, &made.upkeep);
        task.board.set_wait(id, self.awaited(id, &made));
        if made.lost_route {
            self.reissue_target(id, &target);
        }
        self.pursue(id, &target, &made, recorded);
        let failure = made.stuck.clone().or_else(|| self.runs.failure(id));
        let time_ms = task.clock.wall_ms();
        self.recoveries.observe(id, |node| made.does_without(node), failure.as_ref(), time_ms);
        let Some(known) = self.known.get_mut(&id) else { return Ok(()) };
        let (is_loaded, replicas, answering) =
            (facts.recorded.target_version != 0, replica_nodes.len(), made.answering);
        let lag = known.pursuit.lag();
        let took = began.elapsed();
        let given_up = &facts.recorded.failure;
        let failure = failure.or((!given_up.is_empty()).then(|| format!("a part of it was given up: {given_up}")));
        known.health = CollectionHealth { is_loaded, replicas, answering, failure, lag, time_ms, took };
        known.pins.take_if(|(_, until)| *until < began);
        known.handoff.end().into_iter().for_each(|end| self.agenda.schedule(id, end));
        let settled = made.settled && !known.stale && !recorded && !self.runs.holds_up(id, &target);
        task.board.set_settled(id, settled);
        // A new replica without workers may have a delegator, and look settled. Its callers must still be told in time.
        let awaits_replicas = !facts.recorded.awaited_replicas.is_empty();
        if !settled || awaits_replicas || made.deferred || self.runs.has_failed(id) {
            self.check_later(id);
        }
        let able = replica_nodes.iter().any(ReplicaNodes::can_serve);
        self.end_stalled(id, &facts, &target, &made, able)
    }

    /// Keeps the target while its orders advance, and until its record is committed. The plan that finds it searched
    /// has released what it replaces.
    fn pursue(&mut self, id: i64, target: &Target, made: &Plan, is_recording: bool) {
        let is_advancing = (is_recording && made.ready) || self.runs.advance_to(id, target);
        if self.known.get_mut(&id).is_some_and(|known| known.pursuit.follow(is_advancing, !made.lags)) {
            self.renew_at_once(id);
        }
    }

    fn begin_due_handoff(&mut self, id: i64) {
        let Some(known) = self.known.get_mut(&id) else { return };
        if known.handoff.end().is_some_and(|end| end <= Instant::now()) {
            known.handoff = HandoffDelay::Over;
            known.outdate();
        }
    }

    /// Takes a postponed target with the next check. Returns whether there is one.
    pub(super) fn give_way(&mut self, id: i64) -> bool {
        let has_next =
            self.known.get_mut(&id).is_some_and(|known| known.pursuit.give_way() | known.handoff.cut_short());
        if has_next {
            self.renew_at_once(id);
        }
        has_next
    }

    fn renew_at_once(&mut self, id: i64) {
        self.renew(id);
        self.known.get_mut(&id).into_iter().for_each(|known| known.rest = Duration::ZERO);
    }

    /// Tells operators which nodes each replica uses.
    fn show_workers(&self, id: i64, replica_nodes: &[ReplicaNodes], made: &Plan) {
        let distribution = self.task.board.of(id);
        let mut workers = Vec::new();
        for (nodes, delegators) in replica_nodes.iter().zip(&made.delegators) {
            let delegators = delegators.iter().map(|(channel, node, _)| (channel.as_str(), *node));
            workers.extend(distribution.workers_of(delegators).into_iter().map(|node| (nodes.replica, node)));
        }
        self.task.board.set_workers(id, workers);
    }

    /// Returns a live delegator of an earlier term that has not reported to this leader.
    pub fn unheard_delegator(&self, id: i64) -> Option<i64> {
        self.known.get(&id)?.inherited.iter().copied().find(|node| self.is_unheard(*node))
    }

    /// Whether a live node has not reported to this leader, so that it may have anything.
    pub fn is_unheard(&self, node: i64) -> bool {
        self.views.get(&node).is_some_and(|view| view.unknown)
    }

    /// Tells operators why a load has no plan.
    fn wait_for(&mut self, id: i64, why: &str) {
        if self.task.board.set_wait(id, Some(why.to_owned())) {
            tracing::info!(collection = id, why, "a load waits");
        }
        self.task.board.set_settled(id, false);
        self.known.entry(id).or_insert_with(Known::new).health.failure = Some(why.to_owned());
    }

    /// Reads the target at once. Returns its version, or `None` if no node is to search the collection yet.
    pub fn read_target(&mut self, id: i64) -> io::Result<Option<i64>> {
        self.give_way(id);
        self.known.get_mut(&id).into_iter().for_each(|known| known.handoff = HandoffDelay::Over);
        self.renew_at_once(id);
        let version = self.inputs(id)?.map(|(_, target)| target.version);
        if let Some((known, version)) = self.known.get_mut(&id).zip(version) {
            (known.awaited_version, known.read_version) = (version, version);
        }
        Ok(version)
    }

    /// Notes that a caller waits for the present target, which an earlier leader may have changed for it.
    pub fn await_target(&mut self, id: i64) {
        let Some(known) = self.known.get_mut(&id) else { return };
        known.awaited_version = known.target.as_ref().map_or(0, |target| target.version);
        self.check_later(id);
    }

    /// Releases the data of a load that has ended. Returns whether another load may begin.
    fn end_load(&mut self, id: i64) -> bool {
        self.count(id, Vec::new());
        self.known.remove(&id);
        let is_cleared = self.release(id);
        if is_cleared {
            self.releasing.remove(&id);
        } else {
            self.releasing.insert(id);
        }
        is_cleared
    }

    /// Whether nodes may still have data of an earlier load. That has the schema, the fields and the indexes of its
    /// time, which a node cannot change.
    fn follows_another(&self, load: &store::Load) -> bool {
        let is_older = |known: &Known| known.target.is_some() && known.load.created_ts != load.created_ts;
        self.releasing.contains(&load.collection_id) || self.known.get(&load.collection_id).is_some_and(is_older)
    }

    /// Returns what a plan needs, and reads what has changed. Returns `None` if there is nothing to plan.
    fn inputs(&mut self, id: i64) -> io::Result<Option<(Arc<Facts>, Arc<Target>)>> {
        if let Some(Known { facts: Some(facts), target: Some(target), stale: false, .. }) = self.known.get(&id) {
            return Ok(Some((facts.clone(), target.clone())));
        }
        let task = self.task;
        let view = self.leader.view()?;
        let (Some(load), Some(row)) = (view.load(id)?, view.collection_by_id(id)?) else {
            self.end_load(id);
            task.board.set_wait(id, None);
            return Ok(None);
        };
        if self.follows_another(&load) && !self.end_load(id) {
            self.wait_for(id, "query nodes still release the data of the previous load");
            return Ok(None);
        }
        if !view.streaming()?.ever_enabled {
            task.board.set_settled(id, true);
            return Ok(None);
        }
        let facts = Arc::new(Facts::read(&view, &row, load, self.config.compaction.json_shredding)?);
        let target = self.renew_target(&view, id, &facts)?;
        if target.is_none() {
            self.wait_for(id, "no streaming node has reported a position of the collection in its log yet");
            // Without nodes the collection's creation cannot be written to the logs.
            if !self.nodes.is_empty() {
                self.check_later(id);
            }
        }
        Ok(target.map(|target| (facts, target)))
    }

    /// Reads the target again if it may have changed. Delegators get a new version only if the change affects searches.
    fn renew_target(&mut self, view: &View<'_>, id: i64, facts: &Arc<Facts>) -> io::Result<Option<Arc<Target>>> {
        // Timestamps may be ahead of this node's clock.
        self.version = self.version.max(facts.load_began()).max(facts.recorded.target_version);
        let (began, version) = (Instant::now(), self.next_version());
        let known = self.known.entry(id).or_insert_with(Known::new);
        known.facts = Some(facts.clone());
        let old = known.target.clone();
        if old.is_none() {
            let published = facts.recorded.replicas.iter().flat_map(|replica| &replica.delegators);
            known.inherited = published.map(|delegator| delegator.node).collect();
        }
        // A target that lacks a requested partition would report it as loaded.
        let fits = |old: &Arc<Target>| {
            known.load == facts.load && waiting(old, &facts.recorded.partitions) >= facts.recorded.waiting
        };
        if old.as_ref().is_some_and(fits) && (!known.stale || known.read_at + known.rest > began) {
            if known.stale {
                self.agenda.schedule(id, known.read_at + known.rest);
            }
            return Ok(old);
        }
        let distribution = self.task.board.of(id);
        let Some(mut new) = facts.target(view, old.as_deref(), &distribution)? else { return Ok(old) };
        known.stale = false;
        known.read_at = Instant::now();
        known.rest = (began.elapsed() * READ_REST).min(READ_REST_MAX);
        let handoff_delay = Duration::from_millis(self.config.query.handoff_delay_ms);
        if known.load == facts.load && known.keeps_target(&new, &distribution, handoff_delay) {
            return Ok(old);
        }
        known.handoff = HandoffDelay::Idle;
        let is_inherited = old.is_none() && facts.recorded.target_version != 0;
        let changes_partitions =
            new.partitions != *old.as_ref().map_or(&facts.recorded.partitions, |old| &old.partitions);
        let kept = old.filter(|old| match old.change_to(&new) {
            Change::Nothing => true,
            Change::Positions => old.made.elapsed() < limits::SERVING_POSITIONS_INTERVAL,
            Change::Segments => false,
        });
        known.pursuit.take_newest(kept.is_none());
        (new.version, new.made) = kept.map_or((version, new.made), |old| (old.version, old.made));
        if changes_partitions {
            known.awaited_version = new.version;
        }
        if known.load != facts.load {
            known.timer = LoadTimer::start();
        }
        known.target = Some(Arc::new(new));
        known.load = facts.load.clone();
        // A caller may still wait for a refresh that an earlier leader has begun.
        if is_inherited {
            self.task.board.refresh(id, version);
        }
        self.task.board.set_target(id, known.target.clone());
        Ok(known.target.clone())
    }

    /// Gives the target a new version, so that all delegators switch to it again.
    fn reissue_target(&mut self, id: i64, target: &Target) {
        let target = Arc::new(Target { version: self.next_version(), ..target.clone() });
        let Some(known) = self.known.get_mut(&id) else { return };
        known.target = Some(target.clone());
        self.task.board.set_target(id, Some(target));
        self.check_later(id);
    }

    /// Returns the nodes of each replica, and a plan. Changes nothing.
    pub(super) fn plan(
        &self,
        facts: &Facts,
        target: &Target,
        policy: SegmentPolicy,
        balances: bool,
    ) -> (Vec<ReplicaNodes>, Plan) {
        let id = facts.load.collection_id;
        let known = self.known.get(&id);
        let pins = known.and_then(|known| known.pins.as_ref()).map(|(pins, _)| pins);
        let settings = &self.config.query;
        let is_strict = settings.strict_group_isolation;
        let replica_nodes = replica_nodes(&facts.load, &facts.recorded, &self.views, &self.homes, is_strict);
        let nodes = known.map_or(Cow::Borrowed(&self.views), |known| known.troubles.amend(&self.views));
        let made = plan(&PlanInput {
            target,
            replica_nodes: &replica_nodes,
            nodes: &nodes,
            distribution: &self.task.board.of(id),
            totals: &self.totals,
            counted: known.map_or(&[], |known| &known.shares),
            owners: &facts.owners,
            recorded: &facts.recorded,
            busy: &self.runs.busy(id),
            failing: &self.runs.failing_delegators(id),
            awaited_version: known.map_or(0, |known| known.awaited_version),
            read_version: known.map_or(0, |known| known.read_version),
            is_overdue: known.is_some_and(|known| known.timer.is_overdue),
            pins: pins.unwrap_or(&Pins::default()),
            policy,
            settings,
            balances: balances && pins.is_none() && !self.runs.holds_up(id, target) && !self.runs.is_retrying(id),
        });
        (replica_nodes, made)
    }

    /// Replaces the collection's part of the workers' totals.
    fn count(&mut self, id: i64, shares: Vec<(i64, Share)>) {
        let Some(known) = self.known.get_mut(&id).filter(|known| known.shares != shares) else { return };
        for (list, sign) in [(&known.shares, -1), (&shares, 1)] {
            list.iter().for_each(|(node, share)| self.totals.entry(*node).or_default().add(*share, sign));
        }
        known.shares = shares;
    }
}
