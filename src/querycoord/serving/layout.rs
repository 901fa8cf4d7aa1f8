//! The balance policies. They choose a worker for each segment of one replica, as pure functions of the workers' data.
//!
//! A policy gives each worker a score, and a segment goes to the worker with the lowest one. A move's *gain* is how
//! much it narrows the gap between two scores. Its *cost* is half of what the segment adds to a score, because the
//! segment must be loaded again. Each move that gains lowers the sum of squared loads, so moves always come to an end.

use std::cmp::Reverse;

use roost_core::config::{Query, SegmentPolicy};

use super::order::Purpose;
use super::plan::NodeView;

/// The policy with several targets counts a segment like this many more rows.
const ROWS_PER_SEGMENT: f64 = 100_000.0;

/// An amount of sealed data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    pub segments: i64,
    pub rows: i64,
}

impl Share {
    /// Adds another amount, or subtracts it if `sign` is -1.
    pub fn add(&mut self, other: Share, sign: i64) {
        self.segments += sign * other.segments;
        self.rows = self.rows.saturating_add(other.rows.saturating_mul(sign));
    }
}

/// A node that holds segments of the replica.
#[derive(Clone, Debug, Default)]
pub struct Worker {
    pub id: i64,
    pub view: NodeView,
    /// Its data of this collection and of all others, including planned loads.
    pub own: Share,
    pub others: Share,
    /// The loads that this plan adds.
    pub planned: usize,
    /// The position of the only vchannel whose segments it gets.
    pub channel: Option<usize>,
}

/// A segment and its worker.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    pub segment: i64,
    /// The position of its vchannel in the target.
    pub channel: usize,
    pub rows: i64,
    /// The node that searches it now.
    pub route: Option<i64>,
    /// The position of the worker that has it or is to load it.
    pub worker: Option<usize>,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reason {
    Loaded,
    Loading,
    /// The segment needs a worker.
    Needed(Purpose),
    /// It moves, because its worker belongs to another vchannel.
    Isolated,
    /// It moves for balance.
    Evened {
        gain: f64,
        cost: f64,
    },
}

/// The segments of one replica on its workers.
#[derive(Debug)]
pub struct Layout {
    policy: SegmentPolicy,
    /// These three are as in [`Query`].
    global_row_factor: f64,
    tolerance: f64,
    nodes_per_channel: usize,
    channels: usize,
    /// The memory of the largest worker; 0 unless all have reported theirs.
    memory_mb: u32,
    /// Sorted by id.
    pub workers: Vec<Worker>,
    /// The likely position of a worker, by the last byte of its id. A round looks up the worker of every segment.
    hints: [u16; 256],
    pub placements: Vec<Placement>,
}

impl Layout {
    pub fn new(policy: SegmentPolicy, settings: &Query, channels: usize, workers: Vec<Worker>) -> Self {
        let sizes = || workers.iter().map(|worker| worker.view.memory_mb);
        let memory_mb = if sizes().any(|size| size == 0) { 0 } else { sizes().max().unwrap_or(0) };
        let mut hints = [0; 256];
        for (at, worker) in (0..=u16::MAX).zip(&workers) {
            hints[usize::from(worker.id as u8)] = at;
        }
        let Query { global_row_factor, balance_tolerance: tolerance, nodes_per_channel, .. } = *settings;
        Layout {
            policy,
            global_row_factor,
            tolerance,
            nodes_per_channel,
            channels,
            memory_mb,
            workers,
            hints,
            placements: Vec::new(),
        }
    }

    pub fn position(&self, node: i64) -> Option<usize> {
        let hint = usize::from(self.hints[usize::from(node as u8)]);
        match self.workers.get(hint) {
            Some(worker) if worker.id == node => Some(hint),
            _ => self.workers.binary_search_by_key(&node, |worker| worker.id).ok(),
        }
    }

    pub fn push(&mut self, placement: Placement) {
        self.count(placement.worker, placement.rows, 1);
        self.placements.push(placement);
    }

    /// Plans a load of the segment at position `at` on a worker.
    pub fn assign(&mut self, at: usize, worker: usize, reason: Reason) {
        let old = self.placements[at];
        self.count(old.worker, old.rows, -1);
        self.count(Some(worker), old.rows, 1);
        self.workers[worker].planned += 1;
        self.placements[at] = Placement { worker: Some(worker), reason, ..old };
    }

    fn count(&mut self, worker: Option<usize>, rows: i64, sign: i64) {
        if let Some(worker) = worker {
            self.workers[worker].own.add(Share { segments: 1, rows }, sign);
        }
    }

    pub fn score(&self, worker: &Worker) -> f64 {
        let NodeView { searches, channels, loading, .. } = worker.view;
        match self.policy {
            SegmentPolicy::LeastConnections => searches.unwrap_or(channels + loading) as f64 + worker.planned as f64,
            _ => self.weigh(worker, worker.own, worker.others),
        }
    }

    /// Returns the score that this data causes on a worker.
    fn weigh(&self, worker: &Worker, own: Share, others: Share) -> f64 {
        let size = if self.memory_mb == 0 { 1.0 } else { f64::from(worker.view.memory_mb) / f64::from(self.memory_mb) };
        let of_all = self.global_row_factor;
        let rows = own.rows as f64 * (1.0 + of_all) + others.rows as f64 * of_all;
        match self.policy {
            SegmentPolicy::ChannelLevelScore | SegmentPolicy::Score => rows / size,
            SegmentPolicy::MultipleTarget => {
                let segments = own.segments as f64 * (1.0 + of_all) + others.segments as f64 * of_all;
                (rows + segments * ROWS_PER_SEGMENT) / size
            }
            SegmentPolicy::RowCount => own.rows as f64,
            SegmentPolicy::RoundRobin => (own.segments + others.segments) as f64,
            SegmentPolicy::WeightedRoundRobin => (own.segments + others.segments) as f64 / size,
            // Connections change faster than segments can move, so no move gains anything.
            SegmentPolicy::LeastConnections => 0.0,
        }
    }

    /// Divides the workers evenly among the vchannels, if the policy does that. Each worker goes to the vchannel of
    /// which it has most rows, so the division needs no memory and moves little.
    pub fn divide(&mut self) {
        let (channels, staying) = (self.channels, self.workers.iter().filter(|one| !one.view.leaving).count());
        let needed = self.nodes_per_channel.saturating_mul(channels);
        if self.policy != SegmentPolicy::ChannelLevelScore || channels < 2 || staying < needed {
            return;
        }
        let mut rows = vec![0_i64; self.workers.len() * channels];
        for placement in &self.placements {
            if let Some(sum) = placement.worker.map(|worker| &mut rows[worker * channels + placement.channel]) {
                *sum = sum.saturating_add(placement.rows);
            }
        }
        let mut claims: Vec<usize> = (0..rows.len()).collect();
        claims.retain(|at| rows[*at] > 0);
        claims.sort_by_key(|at| Reverse(rows[*at]));
        let (least, mut extra, mut sizes) = (staying / channels, staying % channels, vec![0; channels]);
        for at in claims {
            let (worker, size) = (&mut self.workers[at / channels], &mut sizes[at % channels]);
            if worker.channel.is_none() && !worker.view.leaving && (*size < least || (*size == least && extra > 0)) {
                extra -= usize::from(*size == least);
                (worker.channel, *size) = (Some(at % channels), *size + 1);
            }
        }
        for worker in self.workers.iter_mut().filter(|worker| worker.channel.is_none() && !worker.view.leaving) {
            let smallest = (0..channels).min_by_key(|channel| sizes[*channel]).unwrap_or(0);
            sizes[smallest] += 1;
            worker.channel = Some(smallest);
        }
    }

    /// Returns the best worker for a segment of this vchannel, among the allowed ones that take new data.
    pub fn best(&self, channel: usize, is_allowed: impl Fn(i64) -> bool) -> Option<usize> {
        self.lowest(channel, is_allowed, |at| self.score(&self.workers[at]))
    }

    fn lowest(&self, channel: usize, is_allowed: impl Fn(i64) -> bool, score: impl Fn(usize) -> f64) -> Option<usize> {
        let open = self.workers.iter().enumerate().filter(|(_, one)| one.view.is_open() && is_allowed(one.id));
        let rank = |(at, one): (usize, &Worker)| {
            (one.is_foreign(channel), score(at), one.own.rows.saturating_add(one.others.rows), at)
        };
        open.map(rank).reduce(|best, next| if next < best { next } else { best }).map(|(.., at)| at)
    }

    /// Returns the position of the segment whose move is worth most, its new worker, and the reason.
    pub fn best_move(&self) -> Option<(usize, usize, Reason)> {
        let scores: Vec<f64> = self.workers.iter().map(|worker| self.score(worker)).collect();
        let lowest: Vec<Option<usize>> =
            (0..self.channels).map(|channel| self.lowest(channel, |_| true, |at| scores[at])).collect();
        let (mut best, mut most) = (None, 0.0);
        for (at, placement) in self.placements.iter().enumerate().filter(|(_, one)| one.reason == Reason::Loaded) {
            let (Some(from), Some(to)) = (placement.worker, lowest[placement.channel]) else { continue };
            let (source, target, gap) = (&self.workers[from], &self.workers[to], scores[from] - scores[to]);
            if !source.view.is_open() || target.is_foreign(placement.channel) {
                continue;
            }
            if source.is_foreign(placement.channel) {
                return Some((at, to, Reason::Isolated));
            }
            if gap <= scores[from] * self.tolerance {
                continue;
            }
            let step = |worker| self.weigh(worker, Share { segments: 1, rows: placement.rows }, Share::default());
            let both = step(source) + step(target);
            let (gain, cost) = (gap - (gap - both).abs(), both / 4.0);
            if gain - cost > most {
                (best, most) = (Some((at, to, Reason::Evened { gain, cost })), gain - cost);
            }
        }
        best
    }
}

impl Worker {
    fn is_foreign(&self, channel: usize) -> bool {
        self.channel.is_some_and(|own| own != channel)
    }
}
