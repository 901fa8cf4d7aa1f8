//! An exhaustive search for the best way to move a few channels at once. A greedy search misses gains that require
//! three channels to rotate. Typical clusters are small enough to try every combination.

use super::layout::{Layout, Mobility};

/// Maximum number of channels that are moved at once.
const CHANNELS_MAX: usize = 3;
/// Maximum number of layouts to try; 16 channels on 10 nodes give 419,000.
const LAYOUTS_MAX: f64 = 500_000.0;

/// A channel's index, and the node it was on before the move.
pub type UndoMove = (usize, Option<usize>);

struct ExchangeSearch<'a> {
    layout: &'a mut Layout,
    movable: Vec<usize>,
    /// Channels currently removed from their nodes, with those nodes.
    removed: Vec<(usize, usize)>,
    /// Channels that have been placed again, with their new nodes.
    placed: Vec<(usize, usize)>,
    /// The largest reduction of the cost so far, and the placement that achieves it.
    best_gain: f64,
    best: Vec<(usize, usize)>,
    epsilon: f64,
}

/// Applies the best exchange of movable channels. Returns the undo list and the cost reduction, or `None` if there are
/// too many combinations. Moves at most `max_moves` channels, and takes at most `budget` from an owner.
pub fn exchange(
    layout: &mut Layout,
    movable: &[bool],
    max_moves: usize,
    budget: usize,
    epsilon: f64,
) -> Option<(Vec<UndoMove>, f64)> {
    let movable: Vec<usize> = (0..layout.items.len()).filter(|item| movable[*item]).collect();
    let max_moves = max_moves.min(CHANNELS_MAX);
    if count_layouts(movable.len(), layout.nodes.len(), max_moves) > LAYOUTS_MAX {
        return None;
    }
    let removed = Vec::new();
    let placed = Vec::new();
    let best = Vec::new();
    let mut search = ExchangeSearch { layout, movable, removed, placed, best_gain: 0.0, best, epsilon };
    // Of exchanges with the same gain, the one that moves the fewest channels wins.
    for size in 1..=max_moves {
        search.try_removals(0, size, budget, 0.0);
    }
    let ExchangeSearch { layout, best, best_gain, .. } = search;
    let apply = |(item, to): (usize, usize)| {
        let from = layout.items[item].node;
        layout.assign(item, Some(to));
        (item, from)
    };
    Some((best.into_iter().map(apply).collect(), best_gain))
}

fn count_layouts(channels: usize, nodes: usize, max_moves: usize) -> f64 {
    let mut combinations = 1.0;
    let mut sum = 0.0;
    for size in 0..max_moves {
        combinations *= channels.saturating_sub(size) as f64 / (size + 1) as f64 * nodes.saturating_sub(1) as f64;
        sum += combinations;
    }
    sum
}

impl ExchangeSearch<'_> {
    /// Removes every combination of `remaining` more channels, from index `first` on, and tries all new placements.
    fn try_removals(&mut self, first: usize, remaining: usize, budget: usize, cost: f64) {
        if remaining == 0 {
            self.try_placements(cost);
            return;
        }
        for index in first..self.movable.len() {
            let item = self.movable[index];
            let charge = usize::from(self.layout.items[item].mobility == Mobility::Movable);
            let Some(from) = self.layout.items[item].node.filter(|_| charge <= budget) else { continue };
            let vchannels = self.layout.items[item].vchannels;
            let delta = self.layout.balance_delta(from, -1.0, -vchannels) - self.layout.preference_cost(item, from);
            self.layout.assign(item, None);
            self.removed.push((item, from));
            self.try_removals(index + 1, remaining - 1, budget - charge, cost + delta);
            self.removed.pop();
            self.layout.assign(item, Some(from));
        }
    }

    /// Tries the removed channels on every node but their own: a channel that stays belongs to a smaller exchange.
    fn try_placements(&mut self, cost: f64) {
        let Some((item, from)) = self.removed.get(self.placed.len()).copied() else {
            if -cost > self.best_gain + self.epsilon {
                self.best_gain = -cost;
                self.best.clone_from(&self.placed);
            }
            return;
        };
        let vchannels = self.layout.items[item].vchannels;
        let mut extra_cost = Vec::new();
        self.layout.preference_costs(item, &mut extra_cost);
        for (node, extra_cost) in extra_cost.into_iter().enumerate().filter(|(node, _)| *node != from) {
            let delta = self.layout.balance_delta(node, 1.0, vchannels) + extra_cost;
            self.layout.assign(item, Some(node));
            self.placed.push((item, node));
            self.try_placements(cost + delta);
            self.placed.pop();
            self.layout.assign(item, None);
        }
    }
}
