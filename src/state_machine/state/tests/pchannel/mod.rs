//! Tests of pchannels: examples, random steps compared with a model, and stored bytes.

mod examples;
mod golden;
mod model_test;

use crate::pb::store::{self, PChannelState, WorkerRole};
use crate::state::cluster::worker::{DeregisterWorker, SetWorkerPrefix};
use crate::state::cluster::worker::{RegisterWorker, WorkerCommand, WorkerReply};
use crate::state::streaming::pchannel::{AddPChannels, AssignPChannels, FinishAssignments, MarkUnavailable};
use crate::state::testing::*;
use crate::state::*;

fn run(world: &mut World, command: PChannelCommand) -> PChannelReply {
    match world.run(Command::PChannel(command)) {
        Reply::PChannel(reply) => reply,
        other => panic!("{other:?}"),
    }
}

/// Returns a world with a session prefix and the given number of pchannels.
fn world(channels: u16) -> World {
    let mut world = World::default();
    world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
    if channels > 0 {
        add(&mut world, channels);
    }
    world
}

fn add(world: &mut World, channels: u16) -> PChannelReply {
    run(world, PChannelCommand::Add(AddPChannels { names: (0..channels).map(pchannel_name).collect() }))
}

/// Registers a new node with this role and returns its id.
fn join(world: &mut World, role: WorkerRole) -> i64 {
    let number = world.index;
    let command = RegisterWorker {
        request: number.to_be_bytes().to_vec(),
        role: role.into(),
        address: format!("node-{number}:1"),
        version: "2.6.18".into(),
        hostname: String::new(),
        labels: Default::default(),
        capacity: None,
        ttl_s: 10,
    };
    match world.run(Command::Worker(WorkerCommand::Register(command))) {
        Reply::Worker(WorkerReply::Registered { server_id, .. }) => server_id,
        other => panic!("{other:?}"),
    }
}

fn leave(world: &mut World, id: i64) {
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id })));
}

fn assignment(number: u16, term: i64, node: i64) -> AssignPChannel {
    AssignPChannel { name: pchannel_name(number), term, node }
}

/// Returns the new term, or `None` if the assignment was skipped.
fn assign(world: &mut World, number: u16, term: i64, node: i64) -> Option<i64> {
    match run(world, PChannelCommand::Assign(AssignPChannels { assignments: vec![assignment(number, term, node)] })) {
        PChannelReply::Assigning { terms } => terms[0],
        other => panic!("{other:?}"),
    }
}

fn mark_assigned(world: &mut World, number: u16, term: i64) -> bool {
    run(world, PChannelCommand::AssignDone(FinishAssignments { accepted: vec![(pchannel_name(number), term)] }))
        == PChannelReply::Marked { count: 1 }
}

fn mark_unavailable(world: &mut World, number: u16, term: i64) -> bool {
    run(world, PChannelCommand::MarkUnavailable(MarkUnavailable { lost: vec![(pchannel_name(number), term)] }))
        == PChannelReply::Marked { count: 1 }
}

fn row(world: &World, number: u16) -> store::PChannel {
    world.view().pchannel(&pchannel_name(number)).unwrap().unwrap()
}

/// Returns the term, the node (0 for none) and the state.
fn status(world: &World, number: u16) -> (i64, i64, PChannelState) {
    let row = row(world, number);
    (row.term, row.node.as_ref().map_or(0, |node| node.server_id), row.state())
}

/// Returns (node, term) for each node that may still hold the pchannel.
fn holders(world: &World, number: u16) -> Vec<(i64, i64)> {
    let node = |past: store::PChannelTerm| (past.node.unwrap().server_id, past.term);
    row(world, number).histories.into_iter().map(node).collect()
}
