//! Tests of the balance policies.

use proptest::collection::vec;
use proptest::prelude::*;
use roost_config::QueryConfig;
use roost_config::SegmentPolicy::{self, *};

use super::super::layout::{AssignReason, Assignment, DataSize, ReplicaLayout, WorkerLoad};
use super::super::plan::QueryNodeView;

/// Returns workers with this memory, and segments given as worker, vchannel and rows.
fn layout(policy: SegmentPolicy, memory_mb: &[u32], segments: &[(usize, usize, i64)]) -> ReplicaLayout {
    layout_with(policy, &QueryConfig::default(), memory_mb, segments)
}

fn layout_with(
    policy: SegmentPolicy,
    settings: &QueryConfig,
    memory_mb: &[u32],
    segments: &[(usize, usize, i64)],
) -> ReplicaLayout {
    let worker = |(id, &memory_mb)| WorkerLoad {
        id,
        view: QueryNodeView { memory_mb, ..QueryNodeView::default() },
        ..WorkerLoad::default()
    };
    let mut layout = ReplicaLayout::new(policy, settings, 2, (0..).zip(memory_mb).map(worker).collect());
    for (segment, &(worker, channel, rows)) in (0..).zip(segments) {
        let worker = Some(worker % memory_mb.len());
        layout.push(Assignment {
            segment,
            channel,
            rows,
            bytes: rows,
            route: None,
            worker,
            reason: AssignReason::Loaded,
        });
    }
    layout
}

/// Moves segments until no move is worth its cost. Returns the number of segments on each worker.
fn balance(layout: &mut ReplicaLayout) -> Vec<i64> {
    for _ in 0..=layout.assignments.len() * 4 {
        for worker in &mut layout.workers {
            worker.channel = None;
        }
        layout.divide_workers();
        let Some((at, worker, _)) = layout.best_move() else {
            return layout.workers.iter().map(|worker| worker.own.segments).collect();
        };
        layout.assign(at, worker, AssignReason::Loaded);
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
    assert_eq!(worthwhile, Some((0, 1, AssignReason::Balanced { gain: 180.0, cost: 50.0 })));
}

#[test]
fn scores_count_other_collections_and_row_counts_do_not() {
    for (policy, best) in [(Score, 0), (RowCount, 1)] {
        let mut layout = layout(policy, &[1, 1], &[(0, 0, 100)]);
        layout.workers[1].others = DataSize { segments: 1, rows: 10_000, bytes: 0 };
        assert_eq!(layout.best_worker(0, |_| true), Some(best));
    }
}

#[test]
fn sizes_count_the_bytes_of_all_collections() {
    let mut layout = layout(Size, &[1, 1], &[(0, 0, 100); 8]);
    layout.workers[0].others = DataSize { segments: 1, rows: 1, bytes: 500 };
    layout.workers[1].others = DataSize { segments: 9, rows: 10_000, bytes: 100 };
    assert_eq!(balance(&mut layout), [2, 6]);
}

#[test]
fn connections_are_open_searches_or_else_channels_and_loads() {
    let mut layout = layout(LeastConnections, &[1, 1], &[]);
    (layout.workers[0].view.channels, layout.workers[0].view.loading, layout.workers[1].view.loading) = (2, 2, 3);
    assert_eq!(layout.best_worker(0, |_| true), Some(1));
    layout.workers[0].view.searches = Some(1);
    assert_eq!(layout.best_worker(0, |_| true), Some(0));
}

#[test]
fn vchannels_get_their_own_workers_if_there_are_enough() {
    let segments: Vec<_> = (0..12).map(|at| (at / 2, at % 2, 100)).collect();
    let mut layout = layout(ChannelLevelScore, &[1; 6], &segments);
    assert_eq!(balance(&mut layout), [2; 6]);
    assert!(layout.assignments.iter().all(|a| layout.workers[a.worker.unwrap()].channel == Some(a.channel)));
}

#[test]
fn the_settings_change_tolerance_scores_and_division() {
    let uneven = [(0, 0, 100), (0, 0, 100), (1, 0, 10)];
    let tolerant = QueryConfig { balance_tolerance: 0.96, ..QueryConfig::default() };
    assert_eq!(layout_with(RowCount, &tolerant, &[1, 1], &uneven).best_move(), None);

    let mut alone =
        layout_with(Score, &QueryConfig { global_row_factor: 0.0, ..QueryConfig::default() }, &[1, 1], &[(0, 0, 100)]);
    alone.workers[1].others = DataSize { segments: 1, rows: 10_000, bytes: 0 };
    assert_eq!(alone.best_worker(0, |_| true), Some(1));

    for (nodes_per_channel, is_divided) in [(1, true), (2, false)] {
        let settings = QueryConfig { nodes_per_channel, ..QueryConfig::default() };
        let mut layout = layout_with(ChannelLevelScore, &settings, &[1, 1], &uneven);
        layout.divide_workers();
        assert_eq!(layout.workers[0].channel.is_some(), is_divided);
    }
}

proptest! {
    #[test]
    fn moves_come_to_an_end(
        policy in 0..SegmentPolicy::ALL.len(),
        memory_mb in vec(1..5_u32, 1..10),
        segments in vec((0..6_usize, 0..2_usize, 1..1_000_000_i64), 0..60),
    ) {
        let counts = balance(&mut layout(SegmentPolicy::ALL[policy], &memory_mb, &segments));
        prop_assert_eq!(counts.iter().sum::<i64>(), segments.len() as i64);
    }
}
