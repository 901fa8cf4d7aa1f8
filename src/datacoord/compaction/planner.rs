//! The compaction planner, which runs on the leader. It caches a summary of every collection, and reloads and replans a
//! collection when it changes. Infrequent rounds over the whole cache find the compactions that become due with time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::{self, Duration};

use roost_cluster::call_error::CallError;
use roost_config::CompactionConfig;
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::{CompactionSpec, PlanCompactions};
use tokio::time::Instant;

use super::changes::{ChangeSet, ChangeTracker};
use super::read::{self, RewriteGoal};
use super::summary::Collection;
use super::{Backlog, RoundMetrics, into_batches, policy};
use crate::context::TermContext;

/// Changes within one interval are handled together.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// A collection is planned once it has been unchanged for this long, so the segments of one flush are merged together.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(5);
/// How long a proposed segment is excluded from planning. If its compaction failed, a retry may well fail too.
const SEGMENT_COOLDOWN: Duration = Duration::from_secs(60);
/// The planner yields after reading or planning for this long, so that it barely delays requests.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// Maximum read time per tick. If many collections change, they are reloaded round-robin over several ticks.
const READ_BUDGET: Duration = Duration::from_millis(100);
/// A collection is not read again for this multiple of the time that the last read took.
const COOLDOWN_FACTOR: u32 = 20;

/// The planner's state, including a cache of all collections that have segments.
pub(super) struct Planner {
    ctx: Arc<TermContext>,
    /// The settings with which the cache was built.
    settings: CompactionConfig,
    goal: RewriteGoal,
    metrics: RoundMetrics,
    backlog: Arc<Backlog>,
    cache: BTreeMap<i64, CachedCollection>,
    needs_full_reload: bool,
    /// Collections that must be reloaded.
    dirty: BTreeSet<i64>,
    /// The round-robin cursor into `dirty`.
    last_read_id: i64,
    /// Recently proposed segments: segment id to (end of cooldown, collection id).
    cooldowns: HashMap<i64, (Instant, i64)>,
    next_l0_round: Instant,
    next_round: Instant,
    next_upgrade: Instant,
    /// Collections take turns, so that segments whose rewrite fails do not stop those of others.
    last_upgraded_id: i64,
}

struct CachedCollection {
    collection: Collection,
    /// The collection is not read again before this time.
    reload_after: Instant,
    /// When to plan the collection because it has changed.
    plan_at: Option<Instant>,
    /// A compaction was proposed, or the settings have changed, since the collection was read.
    is_stale: bool,
}

/// A collection's id, its summary (`None` if it does not exist), and how long the read took.
type CollectionRead = (i64, Option<Collection>, Duration);

impl Planner {
    pub(super) fn new(ctx: Arc<TermContext>, metrics: RoundMetrics, backlog: Arc<Backlog>) -> Self {
        let settings = ctx.config.get().compaction;
        let now = Instant::now();
        Planner {
            ctx,
            settings,
            goal: RewriteGoal::default(),
            metrics,
            backlog,
            cache: BTreeMap::new(),
            needs_full_reload: true,
            dirty: BTreeSet::new(),
            last_read_id: 0,
            cooldowns: HashMap::new(),
            next_l0_round: now + Duration::from_millis(settings.level0_interval_ms),
            next_round: now + Duration::from_millis(settings.interval_ms),
            next_upgrade: now,
            last_upgraded_id: 0,
        }
    }

    pub(super) async fn run(mut self, changes: &ChangeTracker) {
        loop {
            if let Err(error) = self.tick(changes.take()).await {
                tracing::warn!(term = self.ctx.leader.term(), %error, "could not plan compactions; retrying");
            }
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }

    async fn tick(&mut self, changed: ChangeSet) -> Result<(), CallError> {
        let awaits_flushes = |id: &i64| self.cache.get(id).is_some_and(|cached| cached.collection.awaits_flushes());
        self.dirty.extend(changed.l0_collections.into_iter().filter(awaits_flushes));
        self.dirty.extend(changed.collections);
        self.needs_full_reload |= changed.reload_all;
        self.refresh_settings()?;
        if self.needs_full_reload {
            self.dirty.extend(self.cache.keys());
            self.dirty.extend(self.list_collections().await?);
            self.needs_full_reload = false;
        }
        self.reload_dirty().await?;
        let now = Instant::now();
        let is_full_round = now >= self.next_round;
        let is_l0_round = now >= self.next_l0_round;
        if is_full_round {
            self.next_round = now + Duration::from_millis(self.settings.interval_ms);
        }
        if is_l0_round {
            self.next_l0_round = now + Duration::from_millis(self.settings.level0_interval_ms);
        }
        self.expire_cooldowns(now);
        let started = time::Instant::now();
        let segments = self
            .plan_round(|cached| {
                let is_quiet = cached.plan_at.is_some_and(|plan_at| plan_at <= now);
                is_full_round || is_quiet || (is_l0_round && cached.collection.has_deletes())
            })
            .await?;
        if is_full_round {
            self.metrics.record(started.elapsed(), segments);
        }
        self.upgrade_storage(now).await
    }

    /// Invalidates the cache if the settings or the target index versions have changed.
    fn refresh_settings(&mut self) -> io::Result<()> {
        let config = self.ctx.config.get();
        let view = self.ctx.leader.view()?;
        let goal = RewriteGoal::read(&view, &config)?;
        if config.compaction == self.settings && goal == self.goal {
            return Ok(());
        }
        self.settings = config.compaction;
        self.goal = goal;
        self.needs_full_reload = true;
        for cached in self.cache.values_mut() {
            cached.is_stale = true;
        }
        let after = |interval_ms| Instant::now() + Duration::from_millis(interval_ms);
        self.next_round = self.next_round.min(after(self.settings.interval_ms));
        self.next_l0_round = self.next_l0_round.min(after(self.settings.level0_interval_ms));
        self.next_upgrade = self.next_upgrade.min(after(self.settings.storage_upgrade_interval_ms));
        Ok(())
    }

    /// Returns all collections with segments.
    async fn list_collections(&self) -> io::Result<BTreeSet<i64>> {
        let totals = self.ctx.leader.read(|view| view.segments().all_totals()).await?;
        Ok(totals.into_iter().map(|((collection_id, _), _)| collection_id).collect())
    }

    async fn reload_dirty(&mut self) -> Result<(), CallError> {
        let now = Instant::now();
        let is_ready = |id: &&i64| self.cache.get(id).is_none_or(|cached| cached.reload_after <= now);
        let mut pending: Vec<i64> = self.dirty.iter().filter(is_ready).copied().collect();
        let next = pending.partition_point(|id| *id <= self.last_read_id);
        pending.rotate_left(next);
        pending.reverse();
        let settings = self.settings;
        let goal = self.goal;
        let mut spent = Duration::ZERO;
        while !pending.is_empty() && spent < READ_BUDGET {
            let read = move |view: &View<'_>| {
                let results = read_batch(view, &mut pending, &settings, goal)?;
                Ok((results, pending))
            };
            let (results, rest) = self.ctx.leader.read(read).await?;
            pending = rest;
            for (id, collection, elapsed) in results {
                spent += elapsed;
                self.last_read_id = id;
                self.dirty.remove(&id);
                self.update_cache(id, collection, elapsed);
            }
            tokio::time::sleep(TIME_SLICE).await;
        }
        Ok(())
    }

    fn update_cache(&mut self, id: i64, summary: Option<Collection>, elapsed: Duration) {
        self.backlog.record(id, summary.as_ref(), &self.settings);
        let Some(mut collection) = summary else {
            self.cache.remove(&id);
            return;
        };
        collection.retain(|segment| !self.cooldowns.contains_key(&segment));
        let now = Instant::now();
        let reload_after = now + elapsed.saturating_mul(COOLDOWN_FACTOR);
        let plan_at = Some(now + DEBOUNCE_DELAY);
        self.cache.insert(id, CachedCollection { collection, reload_after, plan_at, is_stale: false });
    }

    /// Proposes the due compactions of the cached collections that match `filter`. Returns their segment count.
    async fn plan_round(&mut self, filter: impl Fn(&CachedCollection) -> bool) -> Result<usize, CallError> {
        let now_ms = self.ctx.leader.view()?.clock_ms()?;
        let selected = self.cache.iter().filter(|(_, cached)| !cached.is_stale && filter(cached));
        let ids: Vec<i64> = selected.map(|(id, _)| *id).collect();
        let mut specs = Vec::new();
        let mut slice_start = time::Instant::now();
        let mut segments = 0;
        for id in ids {
            if let Some(cached) = self.cache.get_mut(&id) {
                cached.plan_at = None;
                segments += cached.collection.groups().map(|group| group.segments.len()).sum::<usize>();
                specs.extend(policy::plan(&cached.collection, self.settings, now_ms));
            }
            if slice_start.elapsed() > TIME_SLICE {
                self.propose(std::mem::take(&mut specs)).await?;
                tokio::time::sleep(TIME_SLICE).await;
                slice_start = time::Instant::now();
            }
        }
        self.propose(specs).await?;
        Ok(segments)
    }

    /// Proposes rewrites of a limited number of segments that use an older storage version.
    async fn upgrade_storage(&mut self, now: Instant) -> Result<(), CallError> {
        let is_on = self.settings.storage_upgrade.unwrap_or(self.goal.writes_v3);
        if !self.settings.enabled || !is_on || now < self.next_upgrade {
            return Ok(());
        }
        self.next_upgrade = now + Duration::from_millis(self.settings.storage_upgrade_interval_ms);
        let limit = self.settings.storage_upgrade_segments;
        let next = self.last_upgraded_id.saturating_add(1);
        let in_turn = self.cache.range(next..).chain(self.cache.range(..next));
        let cached = in_turn.map(|(_, cached)| cached).filter(|cached| !cached.is_stale);
        let upgrades = cached.flat_map(|cached| policy::plan_upgrades(&cached.collection, limit));
        let specs: Vec<_> = upgrades.take(limit).collect();
        self.last_upgraded_id = specs.last().map_or(0, |spec| spec.collection_id);
        self.propose(specs).await
    }

    /// Proposes compactions. Their collections are reloaded before anything else is planned for them.
    async fn propose(&mut self, specs: Vec<CompactionSpec>) -> Result<(), CallError> {
        for spec in &specs {
            self.dirty.insert(spec.collection_id);
            self.cache.entry(spec.collection_id).and_modify(|cached| cached.is_stale = true);
        }
        for batch in into_batches(specs) {
            let until = Instant::now() + SEGMENT_COOLDOWN;
            let inputs = batch.iter().flat_map(|spec| spec.inputs.iter().map(|id| (*id, spec.collection_id)));
            let inputs: Vec<(i64, i64)> = inputs.collect();
            self.ctx.leader.propose(PlanCompactions { plans: batch }).await?;
            // The cooldown also applies to rejected compactions.
            self.cooldowns.extend(inputs.into_iter().map(|(id, collection_id)| (id, (until, collection_id))));
        }
        Ok(())
    }

    /// Makes segments eligible again once their compactions have had time to finish.
    fn expire_cooldowns(&mut self, now: Instant) {
        let dirty = &mut self.dirty;
        self.cooldowns.retain(|_, (until, collection_id)| {
            let is_recent = *until > now;
            if !is_recent {
                dirty.insert(*collection_id);
            }
            is_recent
        });
    }
}

/// Pops and reads collections from `ids` for one time slice.
fn read_batch(
    view: &View<'_>,
    ids: &mut Vec<i64>,
    settings: &CompactionConfig,
    goal: RewriteGoal,
) -> io::Result<Vec<CollectionRead>> {
    let started = time::Instant::now();
    let mut results = Vec::new();
    while started.elapsed() < TIME_SLICE
        && let Some(id) = ids.pop()
    {
        let read_start = time::Instant::now();
        let collection = read::collection(view, id, settings, goal)?;
        results.push((id, collection, read_start.elapsed()));
    }
    Ok(results)
}
