//! Tests exporting a cluster that has collection snapshots.

use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::data::collection_snapshot::{CreateSnapshot, RestoreSnapshot, SnapshotCommand};
use roost_state_machine::state::testing::TS;
use roost_state_machine::state::{Command, DdlLimits, RegisterWorker, WorkerCommand};

use super::*;

#[test]
fn an_export_names_each_snapshot_and_waits_for_restores() {
    let (mut world, _) = run_import(&recorded());
    let node = RegisterWorker {
        request: "data".into(),
        role: WorkerRole::DataNode.into(),
        address: "10.0.0.1:21124".into(),
        version: "3.0.0".into(),
        hostname: String::new(),
        labels: Default::default(),
        capacity: None,
        ttl_s: 10,
    };
    let collection_id = COLLECTION;
    let name = "monday".to_owned();
    let create = CreateSnapshot { collection_id, name: name.clone(), description: String::new(), protection_ms: 0 };
    for command in [
        Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: ROOT.into() })),
        Command::Worker(WorkerCommand::Register(node)),
        Command::CollectionSnapshot(SnapshotCommand::Create(create)),
    ] {
        world.run(command).into_result().unwrap();
    }
    let (_, report) = run_export(&world);
    assert_mentions(&report.changed, "The snapshot monday of collection");
    assert_mentions(&report.discarded, "The snapshot monday of collection");
    assert!(!report.refusals.lines.iter().any(|line| line.contains("snapshot")), "{:#?}", report.refusals);

    let database = String::new();
    let new_name = "again".to_owned();
    let limits = DdlLimits::default();
    let restore = RestoreSnapshot { collection_id, name, database, new_name, ts: TS, limits };
    world.run(Command::CollectionSnapshot(SnapshotCommand::Restore(restore))).into_result().unwrap();
    assert_mentions(&run_export(&world).1.refusals, "The restore of a snapshot into again has not ended");
}
