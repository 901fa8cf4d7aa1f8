//! Plans compactions while this node leads. It remembers what the policies need to know about all collections, and
//! reads and plans a collection again after it has changed. Slow rounds over the remembered collections find what has
//! become due by time alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::{self, Duration};

use roost_core::cluster::call_error::CallError;
use roost_core::config::Compaction;
use roost_core::state::task::OrderCompaction;
use roost_core::state::{Command, TaskCommand, View};
use tokio::time::Instant;

use super::changes::{Changed, Changes};
use super::picture::Collection;
use super::{RoundMetrics, WaitingDeletes, policy, portions, read};
use crate::shared::Shared;
use crate::task::versions::Rebuild;

/// Changes within this time are handled together.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A collection is planned after this time without changes. The segments of one flush are then merged together.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How long a segment is not ordered again. If its compaction has failed, the next attempt may fail as well.
const ORDER_PAUSE: Duration = Duration::from_secs(60);
/// The planner pauses after it has read or planned for this time, so that requests hardly wait for it.
const TURN: Duration = Duration::from_micros(500);
/// Maximum time spent on reads in one look. If many collections change, they are read in turn over several looks.
const READING_MAX: Duration = Duration::from_millis(100);
/// A collection is not read again for this multiple of the time that the last read took.
const REST_FACTOR: u32 = 20;

/// The leader's knowledge of all collections with segments.
pub(super) struct Planner {
    shared: Arc<Shared>,
    /// The settings with which the remembered collections are read.
    settings: Compaction,
    rebuild: Rebuild,
    metrics: RoundMetrics,
    waiting: Arc<WaitingDeletes>,
    known: BTreeMap<i64, Known>,
    /// All collections must be read.
    knows_nothing: bool,
    /// Collections that must be read.
    unread: BTreeSet<i64>,
    /// The collection that was read last.
    last_read: i64,
    /// Segments that were ordered recently, with their collection.
    ordered: HashMap<i64, (Instant, i64)>,
    deletes_after: Instant,
    round_after: Instant,
    upgrades_after: Instant,
}

struct Known {
    collection: Collection,
    /// The collection is not read again before this time.
    rests_until: Instant,
    /// When to plan the collection because it has changed.
    plan_at: Option<Instant>,
    /// Some segments were ordered, or the settings have changed, since the collection was read.
    is_outdated: bool,
}

/// A collection as it was read. `None` if it does not exist.
type Found = (i64, Option<Collection>, Duration);

impl Planner {
    pub(super) fn new(shared: Arc<Shared>, metrics: RoundMetrics, waiting: Arc<WaitingDeletes>) -> Self {
        let settings = shared.config.get().compaction;
        let now = Instant::now();
        Planner {
            shared,
            settings,
            rebuild: Rebuild::default(),
            metrics,
            waiting,
            known: BTreeMap::new(),
            knows_nothing: true,
            unread: BTreeSet::new(),
            last_read: 0,
            ordered: HashMap::new(),
            deletes_after: now + Duration::from_millis(settings.level0_interval_ms),
            round_after: now + Duration::from_millis(settings.interval_ms),
            upgrades_after: now,
        }
    }

    /// Plans until it is cancelled.
    pub(super) async fn run(mut self, changes: &Changes) {
        loop {
            if let Err(error) = self.look(changes.take()).await {
                tracing::warn!(term = self.shared.leader.term(), %error, "could not plan compactions; retrying");
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    async fn look(&mut self, changed: Changed) -> Result<(), CallError> {
        let has_deletes = |id: &i64| self.known.get(id).is_some_and(|known| known.collection.has_deletes());
        self.unread.extend(changed.streamed.into_iter().filter(has_deletes));
        self.unread.extend(changed.collections);
        self.knows_nothing |= changed.everything;
        self.follow_settings()?;
        if self.knows_nothing {
            self.unread.extend(self.known.keys());
            self.unread.extend(self.all().await?);
            self.knows_nothing = false;
        }
        self.read_changed().await?;
        let now = Instant::now();
        let is_round = now >= self.round_after;
        let is_deletes_round = now >= self.deletes_after;
        if is_round {
            self.round_after = now + Duration::from_millis(self.settings.interval_ms);
        }
        if is_deletes_round {
            self.deletes_after = now + Duration::from_millis(self.settings.level0_interval_ms);
        }
        self.forget_orders(now);
        let started = time::Instant::now();
        let segments = self
            .round(|known| {
                let has_settled = known.plan_at.is_some_and(|plan_at| plan_at <= now);
                is_round || has_settled || (is_deletes_round && known.collection.has_deletes())
            })
            .await?;
        if is_round {
            self.metrics.record(started.elapsed(), segments);
        }
        self.upgrade(now).await
    }

    /// Has all collections read again if the settings or the wanted versions of indexes have changed.
    fn follow_settings(&mut self) -> io::Result<()> {
        let config = self.shared.config.get();
        let rebuild = Rebuild::read(&self.shared.leader.view()?, &config.index)?;
        if config.compaction == self.settings && rebuild == self.rebuild {
            return Ok(());
        }
        self.settings = config.compaction;
        self.rebuild = rebuild;
        self.knows_nothing = true;
        self.known.values_mut().for_each(|known| known.is_outdated = true);
        let after = |interval_ms| Instant::now() + Duration::from_millis(interval_ms);
        self.round_after = self.round_after.min(after(self.settings.interval_ms));
        self.deletes_after = self.deletes_after.min(after(self.settings.level0_interval_ms));
        self.upgrades_after = self.upgrades_after.min(after(self.settings.storage_upgrade_interval_ms));
        Ok(())
    }

    /// Returns all collections with segments.
    async fn all(&self) -> io::Result<BTreeSet<i64>> {
        let totals = self.shared.leader.read(|view| view.segments().all_totals()).await?;
        Ok(totals.into_iter().map(|((collection_id, _), _)| collection_id).collect())
    }

    /// Reads the collections that have changed.
    async fn read_changed(&mut self) -> Result<(), CallError> {
        let now = Instant::now();
        let is_ready = |id: &&i64| self.known.get(id).is_none_or(|known| known.rests_until <= now);
        let mut left: Vec<i64> = self.unread.iter().filter(is_ready).copied().collect();
        let next = left.partition_point(|id| *id <= self.last_read);
        left.rotate_left(next);
        left.reverse();
        let settings = self.settings;
        let rebuild = self.rebuild;
        let mut spent = Duration::ZERO;
        while !left.is_empty() && spent < READING_MAX {
            let reading = move |view: &View<'_>| {
                let found = read_some(view, &mut left, &settings, rebuild)?;
                Ok((found, left))
            };
            let (found, rest) = self.shared.leader.read(reading).await?;
            left = rest;
            for (id, collection, took) in found {
                spent += took;
                self.last_read = id;
                self.unread.remove(&id);
                self.learn(id, collection, took);
            }
            tokio::time::sleep(TURN).await;
        }
        Ok(())
    }

    /// Remembers a collection.
    fn learn(&mut self, id: i64, found: Option<Collection>, took: Duration) {
        self.waiting.note(id, found.as_ref(), &self.settings);
        let Some(mut collection) = found else {
            self.known.remove(&id);
            return;
        };
        collection.retain(|segment| !self.ordered.contains_key(&segment));
        let now = Instant::now();
        let (rests_until, plan_at) = (now + took.saturating_mul(REST_FACTOR), Some(now + SETTLE_TIME));
        self.known.insert(id, Known { collection, rests_until, plan_at, is_outdated: false });
    }

    /// Orders what is due in the remembered collections, and returns the number of their segments.
    async fn round(&mut self, is_meant: impl Fn(&Known) -> bool) -> Result<usize, CallError> {
        let now_ms = self.shared.leader.view()?.clock_ms()?;
        let meant = self.known.iter().filter(|(_, known)| !known.is_outdated && is_meant(known));
        let ids: Vec<i64> = meant.map(|(id, _)| *id).collect();
        let (mut orders, mut turn) = (Vec::new(), time::Instant::now());
        let mut segments = 0;
        for id in ids {
            if let Some(known) = self.known.get_mut(&id) {
                known.plan_at = None;
                segments += known.collection.groups().map(|group| group.segments.len()).sum::<usize>();
                orders.extend(policy::due(&known.collection, self.settings, now_ms));
            }
            if turn.elapsed() > TURN {
                self.order(std::mem::take(&mut orders)).await?;
                tokio::time::sleep(TURN).await;
                turn = time::Instant::now();
            }
        }
        self.order(orders).await?;
        Ok(segments)
    }

    /// Rewrites a few segments whose files have an older format.
    async fn upgrade(&mut self, now: Instant) -> Result<(), CallError> {
        if !self.settings.enabled || !self.settings.storage_upgrade || now < self.upgrades_after {
            return Ok(());
        }
        self.upgrades_after = now + Duration::from_millis(self.settings.storage_upgrade_interval_ms);
        let most = self.settings.storage_upgrade_segments;
        let known = self.known.values().filter(|known| !known.is_outdated);
        let upgrades = known.flat_map(|known| policy::upgrades(&known.collection, most));
        let orders = upgrades.take(most).collect();
        self.order(orders).await
    }

    /// Orders compactions. Their collections are read again before anything else is planned for them.
    async fn order(&mut self, orders: Vec<OrderCompaction>) -> Result<(), CallError> {
        for order in &orders {
            self.unread.insert(order.collection_id);
            self.known.entry(order.collection_id).and_modify(|known| known.is_outdated = true);
        }
        for portion in portions(orders) {
            let until = Instant::now() + ORDER_PAUSE;
            let inputs = portion.iter().flat_map(|order| order.inputs.iter().map(|id| (*id, order.collection_id)));
            let inputs: Vec<(i64, i64)> = inputs.collect();
            let command = Command::Task(TaskCommand::Compact(portion));
            self.shared.leader.propose(command).await?;
            // An order that was rejected waits as well.
            self.ordered.extend(inputs.into_iter().map(|(id, collection_id)| (id, (until, collection_id))));
        }
        Ok(())
    }

    /// Makes segments available again whose compactions had time to finish.
    fn forget_orders(&mut self, now: Instant) {
        let unread = &mut self.unread;
        self.ordered.retain(|_, (until, collection_id)| {
            let is_recent = *until > now;
            if !is_recent {
                unread.insert(*collection_id);
            }
            is_recent
        });
    }
}

/// Reads collections from the end of a list, for a short time.
fn read_some(view: &View<'_>, ids: &mut Vec<i64>, settings: &Compaction, rebuild: Rebuild) -> io::Result<Vec<Found>> {
    let (started, mut found) = (time::Instant::now(), Vec::new());
    while started.elapsed() < TURN
        && let Some(id) = ids.pop()
    {
        let begun = time::Instant::now();
        let collection = read::collection(view, id, settings, rebuild)?;
        found.push((id, collection, begun.elapsed()));
    }
    Ok(found)
}
