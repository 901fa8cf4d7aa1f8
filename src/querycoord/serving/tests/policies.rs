//! Tests of the balance policies.

use proptest::collection::vec;
use proptest::prelude::*;
use roost_core::config::Query;
use roost_core::config::SegmentPolicy::{self, *};

use super::super::layout::{Layout, Placement, Reason, Share, Worker};
use super::super::plan::NodeView;

/// Returns workers with this memory, and segments given as worker, vchannel and rows.
fn layout(policy: SegmentPolicy, memory_mb: &[u32], segments: &[(usize, usize, i64)]) -> Layout {
    tuned(policy, &Query::default(), memory_mb, segments)
}

fn tuned(policy: SegmentPolicy, settings: &Query, memory_mb: &[u32], segments: &[(usize, usize, i64)]) -> Layout {
    let worker =
        |(id, &memory_mb)| Worker { id, view: NodeView { memory_mb, ..NodeView::default() }, ..Worker::default() };
    let mut layout = Layout::new(policy, settings, 2, (0..).zip(memory_mb).map(worker).collect());
    for (segment, &(worker, channel, rows)) in (0..).zip(segments) {
        let worker = Some(worker % memory_mb.len());
        layout.push(Placement { segment, channel, rows, route: None, worker, reason: Reason::Loaded });
    }
    layout
}

/// Moves segments until no move is worth its cost. Returns the number of segments on each worker.
fn balance(layout: &mut Layout) -> Vec<i64> {
    for _ in 0..=layout.placements.len() * 4 {
        layout.workers.iter_mut().for_each(|worker| worker.channel = None);
        layout.divide();
        let Some((at, worker, _)) = layout.best_move() else {
            return layout.workers.iter().map(|worker| worker.own.segments).collect();
        };
        layout.assign(at, worker, Reason::Loaded);
    }
    panic!("the moves do not end: {layout:?}");
}

#[test]
fn each_policy_evens_its_own_measure() {
    let mixed = [500, 100, 100, 100, 100, 100].map(|rows| (0, 0, rows));
    assert_eq!(balance(&mut layout(RowCount, &[1, 1], &mixed)), [5, 1]);
    assert_eq!(balance(&mut layout(RoundRobin, &[1, 2], &mixed)), [3, 3]);
    assert_eq!(balance(&mut layout(MultipleTarget, &[1, 1], &mixed)), [3, 3]);
    assert_eq!(balance(&mut layout(WeightedRoundRobin, &[1, 2], &mixed)), [2, 4]);
    assert_eq!(balance(&mut layout(Score, &[1, 2], &[(0, 0, 100); 6])), [2, 4]);
    assert_eq!(balance(&mut layout(LeastConnections, &[1, 1], &mixed)), [6, 0]);
}

#[test]
fn a_move_that_gains_less_than_it_costs_is_left_out() {
    assert_eq!(layout(RowCount, &[1, 1], &[(0, 0, 100), (0, 0, 100), (1, 0, 90)]).best_move(), None);
    let worthwhile = layout(RowCount, &[1, 1], &[(0, 0, 100), (0, 0, 100), (1, 0, 10)]).best_move();
    assert_eq!(worthwhile, Some((0, 1, Reason::Evened { gain: 180.0, cost: 50.0 })));
}

#[test]
fn scores_count_other_collections_and_row_counts_do_not() {
    for (policy, best) in [(Score, 0), (RowCount, 1)] {
        let mut layout = layout(policy, &[1, 1], &[(0, 0, 100)]);
        layout.workers[1].others = Share { segments: 1, rows: 10_000 };
        assert_eq!(layout.best(0, |_| true), Some(best));
    }
}

#[test]
fn connections_are_open_searches_or_else_channels_and_loads() {
    let mut layout = layout(LeastConnections, &[1, 1], &[]);
    (layout.workers[0].view.channels, layout.workers[0].view.loading, layout.workers[1].view.loading) = (2, 2, 3);
    assert_eq!(layout.best(0, |_| true), Some(1));
    layout.workers[0].view.searches = Some(1);
    assert_eq!(layout.best(0, |_| true), Some(0));
}

#[test]
fn vchannels_get_their_own_workers_if_there_are_enough() {
    let segments: Vec<_> = (0..12).map(|at| (at / 2, at % 2, 100)).collect();
    let mut layout = layout(ChannelLevelScore, &[1; 6], &segments);
    assert_eq!(balance(&mut layout), [2; 6]);
    assert!(layout.placements.iter().all(|one| layout.workers[one.worker.unwrap()].channel == Some(one.channel)));
}

#[test]
fn the_settings_change_tolerance_scores_and_division() {
    let uneven = [(0, 0, 100), (0, 0, 100), (1, 0, 10)];
    let tolerant = Query { balance_tolerance: 0.96, ..Query::default() };
    assert_eq!(tuned(RowCount, &tolerant, &[1, 1], &uneven).best_move(), None);

    let mut alone = tuned(Score, &Query { global_row_factor: 0.0, ..Query::default() }, &[1, 1], &[(0, 0, 100)]);
    alone.workers[1].others = Share { segments: 1, rows: 10_000 };
    assert_eq!(alone.best(0, |_| true), Some(1));

    for (nodes_per_channel, is_divided) in [(1, true), (2, false)] {
        let settings = Query { nodes_per_channel, ..Query::default() };
        let mut layout = tuned(ChannelLevelScore, &settings, &[1, 1], &uneven);
        layout.divide();
        assert_eq!(layout.workers[0].channel.is_some(), is_divided);
    }
}

proptest! {
    #[test]
    fn moves_come_to_an_end(
        policy in 0..7_usize,
        memory_mb in vec(1..5_u32, 1..10),
        segments in vec((0..6_usize, 0..2_usize, 1..1_000_000_i64), 0..60),
    ) {
        let counts = balance(&mut layout(SegmentPolicy::ALL[policy], &memory_mb, &segments));
        prop_assert_eq!(counts.iter().sum::<i64>(), segments.len() as i64);
    }
}
