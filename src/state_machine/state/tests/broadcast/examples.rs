//! Tests of the broadcast task lifecycle.

use super::*;
use crate::pb::messages::{BroadcastHeader, ResourceDomain};
use crate::pb::store::BroadcastState;
use crate::state::engine::limits::{MAX_BROADCAST_BYTES, MAX_PENDING_BROADCASTS, MAX_TOMBSTONES};
use crate::state::engine::tables::BROADCAST_TOTALS;
use crate::state::streaming::broadcast::message;
use crate::state::streaming::broadcast::{AbandonBroadcast, BeginBroadcasts, FinishBroadcast, SweepBroadcasts};

#[test]
fn a_task_lives_from_its_submission_to_its_sweep() {
    let mut world = World::default();
    let id = world.submit_task(submit(&["a", "b"], &collection("c")));
    let row = world.view().broadcasts().task(id).unwrap().unwrap();
    assert_eq!((row.state(), row.begun, row.unacked(), row.created_ms), (BroadcastState::Pending, false, 2, START_MS));
    // Tasks take a shared lock on the cluster unless they need an exclusive one.
    assert_eq!(world.count(0xC1), 3);
    assert_eq!(world.begin_tasks(&[id]), [id]);
    assert_eq!(world.broadcast(acked(id, &["b"], true)), BroadcastReply::Acked { left: Some(1) });
    assert_eq!(
        world.broadcast(BroadcastCommand::Finish(FinishBroadcast { id })),
        BroadcastReply::Finished { changed: false }
    );
    assert_eq!(
        world.broadcast(BroadcastCommand::Sweep(SweepBroadcasts { ids: vec![id] })),
        BroadcastReply::Swept { count: 0 }
    );
    assert_eq!(world.broadcast(acked(id, &["a", "b"], false)), BroadcastReply::Acked { left: Some(0) });
    assert!(world.view().broadcasts().task(id).unwrap().unwrap().is_pending());
    assert_eq!(
        world.broadcast(BroadcastCommand::Finish(FinishBroadcast { id })),
        BroadcastReply::Finished { changed: true }
    );
    let row = world.view().broadcasts().task(id).unwrap().unwrap();
    assert_eq!((row.state(), row.tombstone_ms), (BroadcastState::Tombstone, START_MS));
    assert_eq!((world.count(0xC1), world.count(0xC3)), (0, 0), "a tombstone carries and holds nothing");
    assert_eq!(world.broadcast(acked(id, &["a"], true)), BroadcastReply::Acked { left: Some(0) });
    assert_eq!(
        world.broadcast(BroadcastCommand::Sweep(SweepBroadcasts { ids: vec![id] })),
        BroadcastReply::Swept { count: 1 }
    );
    assert_eq!(world.broadcast(acked(id, &["a"], true)), BroadcastReply::Acked { left: None });
    assert_eq!([0xC0, 0xC1, 0xC2, 0xC3, 0xC4].map(|tag| world.count(tag)), [0; 5]);
    assert_eq!(world.view().broadcasts().totals().unwrap(), Default::default());
}

#[test]
fn the_last_acknowledgement_may_end_the_task() {
    let mut world = World::default();
    let id = world.submit_task(submit(&["a"], &[]));
    world.begin_tasks(&[id]);
    world.broadcast(acked(id, &["a"], true));
    assert_eq!(world.view().broadcasts().ids(BroadcastState::Tombstone, None, 9).unwrap(), [id]);
    assert!(world.view().broadcasts().ids(BroadcastState::Pending, None, 9).unwrap().is_empty());
}

#[test]
fn tasks_begin_in_raft_log_order() {
    let mut world = World::default();
    let first = world.submit_task(submit(&["a"], &collection("c")));
    let second = world.submit_task(submit(&["a"], &collection("c")));
    let elsewhere = world.submit_task(submit(&["a"], &collection("d")));
    let database = world.submit_task(submit(&["a"], &[ResourceKey::database("default", false)]));
    let cluster = world.submit_task(submit(&["a"], &[ResourceKey::cluster(false)]));
    let late = world.submit_task(submit(&["a"], &[]));
    let all = [first, second, elsewhere, database, cluster, late];
    assert_eq!(world.begin_tasks(&all), [first, elsewhere]);
    let waits = |world: &World, id| {
        let whole = world.view();
        let view = whole.broadcasts();
        view.blocked_by(&view.task(id).unwrap().unwrap()).unwrap()
    };
    assert_eq!(waits(&world, second), Some(first));
    assert_eq!(waits(&world, late), Some(cluster));
    let rejection = World { apply_version: 11, ..world.clone() }.run_rejected(command(acked(second, &["a"], true)));
    assert_eq!(rejection.reason(), format!("broadcast {second} has not begun: invalid parameter"));
    world.broadcast(acked(first, &["a"], true));
    assert_eq!(world.begin_tasks(&all), [second, elsewhere]);
    world.broadcast(acked(elsewhere, &["a"], true));
    assert_eq!(waits(&world, database), Some(second));
    world.broadcast(acked(second, &["a"], true));
    assert_eq!(world.begin_tasks(&all), [database]);
    world.broadcast(acked(database, &["a"], true));
    assert_eq!(world.begin_tasks(&all), [cluster]);
    world.broadcast(acked(cluster, &["a"], true));
    assert_eq!(world.begin_tasks(&all), [late]);
}

#[test]
fn only_tasks_that_have_not_begun_can_be_cancelled() {
    let mut world = World::default();
    let first = world.submit_task(submit(&["a"], &collection("c")));
    let second = world.submit_task(submit(&["a"], &collection("c")));
    world.begin_tasks(&[first]);
    assert_eq!(
        world.broadcast(BroadcastCommand::Abandon(AbandonBroadcast { id: first })),
        BroadcastReply::Abandoned { changed: false }
    );
    let before = world.count(0xC1);
    assert_eq!(
        world.broadcast(BroadcastCommand::Abandon(AbandonBroadcast { id: second })),
        BroadcastReply::Abandoned { changed: true }
    );
    assert_eq!(world.count(0xC1), before - 3);
    assert!(world.view().broadcasts().task(second).unwrap().is_none());
    assert_eq!(world.view().broadcasts().totals().unwrap().pending, 1);
}

#[test]
fn bad_submissions_leave_nothing() {
    let mut world = World::default();
    let before = world.data_rows();
    let long = "x".repeat(2000);
    let mut many = submit(&["a"], &[]);
    many.keys = (0..65).map(|n| ResourceKey::new(ResourceDomain::Privilege, n.to_string(), true)).collect();
    let big = SubmitBroadcast { payload: vec![0; MAX_BROADCAST_BYTES], ..submit(&["a"], &[]) };
    let some: Vec<String> = (0..1025).map(|n| format!("by-dev-rootcoord-dml_0_7v{n}")).collect();
    let consumed = SubmitBroadcast { vchannels: some, ack_sync_up: true, ..submit(&[], &[]) };
    let bad = [
        consumed,
        submit(&["by-dev-rootcoord-dml_16_7v0"], &[]),
        submit(&["a", "elsewhere_7v0"], &[]),
        submit(&[], &[]),
        submit(&["a", "a"], &[]),
        submit(&[""], &[]),
        submit(&[&long], &[]),
        submit(&["a"], &collection(&long)),
        many,
        big,
    ];
    for submit in bad {
        world.run_rejected(command(BroadcastCommand::Submit(submit)));
    }
    assert_eq!(world.data_rows().len(), before.len().max(2), "only the default database is there");
    let id = world.submit_task(submit(&["a"], &[]));
    world.begin_tasks(&[id]);
    world.run_rejected(command(acked(id, &["b"], true)));
    world.run_rejected(command(BroadcastCommand::Begin(BeginBroadcasts { ids: vec![1; 257] })));
    assert!(!world.view().broadcasts().task(id).unwrap().unwrap().channels[0].acked);
}

/// Sets the counts as after many tasks, which would take long to create.
fn set_totals(world: &mut World, totals: crate::pb::store::BroadcastTotals) {
    let mut txn = roost_machine::kv::Txn::new(&world.tables);
    BROADCAST_TOTALS.put(&mut txn, &(), &totals);
    let rows = txn.into_rows();
    world.tables.commit(rows);
}

#[test]
fn the_tables_do_not_grow_without_bound() {
    let mut world = World::default();
    let ids: Vec<i64> = ["a", "b", "c"].map(|name| world.submit_task(submit(&[name], &[]))).to_vec();
    let mut totals = world.view().broadcasts().totals().unwrap();
    world.begin_tasks(&ids);
    world.broadcast(acked(ids[1], &["b"], true));
    totals.pending = MAX_PENDING_BROADCASTS;
    totals.tombstones = MAX_TOMBSTONES;
    set_totals(&mut world, totals);
    let rejection = world.run_rejected(command(BroadcastCommand::Submit(submit(&["a"], &[]))));
    assert!(rejection.reason().contains("wait for streaming nodes"), "{}", rejection.reason());
    world.broadcast(acked(ids[0], &["a"], true));
    let remembered = |world: &World| world.view().broadcasts().ids(BroadcastState::Tombstone, None, 9).unwrap();
    assert_eq!(remembered(&world), [ids[0]], "what has just ended stays, though it is the oldest");
    world.broadcast(acked(ids[2], &["c"], true));
    assert_eq!(remembered(&world), [ids[2]]);
    assert_eq!(world.view().broadcasts().totals().unwrap().tombstones, MAX_TOMBSTONES);
}

#[test]
fn every_copy_names_its_broadcast_and_vchannel() {
    let mut world = World::default();
    let id = world.submit_task(submit(&["a", "b"], &collection("c")));
    let whole = world.view();
    let view = whole.broadcasts();
    let task = view.task(id).unwrap().unwrap();
    let carried = view.message(id).unwrap().unwrap();
    let original = message::MessageTemplate::new(&task, &carried);
    let copy = original.copy_for(&vchannel("b"));
    assert_eq!(copy, message::MessageTemplate::new(&task, &carried).copy_for(&vchannel("b")));
    assert_eq!((copy.payload.as_slice(), copy.properties["_t"].as_str()), ([1, 2, 3].as_slice(), "5"));
    assert_eq!(copy.properties[message::VCHANNEL], vchannel("b"));
    let added = message::VCHANNEL.len() + vchannel("b").len();
    let bytes: usize = copy.properties.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(original.copy_size(), copy.payload.len() + bytes - added);
    let header: BroadcastHeader = message::decode_header(&copy.properties[message::BROADCAST_HEADER]).unwrap();
    assert_eq!((header.broadcast_id, header.vchannels.len()), (id.unsigned_abs(), 2));
    assert_eq!(header.resource_keys.len(), 3);
}
