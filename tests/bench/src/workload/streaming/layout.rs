//! Microbenchmarks of pchannel balancing that need no cluster: the speed and quality of planning, and the cost of
//! choosing pchannels for a new collection.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use roost_raft::machine::Machine;
use roost_state_machine::state::engine::limits::MAX_PCHANNELS_ADDED;
use roost_state_machine::state::streaming::pchannel::AddPChannels;
use roost_state_machine::state::{Command, PChannelCommand, Roost, pchannel_name};
use roost_streamingcoord::policy::{ChannelView, ClusterView, NodeView, Policy, Settings, VChannelFair};

use super::metric;
use crate::offline::{OfflineState, collection};
use crate::report::{Metric, Sample};

const CHANNELS: usize = 10_000;
const NODES: i64 = 100;
/// Small clusters, for which all layouts are tried: 3^7 for the largest.
const SMALL_NODES: i64 = 3;
const SMALL_CHANNELS: usize = 7;
const SMALL_CLUSTERS: u64 = 24;
/// Number of collections created to measure placement.
const PLACEMENTS: u32 = 200;
/// The last apply version that scanned the counts of all pchannels for each new collection.
const FULL_SCAN_VERSION: u32 = 6;

const FIRST_PLAN: Metric = metric("a first plan, 10,000 pchannels on 100 nodes", 0, "ms", 100.0);
const NEXT_PLAN: Metric = metric("a plan after one of the nodes died", 0, "ms", 100.0);
const QUALITY: Metric = metric("worst cost of a small plan, over the best of all layouts", 0, "x", 1.05);
const PLACEMENT: Metric = metric("a collection placed on 10,000 pchannels, in apply", 0, "us", 500.0);

pub fn run() -> Result<Vec<Sample>> {
    let mut samples = measure_planning();
    samples.push(measure_quality());
    samples.push(measure_placement()?);
    Ok(samples)
}

fn node(id: i64) -> NodeView {
    NodeView { id, labels: BTreeMap::new(), weight: 1.0, load: None, frozen: false, draining: false }
}

fn channel(number: usize, mut collections: Vec<i64>) -> ChannelView {
    collections.sort_unstable();
    let owner = None;
    let former = Vec::new();
    let pinned = None;
    ChannelView { name: format!("dml_{number:05}"), collections, owner, former, movable: true, pinned }
}

/// Times the plan for an empty cluster, and the plan after a node is lost. Each pchannel has up to 19 vchannels, and
/// each collection up to four.
fn measure_planning() -> Vec<Sample> {
    let collections = |number: usize| (0..number % 20).map(|shard| (number / 4 * 20 + shard) as i64).collect();
    let channels = (0..CHANNELS).map(|number| channel(number, collections(number))).collect();
    let mut view = ClusterView { nodes: (0..NODES).map(node).collect(), channels, now_ms: 0 };
    let settings = Settings::default();
    let started = Instant::now();
    let plan = VChannelFair.plan(&view, &settings);
    let first = started.elapsed();
    for (channel, planned) in view.channels.iter_mut().zip(plan.moves) {
        channel.owner = Some(planned.to);
    }
    view.nodes.remove(0);
    let started = Instant::now();
    let plan = VChannelFair.plan(&view, &settings);
    let next = started.elapsed();
    let note = format!("{} moves, cost {:.4}", plan.moves.len(), plan.cost_after);
    let ms = |elapsed: Duration| elapsed.as_secs_f64() * 1000.0;
    vec![Sample::new(FIRST_PLAN, ms(first)), Sample::new(NEXT_PLAN, ms(next)).with_note(&note)]
}

/// Plans for clusters that are small enough to try every layout. Returns the worst ratio of the plan's cost to the best
/// one.
fn measure_quality() -> Sample {
    let mut worst: f64 = 1.0;
    for seed in 0..SMALL_CLUSTERS {
        let shards = |number: u64| 0..(seed * 31 + number * 17) % 5;
        let collections = |number: u64| shards(number).map(|shard| ((seed + number * shard) % 6) as i64).collect();
        let channels = (0..SMALL_CHANNELS).map(|number| channel(number, collections(number as u64)));
        let weight = |id: i64| if (seed + id as u64).is_multiple_of(3) { 2.0 } else { 1.0 };
        let nodes = (0..SMALL_NODES).map(|id| NodeView { weight: weight(id), ..node(id) }).collect();
        let mut view = ClusterView { nodes, channels: channels.collect(), now_ms: 0 };
        let cost = VChannelFair.plan(&view, &Settings::default()).cost_after;
        let best = optimal_cost(&mut view, 0);
        if best > 0.0 {
            worst = worst.max(cost / best);
        }
    }
    Sample::new(QUALITY, worst).with_note(&format!("{SMALL_CLUSTERS} clusters"))
}

/// Returns the lowest cost of all layouts of the channels from `first` on.
fn optimal_cost(view: &mut ClusterView, first: usize) -> f64 {
    if first == view.channels.len() {
        let no_rebalance = Settings { allow_rebalance: false, ..Settings::default() };
        return VChannelFair.plan(view, &no_rebalance).cost_before;
    }
    let mut min_cost = f64::INFINITY;
    for node in 0..SMALL_NODES {
        view.channels[first].owner = Some(node);
        min_cost = min_cost.min(optimal_cost(view, first + 1));
    }
    min_cost
}

/// Measures the microseconds to place a collection with two shards. The note gives the time with a full scan.
fn measure_placement() -> Result<Sample> {
    let now = placement_us(Roost::APPLY_VERSION)?;
    let before = placement_us(FULL_SCAN_VERSION)?;
    Ok(Sample::new(PLACEMENT, now).with_note(&format!("{before:.0} us before pchannels were kept in order")))
}

fn placement_us(apply_version: u32) -> Result<f64> {
    let mut state = OfflineState::new(apply_version);
    let names: Vec<String> = (0..CHANNELS as u16).map(pchannel_name).collect();
    for chunk in names.chunks(MAX_PCHANNELS_ADDED) {
        state.apply(Command::PChannel(PChannelCommand::Add(AddPChannels { names: chunk.to_vec() })))?;
    }
    state.apply(Command::CreateCollection(collection("first")))?;
    let started = Instant::now();
    for number in 0..PLACEMENTS {
        state.apply(Command::CreateCollection(collection(&format!("c{number}"))))?;
    }
    Ok(started.elapsed().as_secs_f64() * 1e6 / f64::from(PLACEMENTS))
}
