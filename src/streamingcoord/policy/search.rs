//! A local search for a low-cost layout of channels (`items`) on nodes. Unowned channels are placed greedily, largest
//! first, then refined. Owned channels move in short series of steps, if the gain exceeds the tolerance.

use super::exchange::{UndoMove, exchange};
use super::layout::{Layout, Mobility};

/// Costs closer than this count as equal, so that floating-point rounding does not affect the plan.
const EPSILON: f64 = 1e-9;
/// Maximum number of moves evaluated while refining a placement. It bounds the planning time.
const REFINE_WORK_MAX: usize = 4_000_000;
/// Maximum number of placement orders to try, and their work budget. Each order costs (channels x nodes) squared.
const ORDERS_MAX: usize = 64;
const ORDER_WORK_MAX: usize = 1_000_000;
/// With at most this many nodes, swaps are tried between all pairs. With more, they are tried between the nodes with
/// the most and the fewest vchannels.
const SWAP_NODES_MAX: usize = 8;
/// Channels of one node that are considered for a swap.
const SWAP_CHANNELS_MAX: usize = 64;
/// Number of moves simulated to see how far a large cluster is from balance.
const LOOKAHEAD_MOVES_MAX: usize = 64;
/// Maximum number of move series per plan. Each gains more than the tolerance, so the limit should not be reached.
const SERIES_MAX: usize = 256;

/// A move of one channel to another node, or a swap of two channels.
#[derive(Clone, Copy, Debug)]
struct Step {
    item: usize,
    to: usize,
    /// In a swap, the channel that moves in the opposite direction.
    partner: Option<usize>,
    /// The cost reduction.
    gain: f64,
}

/// Places each unowned channel on its cheapest node, largest first, and then refines the result. If the work budget
/// allows, shuffled orders are tried as well, because the first placements matter most.
pub fn place_unowned(layout: &mut Layout) {
    let mut free: Vec<usize> =
        (0..layout.items.len()).filter(|item| layout.items[*item].mobility == Mobility::Free).collect();
    if free.is_empty() {
        return;
    }
    free.sort_by(|a, b| layout.items[*b].vchannels.total_cmp(&layout.items[*a].vchannels).then(a.cmp(b)));
    place_in_order(layout, &free);
    let mut best = current_nodes(layout, &free);
    let mut cost = layout.cost();
    let work = free.len() * layout.nodes.len();
    let attempts = (ORDER_WORK_MAX / (work * work)).min(ORDERS_MAX);
    let mut order = free.clone();
    let mut rng = Lcg(1);
    for _ in 0..attempts {
        rng.shuffle(&mut order);
        for item in &free {
            layout.assign(*item, None);
        }
        place_in_order(layout, &order);
        let new_cost = layout.cost();
        if new_cost < cost - EPSILON {
            best = current_nodes(layout, &free);
            cost = new_cost;
        }
    }
    for (item, node) in free.iter().zip(best.drain(..)) {
        layout.assign(*item, node);
    }
}

fn place_in_order(layout: &mut Layout, order: &[usize]) {
    let mut costs = Vec::new();
    for item in order {
        let best = best_node(layout, *item, &mut costs).map(|(node, _)| node);
        layout.assign(*item, best);
    }
    refine(layout, order);
}

fn current_nodes(layout: &Layout, items: &[usize]) -> Vec<Option<usize>> {
    items.iter().map(|item| layout.items[*item].node).collect()
}

/// A deterministic linear congruential generator, with Knuth's 64-bit constants.
struct Lcg(u64);

impl Lcg {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    fn shuffle(&mut self, items: &mut [usize]) {
        for end in (1..items.len()).rev() {
            items.swap(end, (self.next() % (end as u64 + 1)) as usize);
        }
    }
}

/// Moves and swaps newly placed channels until that no longer lowers the cost.
fn refine(layout: &mut Layout, free: &[usize]) {
    let mut costs = Vec::new();
    let mut work = 0;
    loop {
        let mut improved = false;
        for item in free {
            let Some(from) = layout.items[*item].node else { continue };
            layout.assign(*item, None);
            let best = best_node(layout, *item, &mut costs);
            let stay_cost = layout.balance_delta(from, 1.0, layout.items[*item].vchannels) + costs[from];
            let to = best.filter(|(_, cost)| *cost < stay_cost - EPSILON).map_or(from, |(node, _)| node);
            layout.assign(*item, Some(to));
            improved |= to != from;
            work += layout.nodes.len() + layout.neighbour_count(*item);
        }
        let movable: Vec<bool> = layout.items.iter().map(|item| item.mobility == Mobility::Free).collect();
        if !improved && let Some(swap) = best_swap(layout, &movable, usize::MAX).filter(|swap| swap.gain > EPSILON) {
            apply_step(layout, swap);
            improved = true;
            work += SWAP_CHANNELS_MAX * SWAP_CHANNELS_MAX * SWAP_NODES_MAX;
        }
        if !improved || work > REFINE_WORK_MAX {
            return;
        }
    }
}

/// Returns the node where an unplaced channel costs least, and that cost. The lowest index wins a tie.
fn best_node(layout: &Layout, item: usize, costs: &mut Vec<f64>) -> Option<(usize, f64)> {
    layout.preference_costs(item, costs);
    let vchannels = layout.items[item].vchannels;
    let mut best: Option<(usize, f64)> = None;
    for (node, costs) in costs.iter().enumerate() {
        let cost = layout.balance_delta(node, 1.0, vchannels) + costs;
        if best.is_none_or(|(_, min_cost)| cost < min_cost - EPSILON) {
            best = Some((node, cost));
        }
    }
    best
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RebalanceOutcome {
    /// Number of owned channels that were moved.
    pub moved: usize,
    /// How much the next best series would lower the cost; not above the tolerance.
    pub gain: f64,
}

/// Moves at most `max_step` owned channels, as long as a series of steps lowers the cost by more than `tolerance`.
pub fn rebalance(layout: &mut Layout, tolerance: f64, max_step: usize) -> RebalanceOutcome {
    let min_gain = tolerance.max(EPSILON);
    let count_moved = |layout: &Layout| {
        layout.items.iter().filter(|item| item.mobility == Mobility::Movable && item.node != item.owner).count()
    };
    for _ in 0..SERIES_MAX {
        let moved = count_moved(layout);
        let budget = max_step.saturating_sub(moved);
        let best_exchange = exchange(layout, &movable_mask(layout), max_step, budget, EPSILON);
        let is_large = best_exchange.is_none();
        let best_exchange = best_exchange.unwrap_or_default();
        let exchange_gain = best_exchange.1;
        if keep_or_undo(layout, best_exchange, min_gain) {
            continue;
        }
        let series = best_series(layout, max_step, budget);
        let gain = exchange_gain.max(series.1);
        if keep_or_undo(layout, series, min_gain) || is_large && look_ahead(layout, budget, min_gain) {
            continue;
        }
        return RebalanceOutcome { moved, gain };
    }
    RebalanceOutcome { moved: count_moved(layout), gain: 0.0 }
}

/// Starts to balance a large cluster, and returns whether any channel was moved. The gain of a few moves falls with the
/// square of a node's share, so in a large cluster it stays below any tolerance, however unbalanced the cluster is.
/// This function therefore simulates many moves, and keeps the first few if the total gain exceeds `min_gain`.
fn look_ahead(layout: &mut Layout, budget: usize, min_gain: f64) -> bool {
    if budget == 0 {
        return false;
    }
    let mut movable = movable_mask(layout);
    let mut moves: Vec<UndoMove> = Vec::new();
    let mut gain: f64 = 0.0;
    while moves.len() < LOOKAHEAD_MOVES_MAX {
        let Some(step) = best_offload(layout, &movable).filter(|step| step.gain > EPSILON) else { break };
        movable[step.item] = false;
        moves.extend(apply_step(layout, step));
        gain += step.gain;
    }
    let mut keep = 0;
    let mut remaining = budget;
    while keep < moves.len() && gain > min_gain {
        let needed = budget_cost(layout, moves[keep].0);
        if needed > remaining {
            break;
        }
        remaining -= needed;
        keep += 1;
    }
    for (item, from) in moves.drain(keep..).rev() {
        layout.assign(item, from);
    }
    keep > 0
}

/// Returns the best move away from the node that gains most by losing a channel.
fn best_offload(layout: &Layout, movable: &[bool]) -> Option<Step> {
    let on_node =
        |node: usize| layout.items.iter().zip(movable).map(move |(item, movable)| *movable && item.node == Some(node));
    let mut can_offload = vec![false; layout.nodes.len()];
    for (item, _) in layout.items.iter().zip(movable).filter(|(_, movable)| **movable) {
        if let Some(node) = item.node {
            can_offload[node] = true;
        }
    }
    let offload_delta = |node: &usize| {
        let slot = &layout.nodes[*node];
        layout.balance_delta(*node, -1.0, -slot.vchannels / slot.channels)
    };
    let from = (0..can_offload.len())
        .filter(|node| can_offload[*node])
        .min_by(|a, b| offload_delta(a).total_cmp(&offload_delta(b)).then(a.cmp(b)))?;
    best_move(layout, &on_node(from).collect::<Vec<_>>(), usize::MAX)
}

/// Undoes the steps unless they gain more than `min_gain`. Returns whether they were kept.
fn keep_or_undo(layout: &mut Layout, (steps, gain): (Vec<UndoMove>, f64), min_gain: f64) -> bool {
    if gain <= min_gain {
        for (item, from) in steps.into_iter().rev() {
            layout.assign(item, from);
        }
    }
    gain > min_gain
}

fn movable_mask(layout: &Layout) -> Vec<bool> {
    layout.items.iter().map(|item| item.mobility != Mobility::Fixed).collect()
}

/// Greedily applies the best steps, then rolls back to the point of lowest cost. Steps that raise the cost are applied
/// too, because a later step may make up for them. Moves at most `max_moves` channels, of which at most `budget` are
/// [`Mobility::Movable`]. Returns the undo list and the cost reduction.
fn best_series(layout: &mut Layout, max_moves: usize, mut budget: usize) -> (Vec<UndoMove>, f64) {
    let mut movable = movable_mask(layout);
    let mut moves: Vec<UndoMove> = Vec::new();
    let mut gain: f64 = 0.0;
    let mut best_length = 0;
    let mut best_gain = 0.0;
    while moves.len() < max_moves {
        let remaining = max_moves - moves.len();
        let single = best_move(layout, &movable, budget);
        let swap = best_swap(layout, &movable, budget);
        let swap = swap.filter(|_| remaining >= 2);
        // Of two steps with the same gain, the one that moves fewer channels wins.
        let Some(step) =
            [single, swap].into_iter().flatten().reduce(|a, b| if b.gain > a.gain + EPSILON { b } else { a })
        else {
            break;
        };
        let moved = [Some(step.item), step.partner];
        for item in moved.into_iter().flatten() {
            // A channel that an earlier series already moved counts twice, which errs on the strict side.
            budget -= usize::from(layout.items[item].mobility == Mobility::Movable);
            movable[item] = false;
        }
        moves.extend(apply_step(layout, step));
        gain += step.gain;
        if gain > best_gain + EPSILON {
            best_length = moves.len();
            best_gain = gain;
        }
    }
    for (item, from) in moves.drain(best_length..).rev() {
        layout.assign(item, from);
    }
    (moves, best_gain)
}

/// Applies a step and returns its undo list.
fn apply_step(layout: &mut Layout, step: Step) -> Vec<UndoMove> {
    let Some(from) = layout.items[step.item].node else { return Vec::new() };
    layout.assign(step.item, Some(step.to));
    let mut undo = vec![(step.item, Some(from))];
    if let Some(partner) = step.partner {
        layout.assign(partner, Some(from));
        undo.push((partner, Some(step.to)));
    }
    undo
}

/// Returns 1 if moving this channel counts against the budget of rebalancing moves, else 0.
fn budget_cost(layout: &Layout, item: usize) -> usize {
    usize::from(layout.items[item].mobility == Mobility::Movable)
}

/// Returns the single move that leads to the lowest cost, even if that is higher than the current cost.
fn best_move(layout: &Layout, movable: &[bool], budget: usize) -> Option<Step> {
    let mut best: Option<Step> = None;
    let mut costs = Vec::new();
    for (item, entry) in layout.items.iter().enumerate().filter(|(item, _)| movable[*item]) {
        let Some(from) = entry.node.filter(|_| budget_cost(layout, item) <= budget) else { continue };
        layout.preference_costs(item, &mut costs);
        let removal_delta = layout.balance_delta(from, -1.0, -entry.vchannels) - costs[from];
        for to in (0..layout.nodes.len()).filter(|to| *to != from) {
            let gain = -(removal_delta + layout.balance_delta(to, 1.0, entry.vchannels) + costs[to]);
            if best.is_none_or(|best| gain > best.gain + EPSILON) {
                best = Some(Step { item, to, partner: None, gain });
            }
        }
    }
    best
}

/// Returns the best swap of two movable channels, like [`best_move`].
fn best_swap(layout: &Layout, movable: &[bool], budget: usize) -> Option<Step> {
    let mut on_node: Vec<Vec<usize>> = vec![Vec::new(); layout.nodes.len()];
    for (item, entry) in layout.items.iter().enumerate().filter(|(item, _)| movable[*item]) {
        if let Some(node) = entry.node {
            on_node[node].push(item);
        }
    }
    let candidates: Vec<Vec<usize>> = on_node.into_iter().map(|items| sample_by_size(layout, items)).collect();
    let mut best: Option<Step> = None;
    for (a, b) in swap_node_pairs(layout) {
        let ours = move_deltas(layout, &candidates[a], a, b);
        let theirs = move_deltas(layout, &candidates[b], b, a);
        for (item, item_delta) in &ours {
            for (partner, partner_delta) in &theirs {
                if budget_cost(layout, *item) + budget_cost(layout, *partner) > budget {
                    continue;
                }
                let diff = layout.items[*partner].vchannels - layout.items[*item].vchannels;
                // Each delta assumes that the other channel stays put. After a swap the two are still apart, so
                // subtract their pair cost twice.
                let delta = item_delta + partner_delta - 2.0 * layout.pair_cost(*item, *partner);
                let gain = -(layout.balance_delta(a, 0.0, diff) + layout.balance_delta(b, 0.0, -diff) + delta);
                if best.is_none_or(|best| gain > best.gain + EPSILON) {
                    best = Some(Step { item: *item, to: b, partner: Some(*partner), gain });
                }
            }
        }
    }
    best
}

/// Returns each channel with the change in its preference cost if it moves from node `from` to node `to`.
fn move_deltas(layout: &Layout, items: &[usize], from: usize, to: usize) -> Vec<(usize, f64)> {
    let mut costs = Vec::new();
    let delta = |item: &usize| {
        layout.preference_costs(*item, &mut costs);
        (*item, costs[to] - costs[from])
    };
    items.iter().map(delta).collect()
}

/// Returns the pairs of nodes between which a swap may be worth it.
fn swap_node_pairs(layout: &Layout) -> Vec<(usize, usize)> {
    let count = layout.nodes.len();
    if count <= SWAP_NODES_MAX {
        return (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect();
    }
    let excess = |node: &usize| layout.nodes[*node].vchannels - layout.nodes[*node].vchannel_share;
    let mut nodes: Vec<usize> = (0..count).collect();
    nodes.sort_by(|a, b| excess(b).total_cmp(&excess(a)).then(a.cmp(b)));
    let heaviest = &nodes[..SWAP_NODES_MAX / 2];
    let lightest = &nodes[count - SWAP_NODES_MAX / 2..];
    heaviest.iter().flat_map(|a| lightest.iter().map(move |b| (*a, *b))).collect()
}

/// Samples at most `SWAP_CHANNELS_MAX` of a node's channels, evenly across their vchannel counts.
fn sample_by_size(layout: &Layout, mut items: Vec<usize>) -> Vec<usize> {
    if items.len() <= SWAP_CHANNELS_MAX {
        return items;
    }
    items.sort_by(|a, b| layout.items[*a].vchannels.total_cmp(&layout.items[*b].vchannels).then(a.cmp(b)));
    (0..SWAP_CHANNELS_MAX).map(|i| items[i * items.len() / SWAP_CHANNELS_MAX]).collect()
}
