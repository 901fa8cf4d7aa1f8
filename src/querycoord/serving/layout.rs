//! The balance policies. They choose a worker for each segment of one replica, as pure functions of the workers' data.
//!
//! A policy scores each worker, and a segment goes to the worker with the lowest score. A move's *gain* is how much it
//! narrows the gap between two scores. Its *cost* is half of what the segment adds to a score, because the segment must
//! be reloaded. Every move with a gain lowers the sum of squared loads, so balancing always terminates.

use std::cmp::Reverse;

use roost_config::{QueryConfig, SegmentPolicy};

use super::action::LoadCause;
use super::plan::QueryNodeView;

/// The `MultipleTarget` policy weighs each segment as this many additional rows.
const ROWS_PER_SEGMENT: f64 = 100_000.0;
pub const MIB: f64 = 1024.0 * 1024.0;

/// An amount of sealed data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    pub segments: i64,
    pub rows: i64,
    pub bytes: i64,
}

impl DataSize {
    /// Adds another amount, or subtracts it if `sign` is -1.
    pub fn add(&mut self, other: DataSize, sign: i64) {
        self.segments += sign * other.segments;
        self.rows = self.rows.saturating_add(other.rows.saturating_mul(sign));
        self.bytes = self.bytes.saturating_add(other.bytes.saturating_mul(sign));
    }
}

/// A node that holds segments of the replica.
#[derive(Clone, Debug, Default)]
pub struct WorkerLoad {
    pub id: i64,
    pub view: QueryNodeView,
    /// The worker's data of this collection (`own`) and of all other collections, including planned loads.
    pub own: DataSize,
    pub others: DataSize,
    /// The number of segment loads that this plan adds.
    pub planned: usize,
    /// The index of the vchannel to which the worker is dedicated, if any.
    pub channel: Option<usize>,
}

/// A segment and its worker.
#[derive(Clone, Copy, Debug)]
pub struct Assignment {
    pub segment: i64,
    /// The index of the segment's vchannel in the target.
    pub channel: usize,
    pub rows: i64,
    pub bytes: i64,
    /// The node to which the delegator currently routes the segment.
    pub route: Option<i64>,
    /// The index in `workers` of the worker that holds the segment or will load it.
    pub worker: Option<usize>,
    pub reason: AssignReason,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AssignReason {
    Loaded,
    Loading,
    /// The segment needs a worker.
    Needed(LoadCause),
    /// The segment moves because its worker is dedicated to another vchannel.
    Isolated,
    /// The segment moves because its worker cannot replace its vector index.
    Reindexed,
    /// The segment moves to balance the load.
    Balanced {
        gain: f64,
        cost: f64,
    },
}

/// The segments of one replica on its workers.
#[derive(Debug)]
pub struct ReplicaLayout {
    policy: SegmentPolicy,
    /// This field and the next two are copied from the [`QueryConfig`] settings.
    global_row_factor: f64,
    tolerance: f64,
    nodes_per_channel: usize,
    channels: usize,
    /// The memory of the largest worker; 0 unless all have reported theirs.
    memory_mb: u32,
    /// Sorted by id.
    pub workers: Vec<WorkerLoad>,
    /// The likely index of a worker, by the low byte of its id. It speeds up the lookup done for every segment.
    hints: [u16; 256],
    pub assignments: Vec<Assignment>,
}

impl ReplicaLayout {
    pub fn new(policy: SegmentPolicy, settings: &QueryConfig, channels: usize, workers: Vec<WorkerLoad>) -> Self {
        let sizes = || workers.iter().map(|worker| worker.view.memory_mb);
        let memory_mb = if sizes().any(|size| size == 0) { 0 } else { sizes().max().unwrap_or(0) };
        let mut hints = [0; 256];
        for (pos, worker) in (0..=u16::MAX).zip(&workers) {
            hints[usize::from(worker.id as u8)] = pos;
        }
        let QueryConfig { global_row_factor, balance_tolerance: tolerance, nodes_per_channel, .. } = *settings;
        ReplicaLayout {
            policy,
            global_row_factor,
            tolerance,
            nodes_per_channel,
            channels,
            memory_mb,
            workers,
            hints,
            assignments: Vec::new(),
        }
    }

    pub fn position(&self, node: i64) -> Option<usize> {
        let hint = usize::from(self.hints[usize::from(node as u8)]);
        match self.workers.get(hint) {
            Some(worker) if worker.id == node => Some(hint),
            _ => self.workers.binary_search_by_key(&node, |worker| worker.id).ok(),
        }
    }

    pub fn push(&mut self, assignment: Assignment) {
        self.add_usage(assignment.worker, assignment.size(), 1);
        self.assignments.push(assignment);
    }

    /// Assigns the segment at index `pos` to a worker, and counts the planned load.
    pub fn assign(&mut self, pos: usize, worker: usize, reason: AssignReason) {
        let old = self.assignments[pos];
        self.add_usage(old.worker, old.size(), -1);
        self.add_usage(Some(worker), old.size(), 1);
        self.workers[worker].planned += 1;
        self.assignments[pos] = Assignment { worker: Some(worker), reason, ..old };
    }

    fn add_usage(&mut self, worker: Option<usize>, size: DataSize, sign: i64) {
        if let Some(worker) = worker {
            self.workers[worker].own.add(size, sign);
        }
    }

    pub fn score(&self, worker: &WorkerLoad) -> f64 {
        let QueryNodeView { searches, channels, loading, .. } = worker.view;
        match self.policy {
            SegmentPolicy::LeastConnections => searches.unwrap_or(channels + loading) as f64 + worker.planned as f64,
            _ => self.weigh(worker, worker.own, worker.others),
        }
    }

    /// Returns how much this data contributes to a worker's score.
    fn weigh(&self, worker: &WorkerLoad, own: DataSize, others: DataSize) -> f64 {
        let capacity =
            if self.memory_mb == 0 { 1.0 } else { f64::from(worker.view.memory_mb) / f64::from(self.memory_mb) };
        let factor = self.global_row_factor;
        let rows = own.rows as f64 * (1.0 + factor) + others.rows as f64 * factor;
        match self.policy {
            SegmentPolicy::ChannelLevelScore | SegmentPolicy::Score => rows / capacity,
            SegmentPolicy::MultipleTarget => {
                let segments = own.segments as f64 * (1.0 + factor) + others.segments as f64 * factor;
                (rows + segments * ROWS_PER_SEGMENT) / capacity
            }
            SegmentPolicy::RowCount => own.rows as f64,
            SegmentPolicy::Size => (own.bytes as f64 + others.bytes as f64) / MIB / capacity,
            SegmentPolicy::RoundRobin => (own.segments + others.segments) as f64,
            SegmentPolicy::WeightedRoundRobin => (own.segments + others.segments) as f64 / capacity,
            // Connections change faster than segments can move, so no move gains anything.
            SegmentPolicy::LeastConnections => 0.0,
        }
    }

    /// Divides the workers evenly among the vchannels under the `ChannelLevelScore` policy. Each worker goes to the
    /// vchannel for which it holds the most rows, so the division is stateless and moves little data.
    pub fn divide_workers(&mut self) {
        let channels = self.channels;
        let active = self.workers.iter().filter(|w| !w.view.leaving).count();
        let needed = self.nodes_per_channel.saturating_mul(channels);
        if self.policy != SegmentPolicy::ChannelLevelScore || channels < 2 || active < needed {
            return;
        }
        let mut rows = vec![0_i64; self.workers.len() * channels];
        for assignment in &self.assignments {
            if let Some(sum) = assignment.worker.map(|worker| &mut rows[worker * channels + assignment.channel]) {
                *sum = sum.saturating_add(assignment.rows);
            }
        }
        let mut claims: Vec<usize> = (0..rows.len()).collect();
        claims.retain(|pos| rows[*pos] > 0);
        claims.sort_by_key(|pos| Reverse(rows[*pos]));
        let quota = active / channels;
        let mut extra = active % channels;
        let mut sizes = vec![0; channels];
        for pos in claims {
            let worker = &mut self.workers[pos / channels];
            let size = &mut sizes[pos % channels];
            if worker.channel.is_none() && !worker.view.leaving && (*size < quota || (*size == quota && extra > 0)) {
                extra -= usize::from(*size == quota);
                worker.channel = Some(pos % channels);
                *size += 1;
            }
        }
        for worker in self.workers.iter_mut().filter(|worker| worker.channel.is_none() && !worker.view.leaving) {
            let smallest = (0..channels).min_by_key(|channel| sizes[*channel]).unwrap_or(0);
            sizes[smallest] += 1;
            worker.channel = Some(smallest);
        }
    }

    /// Returns the best worker for a segment of this vchannel, among the allowed workers that accept new data.
    pub fn best_worker(&self, channel: usize, is_allowed: impl Fn(i64) -> bool) -> Option<usize> {
        self.lowest_scoring(channel, is_allowed, |pos| self.score(&self.workers[pos]))
    }

    fn lowest_scoring(
        &self,
        channel: usize,
        is_allowed: impl Fn(i64) -> bool,
        score: impl Fn(usize) -> f64,
    ) -> Option<usize> {
        let candidates = self.workers.iter().enumerate().filter(|(_, w)| w.view.accepts_data() && is_allowed(w.id));
        let rank = |(pos, w): (usize, &WorkerLoad)| {
            (w.has_other_channel(channel), score(pos), w.own.rows.saturating_add(w.others.rows), pos)
        };
        candidates.map(rank).reduce(|best, next| if next < best { next } else { best }).map(|(.., pos)| pos)
    }

    /// Returns the most beneficial move as (segment index, new worker index, reason).
    pub fn best_move(&self) -> Option<(usize, usize, AssignReason)> {
        let scores: Vec<f64> = self.workers.iter().map(|worker| self.score(worker)).collect();
        let lowest: Vec<Option<usize>> =
            (0..self.channels).map(|channel| self.lowest_scoring(channel, |_| true, |pos| scores[pos])).collect();
        let mut best = None;
        let mut best_net = 0.0;
        for (pos, assignment) in self.assignments.iter().enumerate().filter(|(_, a)| a.reason == AssignReason::Loaded) {
            let (Some(from), Some(to)) = (assignment.worker, lowest[assignment.channel]) else { continue };
            let source = &self.workers[from];
            let target = &self.workers[to];
            let gap = scores[from] - scores[to];
            if !source.view.accepts_data() || target.has_other_channel(assignment.channel) {
                continue;
            }
            if source.has_other_channel(assignment.channel) {
                return Some((pos, to, AssignReason::Isolated));
            }
            if gap <= scores[from] * self.tolerance {
                continue;
            }
            let weight = |worker| self.weigh(worker, assignment.size(), DataSize::default());
            let combined = weight(source) + weight(target);
            let gain = gap - (gap - combined).abs();
            let cost = combined / 4.0;
            if gain - cost > best_net {
                best = Some((pos, to, AssignReason::Balanced { gain, cost }));
                best_net = gain - cost;
            }
        }
        best
    }
}

impl Assignment {
    fn size(&self) -> DataSize {
        DataSize { segments: 1, rows: self.rows, bytes: self.bytes }
    }
}

impl WorkerLoad {
    fn has_other_channel(&self, channel: usize) -> bool {
        self.channel.is_some_and(|assigned| assigned != channel)
    }
}
