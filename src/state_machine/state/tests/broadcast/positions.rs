//! Tests of the WAL positions that the catalog stores from broadcast acknowledgements.

use prost::Message;

use super::outbox::{assign_first_channel, enable};
use super::*;
use crate::pb::common::MessageId;
use crate::pb::etcd::api::PutRequest;
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::pb::streaming::AckedCheckpoint;
use crate::state::cluster::worker::SetWorkerPrefix;
use crate::state::data::segment::{SaveCheckpoints, SegmentCommand, WalPosition};
use crate::state::engine::tables::{CHECKPOINTS, PCHANNEL_ROWS};
use crate::state::keyspace::KeyspaceCommand;
use crate::state::keyspace::PutKey;
use crate::state::streaming::broadcast::AnnounceCollections;
use crate::state::streaming::pchannel::RecoveryCheckpoint;

/// Returns the checkpoint that a node returns for an append to RocksMQ.
pub(super) fn checkpoint(id: &str, time_tick: u64) -> Vec<u8> {
    let message_id = Some(MessageId { id: id.into(), wal_name: 1 });
    AckedCheckpoint { message_id, last_confirmed_message_id: None, time_tick }.encode_to_vec()
}

impl World {
    pub(super) fn begin_pending(&mut self, kind: MessageType) -> store::BroadcastTask {
        let tasks = self.view().broadcasts().tasks(None, usize::MAX).unwrap();
        let is_it = |task: &store::BroadcastTask| task.is_pending() && task.message_type == i32::from(kind);
        let task = tasks.into_iter().find(is_it).unwrap();
        self.begin_tasks(&[task.id]);
        task
    }

    pub(super) fn ack_with_checkpoints(&mut self, id: i64, checkpoints: Vec<(String, Vec<u8>)>) -> Vec<Event> {
        let ack = BroadcastCommand::Acked(AckBroadcast { id, checkpoints, finish: true });
        self.apply(&entry(START_MS, None, command(ack))).1
    }

    pub(super) fn row(&self, name: &str) -> store::Collection {
        self.view().collection(1, name).unwrap().unwrap()
    }
}

#[test]
fn a_collection_starts_at_its_create_message_in_the_wals() {
    // The task also goes to the control channel, and finishes after the upgrade.
    let mut world = World { apply_version: 9, ..World::default() };
    world.run(alloc(1));
    enable(&mut world);
    world.run(Command::CreateCollection(CreateCollection { shards: 2, ..create_collection("", "c") }));
    let task = world.begin_pending(MessageType::CreateCollection);
    let row = world.row("c");
    let [first, second] = [0, 1].map(|shard| row.vchannels[shard].clone());
    let control = task.channels[2].vchannel.clone();
    world.apply_version = 10;
    let events =
        world.ack_with_checkpoints(task.id, vec![(control, checkpoint("1", 3)), (first.clone(), checkpoint("f", 5))]);
    assert!(events.iter().any(|event| matches!(event, Event::CollectionAltered { .. })), "caches are invalidated");
    // A repeated acknowledgement by a node, and one at another position after a repeated append.
    world.ack_with_checkpoints(task.id, vec![(first.clone(), checkpoint("z", 9))]);
    world.ack_with_checkpoints(task.id, vec![(second.clone(), checkpoint("10", 6))]);
    let starts: Vec<_> = world
        .row("c")
        .start_positions
        .into_iter()
        .map(|start| (start.channel_name, start.msg_id, start.timestamp, start.wal_name))
        .collect();
    let place = |id: i64| id.to_le_bytes().to_vec();
    assert_eq!(starts, [(first.clone(), place(15), 5, 1), (second, place(36), 6, 1)]);
    let saved = CHECKPOINTS.get(&world.tables, &first).unwrap().unwrap().position.unwrap();
    assert_eq!((saved.msg_id, saved.timestamp), (place(15), 5));

    // On an idle WAL only the timestamp advances, and a flush waits for that.
    let name = row.pchannels[0].clone();
    let owned = store::PChannel { node: Some(store::StreamingNode::default()), ..store::PChannel::default() };
    let mut txn = roost_machine::kv::Txn::new(&world.tables);
    PCHANNEL_ROWS.put(&mut txn, &name, &owned);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    let later = WalPosition { message_id: place(15), group: String::new(), timestamp: 8, wal: 1 };
    let save = SaveCheckpoints { node: 0, positions: vec![(first.clone(), later)] };
    world.run(Command::Segment(SegmentCommand::Checkpoints(save)));
    assert_eq!(CHECKPOINTS.get(&world.tables, &first).unwrap().unwrap().position.unwrap().timestamp, 8);
}

#[test]
fn a_collection_may_begin_at_woodpeckers_first_message() {
    for (apply_version, starts) in [(9, 0), (10, 1)] {
        let mut world = World { apply_version, ..World::default() };
        world.run(alloc(1));
        enable(&mut world);
        world.run(Command::CreateCollection(CreateCollection { shards: 1, ..create_collection("", "c") }));
        let task = world.begin_pending(MessageType::CreateCollection);
        let wal_name = crate::pb::common::WalName::WoodPecker.into();
        let message_id = Some(MessageId { id: String::new(), wal_name });
        let first = AckedCheckpoint { message_id, last_confirmed_message_id: None, time_tick: 5 };
        let vchannel = world.row("c").vchannels[0].clone();
        world.ack_with_checkpoints(task.id, vec![(vchannel, first.encode_to_vec())]);
        assert_eq!(world.row("c").start_positions.len(), starts, "apply version {apply_version}");
    }
}

#[test]
fn a_changed_schema_applies_from_its_wal_position() {
    let mut world = World::default();
    world.run(alloc(1));
    world.run(Command::CreateCollection(CreateCollection { shards: 2, ..create_collection("", "c") }));
    enable(&mut world);
    world.run(alter("c", &[("k", "v")], &[]));
    let task = world.begin_pending(MessageType::AlterCollection);
    let before = world.row("c").updated_ts;
    let vchannel = |at: usize| task.channels[at].vchannel.clone();
    world.ack_with_checkpoints(
        task.id,
        vec![(vchannel(0), checkpoint("1", before + 7)), (vchannel(1), checkpoint("1", before + 5))],
    );
    assert_eq!(world.row("c").updated_ts, before + 7);
    world.ack_with_checkpoints(task.id, vec![(vchannel(1), checkpoint("2", before + 9))]);
    assert_eq!(world.row("c").updated_ts, before + 9, "a delegator takes the time of a second copy too");
    // Older apply versions ignored the positions.
    world.apply_version = 8;
    world.run(alter("c", &[("k", "w")], &[]));
    let task = world.begin_pending(MessageType::AlterCollection);
    world.ack_with_checkpoints(task.id, vec![(vchannel(0), checkpoint("1", before + 900))]);
    assert_eq!(world.row("c").updated_ts, before + 9);
}

#[test]
fn collections_older_than_the_first_node_are_announced_once() {
    let mut world = World::default();
    world.run(alloc(1));
    world.run(Command::CreateCollection(create_collection("", "c")));
    let id = world.row("c").id;
    let announce = |is_all| BroadcastCommand::Announce(AnnounceCollections { ids: vec![id, 99_999], is_all });
    assert_eq!(world.broadcast(announce(true)), BroadcastReply::Announced { count: 0 }, "no streaming node yet");
    assert!(!world.view().streaming().unwrap().announced);
    assign_first_channel(&mut world);
    assert_eq!(world.broadcast(announce(false)), BroadcastReply::Announced { count: 1 });
    assert_eq!(world.broadcast(announce(false)), BroadcastReply::Announced { count: 0 }, "already pending");
    let task = world.begin_pending(MessageType::CreateCollection);
    let all = task.channels.iter().map(|channel| (channel.vchannel.clone(), checkpoint("1", 5))).collect();
    world.ack_with_checkpoints(task.id, all);
    assert_eq!(world.broadcast(announce(true)), BroadcastReply::Announced { count: 0 }, "it has come");
    assert!(world.view().streaming().unwrap().announced);
}

#[test]
fn a_collection_that_a_node_knew_before_its_creation_begins_before_all_rows() {
    let created_tick = u64::MAX / 2;
    for (apply_version, has_recovery_state, start) in [(10, true, 35_i64), (11, true, 15), (11, false, 0)] {
        let mut world = World { apply_version, ..World::default() };
        world.run(alloc(1));
        world.run(Command::CreateCollection(CreateCollection { shards: 1, ..create_collection("", "c") }));
        assign_first_channel(&mut world);
        let row = world.row("c");
        if has_recovery_state {
            let key = format!("by-dev/meta/streamingnode-meta/wal/{}/consume-checkpoint", row.pchannels[0]).into();
            let message_id = Some(MessageId { id: "f".into(), wal_name: 1 });
            let value = RecoveryCheckpoint { message_id, time_tick: 7 }.encode_to_vec();
            let put = PutRequest { key, value, ..PutRequest::default() };
            world.run(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() })));
        }
        world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
        world.broadcast(BroadcastCommand::Announce(AnnounceCollections { ids: vec![row.id], is_all: true }));
        let task = world.begin_pending(MessageType::CreateCollection);
        world.ack_with_checkpoints(task.id, vec![(row.vchannels[0].clone(), checkpoint("z", created_tick))]);
        let saved = CHECKPOINTS.get(&world.tables, &row.vchannels[0]).unwrap().unwrap().position.unwrap();
        assert_eq!(saved.msg_id, start.to_le_bytes(), "apply version {apply_version}");
        assert_eq!(saved.timestamp < created_tick, apply_version == 11);
        assert_eq!(world.row("c").start_positions, [saved]);
    }
}

#[test]
fn a_notice_holds_up_no_change_of_its_collection() {
    for (apply_version, waits) in [(10, true), (11, false)] {
        let mut world = World { apply_version, ..World::default() };
        world.run(alloc(1));
        world.run(Command::CreateCollection(create_collection("", "c")));
        enable(&mut world);
        world.run(create_alias("", "a", "c"));
        world.run(alter("c", &[("k", "v")], &[]));
        let view = world.view();
        let [alteration] = &view.broadcasts().undelivered(world.row("c").id).unwrap()[..] else { panic!() };
        assert_eq!(view.broadcasts().blocked_by(alteration).unwrap().is_some(), waits);
    }
}
