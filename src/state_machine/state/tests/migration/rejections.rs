//! Tests of the commands and records that an import rejects.

use prost::Message;

use super::*;
use crate::pb::migration::{Batch, Record};
use crate::state::cluster::migration::{FailMigration, FinishMigration, PrepareExport, VerifyMigration};
use crate::state::serving::CreateResourceGroup;
use crate::state::{GroupConfig, ServingCommand};

fn begin() -> BeginMigration {
    PreparedImport::new(ROOT, records()).begin
}

#[test]
fn only_an_empty_cluster_begins() {
    let group = ServingCommand::CreateGroup(CreateResourceGroup { name: "g".into(), config: GroupConfig::default() });
    let contents = [
        (Command::CreateCollection(create_collection("", "c")), "the collection c"),
        (create_database("d"), "the database d"),
        (Command::Serving(group), "the resource group g"),
        (put("app/key", "v"), "the key app/key of another client"),
        (put("by-dev/meta/root-coord/database/db-info/1", "v"), "root-coord/database/db-info/1 of another client"),
    ];
    for (command, text) in contents {
        let mut world = empty();
        world.run(command).into_result().unwrap();
        assert_rejected(&mut world, MigrationCommand::Begin(begin()), text);
    }
    let mut world = empty();
    world.register(registration("r", WorkerRole::QueryNode));
    assert_rejected(&mut world, MigrationCommand::Begin(begin()), "processes of Milvus are registered");
}

#[test]
fn users_roles_and_groups_of_a_finished_import_are_not_replaced() {
    use crate::pb::migration::{PrivilegeGroup, Role};
    let role = access_record::Kind::Role(Role { name: "r".into(), ..Default::default() });
    let group = access_record::Kind::Group(PrivilegeGroup { name: "g".into(), row: None });
    let [role, group] = [role, group].map(|kind| Subject::Access(AccessRecord { kind: Some(kind) }));
    for (record, text) in [(user("u"), "the user u"), (role, "the role r"), (group, "the privilege group g")] {
        let mut world = empty();
        import(&mut world, ROOT, vec![record]).unwrap();
        assert_rejected(&mut world, MigrationCommand::Begin(begin()), text);
    }
}

#[test]
fn a_beginning_needs_this_clusters_root_path_and_a_short_description() {
    let wrong = [
        (BeginMigration { root: "other".into(), ..begin() }, "this cluster's etcd.root_path is \"by-dev\""),
        (BeginMigration { root: String::new(), ..begin() }, "a root path has"),
        (BeginMigration { description: "two\nlines".into(), ..begin() }, "a description is one line"),
        (BeginMigration { description: "x".repeat(1 << 20), ..begin() }, "a description is one line"),
    ];
    for (begin, text) in wrong {
        assert_rejected(&mut empty(), MigrationCommand::Begin(begin), text);
    }
}

#[test]
fn commands_must_name_the_open_import_and_come_in_its_phase() {
    let (mut world, prepared) = after(0);
    let digest = prepared.begin.digest;
    let first = prepared.batches[0].clone();
    assert_rejected(&mut world, MigrationCommand::Add(first.clone()), "has not begun");
    let (mut world, _) = after(2);
    let other = MigrationDigest([1; 32]);
    let wrong = [
        (
            MigrationCommand::Begin(BeginMigration { digest: other, ..begin() }),
            "another import is open (a test; 1 of 3",
        ),
        (MigrationCommand::Add(AddBatch { digest: other, ..first.clone() }), "has not begun"),
        (MigrationCommand::Add(AddBatch { number: 3, ..first }), "none with the number 3"),
        (MigrationCommand::Verify(VerifyMigration { digest: other }), "has not begun"),
        (MigrationCommand::Verify(VerifyMigration { digest }), "batch 1 of 3 is missing"),
        (MigrationCommand::Finish(FinishMigration { digest }), "is not being verified"),
        (MigrationCommand::Fail(FailMigration { digest, problems: Vec::new() }), "is not being verified"),
        (MigrationCommand::PrepareExport(PrepareExport), "an import is open"),
    ];
    for (command, text) in wrong {
        assert_rejected(&mut world, command, text);
    }
}

#[test]
fn batches_of_other_keys_and_imports_without_counters_are_not_verified() {
    let (mut world, prepared) = after(3);
    let digest = prepared.begin.digest;
    run(&mut world, MigrationCommand::Add(AddBatch { digest, number: 2, batch: Vec::new() })).unwrap();
    assert_rejected(&mut world, MigrationCommand::Verify(VerifyMigration { digest }), "are not those of the import");

    let mut world = empty();
    let mut commands = PreparedImport::new(ROOT, vec![user("root")]).commands();
    let verify = commands.pop().unwrap();
    for command in commands {
        run(&mut world, command).unwrap();
    }
    assert_rejected(&mut world, verify, "has no counters");
}

#[test]
fn a_batch_with_a_bad_record_is_refused_whole() {
    let batch = |subject| {
        let records = [Some(database(200, "good")), Some(key("by-dev/good", "v")), subject];
        Batch { records: records.map(|subject| Record { subject }).to_vec() }.encode_to_vec()
    };
    let wrong = [
        (vec![0xff], "batch 1 does not decode"),
        (batch(None), "record 2 of batch 1 is refused: its kind is unknown"),
        (batch(Some(counters())), "has its counters already"),
        (batch(Some(database(200, "twice"))), "record 2 of batch 1 is refused"),
        (batch(Some(key("by-dev/good", "v"))), "by-dev/good exists already"),
        (batch(Some(key("", "v"))), "record 2 of batch 1 is refused"),
        (batch(Some(key("by-dev/meta/session/proxy-1", "{}"))), "is the session of a process"),
        (batch(Some(key("by-dev/meta/session/id", "x"))), "holds no number"),
        (batch(Some(key("roost/quarantine", "9"))), "is one of Roost's own"),
    ];
    let first = Batch { records: vec![Record { subject: Some(counters()) }] }.encode_to_vec();
    for (second, text) in wrong {
        let mut world = empty();
        let commands = PreparedImport::from_batches(ROOT, vec![first.clone(), second]).commands();
        for command in commands.iter().take(2) {
            run(&mut world, command.clone()).unwrap();
        }
        assert_rejected(&mut world, commands[2].clone(), text);
    }
}

#[test]
fn counters_that_leave_no_room_are_refused() {
    for (next_id, tso_bound_ms) in [(i64::MAX, 0), (0, u64::MAX)] {
        let error = import(&mut empty(), ROOT, vec![Subject::Counters(Counters { next_id, tso_bound_ms })]);
        assert!(error.unwrap_err().to_string().contains("is too high"));
    }
}
