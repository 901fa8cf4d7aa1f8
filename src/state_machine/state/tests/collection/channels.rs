//! Tests that new collections get the pchannels with the fewest vchannels.

use std::collections::BTreeMap;

use proptest::prelude::*;
use roost_machine::kv::Txn;

use super::*;
use crate::state::engine::tables;
use crate::state::streaming::pchannel::{AddPChannels, SetChannels};

fn add(world: &mut World, from: u16, to: u16) {
    let names = (from..to).map(pchannel_name).collect();
    let reply = world.run(Command::PChannel(PChannelCommand::Add(AddPChannels { names })));
    assert!(matches!(reply, Reply::PChannel(PChannelReply::Added { .. })), "{reply:?}");
}

fn create_sharded(world: &mut World, name: &str, shards: u32) -> Vec<String> {
    let command = CreateCollection { shards, ..create_collection("", name) };
    let reply = world.run(command);
    assert!(matches!(reply, Reply::CollectionCreated { existed: false, .. }), "{reply:?}");
    world.view().collection(1, name).unwrap().unwrap().pchannels
}

fn set_channels(world: &mut World, count: u16, topics: &[&str]) -> bool {
    let topics = topics.iter().map(ToString::to_string).collect();
    let reply = world.run(Command::PChannel(PChannelCommand::SetChannels(SetChannels { count, topics })));
    let Reply::PChannel(PChannelReply::Founded { changed }) = reply else { panic!("{reply:?}") };
    changed
}

#[test]
fn a_new_cluster_may_have_fewer_channels_and_then_fewer_shards() {
    let mut world = World::default();
    assert!(set_channels(&mut world, 2, &[]));
    for name in ["a", "b"] {
        assert_eq!(create_sharded(&mut world, name, 2), [pchannel_name(0), pchannel_name(1)]);
    }
    let three = CreateCollection { shards: 3, ..create_collection("", "c") };
    let refused = world.run_rejected(three).reason();
    assert!(refused.starts_with("shard num (3) exceeds max configuration (2)"), "{refused}");
    assert!(!set_channels(&mut world, 1, &[]) && !set_channels(&mut world, 2, &["t"]), "the channels are in use");
    add(&mut world, 0, 3);
    assert_eq!(create_sharded(&mut world, "c", 3)[0], pchannel_name(2));
}

#[test]
fn channels_have_the_names_of_topics_that_were_made_in_advance() {
    let mut world = World::default();
    for (count, topic) in [(0, "a"), (17, "a"), (16, "a_v"), (16, "a b")] {
        world.run_rejected(Command::PChannel(PChannelCommand::SetChannels(SetChannels {
            count,
            topics: vec![topic.into()],
        })));
    }
    assert!(set_channels(&mut world, 16, &["red", "green_1", "red"]));
    assert_eq!(create_sharded(&mut world, "a", 2), ["red", "green_1"]);
    world.run_rejected(Command::PChannel(PChannelCommand::Add(AddPChannels { names: vec![pchannel_name(0)] })));
    assert!(set_channels(&mut world, 16, &["blue", "red"]));
    world.run(Command::PChannel(PChannelCommand::Add(AddPChannels {
        names: ["red", "green_1", "blue"].map(Into::into).into(),
    })));
    assert_eq!(create_sharded(&mut world, "b", 3), ["blue", "red", "green_1"]);
    assert_eq!(world.view().streaming().unwrap().control_channel, "red");
}

/// Returns the order in the index.
fn order(world: &World) -> Vec<(u64, u16)> {
    let rows = tables::CHANNELS_BY_USAGE.page(&world.tables, &(), None, usize::MAX).unwrap();
    rows.into_iter().map(|(key, _)| key).collect()
}

/// Returns the pchannels that a collection gets. Since version 9, ties are broken by name.
fn least_used(world: &World, channels: u16, shards: u32) -> Vec<String> {
    let mut first = order_by_count(world, channels);
    if world.apply_version >= 9 {
        first.truncate(64);
        first.sort_by_key(|(count, number)| (*count, number.to_string()));
    }
    first.into_iter().take(shards as usize).map(|(_, number)| pchannel_name(number)).collect()
}

/// Returns the order by the counts.
fn order_by_count(world: &World, channels: u16) -> Vec<(u64, u16)> {
    let count = |number| (world.view().vchannel_count(&pchannel_name(number)).unwrap(), number);
    let mut all: Vec<(u64, u16)> = (0..channels).map(count).collect();
    all.sort_unstable();
    all
}

#[derive(Clone, Debug)]
enum Op {
    Create(u32),
    Drop(prop::sample::Index),
    /// Adds this many pchannels.
    Add(u16),
    /// Raises the apply version to the current one.
    Upgrade,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        5 => (1..6_u32).prop_map(Op::Create),
        3 => any::<prop::sample::Index>().prop_map(Op::Drop),
        1 => (1..5_u16).prop_map(Op::Add),
        1 => Just(Op::Upgrade),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn the_least_used_are_taken_before_and_after_an_upgrade(steps in prop::collection::vec(op(), 1..60)) {
        let mut world = World { apply_version: 8, ..World::default() };
        world.run(extend(START_MS));
        let mut channels = PCHANNELS;
        let mut live = BTreeMap::new();
        let mut next = 0;
        for op in steps {
            match op {
                Op::Create(shards) => {
                    next += 1;
                    let expected = least_used(&world, channels, shards);
                    let got = create_sharded(&mut world, &format!("c{next}"), shards);
                    prop_assert_eq!(&got, &expected);
                    live.insert(next, got);
                    prop_assert_eq!(order(&world), order_by_count(&world, channels));
                }
                Op::Drop(at) => {
                    let Some(number) = live.keys().nth(at.index(live.len().max(1))).copied() else { continue };
                    live.remove(&number);
                    world.run(drop_collection("", &format!("c{number}")));
                }
                Op::Add(more) => {
                    add(&mut world, 0, channels + more);
                    channels += more;
                }
                Op::Upgrade => world.apply_version = Roost::APPLY_VERSION,
            }
            let order = order(&world);
            let known = order.len() as u16;
            prop_assert_eq!(order, order_by_count(&world, known), "every count is where it belongs");
        }
    }
}

/// A collection costs as many rows as it has shards, however many pchannels exist.
#[test]
fn a_creation_reads_only_the_channels_it_takes() {
    let mut world = World::default();
    for from in (0..10_000).step_by(1000) {
        add(&mut world, from, from + 1000);
    }
    create_sharded(&mut world, "first", 2);
    // A creation that reads beyond the first rows of the index would fail.
    let mut txn = Txn::new(&world.tables);
    for number in 100..10_000_u16 {
        txn.put(roost_machine::kv::Space::STATE, tables::CHANNEL_USAGE.key(&number), b"damaged".to_vec());
    }
    let rows = txn.into_rows();
    world.tables.commit(rows);
    let placed = create_sharded(&mut world, "second", 16);
    assert_eq!(placed[..2], [pchannel_name(10), pchannel_name(11)]);
}

/// Deleted rows slow down every scan that starts before them, so scans start at the lowest possible entry.
#[test]
fn a_creation_reads_nothing_before_the_least_used_channel() {
    let mut world = World::default();
    for round in 0..3 {
        create_sharded(&mut world, &format!("all{round}"), PCHANNELS.into());
    }
    create_sharded(&mut world, "one", 1);
    let mut txn = Txn::new(&world.tables);
    for count in 0..3 {
        txn.put(roost_machine::kv::Space::STATE, tables::CHANNELS_BY_USAGE.key(&(count, 9)), b"damaged".to_vec());
    }
    let rows = txn.into_rows();
    world.tables.commit(rows);
    assert_eq!(create_sharded(&mut world, "next", 2), [pchannel_name(1), pchannel_name(10)]);
}
