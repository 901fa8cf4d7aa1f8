//! Tests which referenced files a scan reports as missing.

use roost_state_machine::state::SegmentCommand;
use roost_state_machine::state::data::collection_snapshot::{CreateSnapshot, DropSnapshot};
use roost_state_machine::state::data::garbage::ScanFindings;
use roost_state_machine::state::data::segment::{DropChannel, SetSegmentState};
use roost_state_machine::state::testing::imports::register_milvus3_node;
use roost_state_machine::state::testing::{World, drop_collection};

use super::*;
use crate::gc::missing::ExpectedFiles;

const SEGMENT: i64 = 5000;

fn with_segment() -> (World, rows::Collection) {
    let mut world = World::default();
    register_milvus3_node(&mut world);
    let reply = world.run(Command::CreateCollection(create_collection("", "c")));
    let Reply::CollectionCreated { collection_id, .. } = reply else { panic!("{reply:?}") };
    let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
    let partition_id = world.view().partitions(collection_id).unwrap()[0].id;
    let (segment, files) = flushed(SEGMENT, &collection, 10);
    let mut txn = Txn::new(&world.tables);
    write(&mut txn, &rows::Segment { partition_id, sorted: true, invisible: false, ..segment }, &files);
    for vchannel in &collection.vchannels {
        let position =
            MsgPosition { channel_name: vchannel.clone(), msg_id: vec![1], timestamp: 1 << 62, ..Default::default() };
        CHECKPOINTS.put(&mut txn, vchannel, &rows::Checkpoint { position: Some(position) });
    }
    let written = txn.into_rows();
    world.tables.commit(written);
    (world, collection)
}

/// Returns what a scan of an empty store finds.
fn scan(world: &World) -> (u64, String) {
    let mut findings = ScanFindings::default();
    ExpectedFiles::read(&world.tables, std::env::temp_dir()).unwrap().report(&world.tables, &mut findings).unwrap();
    (findings.missing_files, findings.incomplete_collections.join(", "))
}

#[test]
fn a_snapshot_needs_the_files_of_a_dropped_segment() {
    let (mut world, collection) = with_segment();
    let (files, _) = scan(&world);
    let create =
        CreateSnapshot { collection_id: collection.id, name: "s".into(), description: String::new(), protection_ms: 0 };
    world.run(create);
    assert_eq!(scan(&world), (files, "default.c, default.c (snapshot s)".to_owned()));
    let dropped = SetSegmentState { segments: vec![SEGMENT], state: SegmentState::Dropped.into() };
    world.run(Command::Segment(SegmentCommand::SetState(dropped)));
    assert_eq!(scan(&world), (files, "default.c (snapshot s)".to_owned()));
    world.run(DropSnapshot { collection_id: collection.id, name: "s".into() });
    assert_eq!(scan(&world), (0, String::new()));
}

#[test]
fn missing_files_of_a_dropped_collection_are_reported_without_a_hold() {
    let (mut world, collection) = with_segment();
    let (files, _) = scan(&world);
    world.run(drop_collection("", "c"));
    world.run(Command::Segment(SegmentCommand::DropChannel(DropChannel { vchannel: collection.vchannels[0].clone() })));
    assert_eq!(scan(&world), (0, format!("default.c (dropped; {files} files needed for an undrop are missing)")));
}
