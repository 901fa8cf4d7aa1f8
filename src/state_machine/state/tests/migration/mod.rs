//! End-to-end tests of an import from Milvus. The `src/migration` crate tests the individual record types.

mod abort_and_ownership;
mod rejections;

use roost_machine::kv::Txn;

use super::golden;
use super::keyspace::support::put_command;
use super::worker::{ROOT, registration};
use crate::error::Rejection;
use crate::pb::etcd::api::PutRequest;
use crate::pb::migration::record::Subject;
use crate::pb::migration::{
    AccessRecord, CatalogueRecord, Counters, Import, Key, Phase, User, access_record, catalogue_record,
};
use crate::pb::store::{self, WorkerRole};
use crate::state::access::{AccessCommand, CreateRoot};
use crate::state::cluster::migration::{
    AbortMigration, AddBatch, BeginMigration, ClearMigration, FailMigration, FinishMigration, MigrationDigest,
    PrepareExport, VerifyMigration,
};
use crate::state::cluster::{journal, migration};
use crate::state::engine::{codec, tables};
use crate::state::testing::migration::{PreparedImport, import, run};
use crate::state::testing::*;
use crate::state::{Apply, Command, Event, MigrationCommand, Reply, check, keyspace};

const NEXT_ID: i64 = 1 << 58;
const BOUND_MS: u64 = 1_900_000_000_000;

fn counters() -> Subject {
    Subject::Counters(Counters { next_id: NEXT_ID, tso_bound_ms: BOUND_MS })
}

fn key(key: &str, value: &str) -> Subject {
    Subject::Key(Key { key: key.into(), value: value.into() })
}

fn database(id: i64, name: &str) -> Subject {
    let row = store::Database { id, name: name.into(), created_ts: 7 << 18, ..Default::default() };
    Subject::Catalogue(CatalogueRecord { kind: Some(catalogue_record::Kind::Database(row)) })
}

fn user(name: &str) -> Subject {
    let user = User { name: name.into(), password_hash: "imported".into(), ..Default::default() };
    Subject::Access(AccessRecord { kind: Some(access_record::Kind::User(user)) })
}

/// Returns the records of three batches.
fn records() -> Vec<Subject> {
    let mut records = vec![counters(), database(1, "default"), user("root"), key("woodpecker/version", "1")];
    records.extend((0..15).map(|number| database(200 + number, &format!("db{number}"))));
    records.extend((0..15).map(|number| key(&format!("by-dev/meta/streamingnode-meta/{number}"), "v")));
    records
}

fn put(key: &str, value: &str) -> Command {
    Command::Keyspace(put_command(&PutRequest { key: key.into(), value: value.into(), ..Default::default() }))
}

/// Returns an empty cluster that its leader has initialized.
fn empty() -> World {
    let mut world = World::with_workers();
    world.run(Command::Access(AccessCommand::CreateRoot(CreateRoot { password_hash: "own".into(), grants: vec![] })));
    world
}

/// Returns a cluster that has executed the first commands of an import.
fn after(commands: usize) -> (World, PreparedImport) {
    let mut world = empty();
    let prepared = PreparedImport::new(ROOT, records());
    for command in prepared.commands().into_iter().take(commands) {
        run(&mut world, command).unwrap();
    }
    (world, prepared)
}

fn row(world: &World) -> Import {
    migration::current(&world.tables).unwrap()
}

fn value(world: &World, key: &str) -> Option<String> {
    keyspace::get(&world.tables, key.as_bytes()).unwrap().map(|row| String::from_utf8(row.value).unwrap())
}

fn actions(world: &World, kind: &str) -> Vec<String> {
    let events = journal::page(&world.tables, 0, 100).unwrap();
    events.into_iter().filter(|event| event.kind == kind).map(|event| event.action).collect()
}

#[track_caller]
fn assert_consistent(world: &World) {
    assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
}

/// Asserts that the command is rejected with this text, and changes nothing.
#[track_caller]
fn assert_rejected(world: &mut World, command: MigrationCommand, text: &str) {
    let before = world.data_rows();
    let revisions = keyspace::revisions(&world.tables).unwrap().current;
    let reason = run(world, command).unwrap_err().to_string();
    assert!(reason.contains(text), "{reason}");
    assert!(world.data_rows() == before, "a rejected command has changed rows");
    assert_eq!(keyspace::revisions(&world.tables).unwrap().current, revisions);
}

#[test]
fn ids_and_timestamps_go_on_above_the_imported_ones() {
    let mut world = empty();
    import(&mut world, ROOT, records()).unwrap();
    let done = row(&world);
    assert_eq!((done.phase(), done.applied, done.records), (Phase::Done, 3, 34));
    assert_eq!(world.run(alloc(1)), Reply::IdsAllocated { first: NEXT_ID, count: 1 });
    assert_eq!(world.run(extend(1)), Reply::TsoExtended { bound_ms: BOUND_MS });
    assert_eq!(value(&world, "woodpecker/version").as_deref(), Some("1"));
    assert_eq!(actions(&world, journal::MIGRATION), ["began", "finished"]);
    assert_consistent(&world);
}

#[test]
fn counters_never_go_back() {
    let mut world = empty();
    world.run(alloc(1000));
    world.run(extend(START_MS + 5));
    world.run(put("by-dev/meta/session/id", "50"));
    let next_id = world.view().next_id().unwrap();
    let low = Subject::Counters(Counters { next_id: 200, tso_bound_ms: 1 });
    let mut higher = world.clone();
    import(&mut world, ROOT, vec![low, key("by-dev/meta/session/id", "9")]).unwrap();
    assert_eq!((world.view().next_id().unwrap(), world.view().tso_bound_ms().unwrap()), (next_id, START_MS + 5));
    assert_eq!(value(&world, "by-dev/meta/session/id").as_deref(), Some("50"));
    import(&mut higher, ROOT, vec![key("by-dev/meta/session/id", "100")]).unwrap();
    assert_eq!(higher.register(registration("r", WorkerRole::QueryNode)).0, 100);
}

/// Nodes remember a verified password by its generation, so the former password of root would still be accepted.
#[test]
fn imported_passwords_get_new_generations() {
    let mut world = empty();
    let root = |world: &World| world.view().access().user("root").unwrap().unwrap();
    let own = root(&world);
    import(&mut world, ROOT, records()).unwrap();
    assert_eq!(root(&world).password_hash, "imported");
    assert!(root(&world).generation > own.generation);
}

#[test]
fn imported_settings_are_the_clusters_unless_an_operator_has_set_them() {
    let mut world = empty();
    for name in ["kept", "same", "mqtype"] {
        world.run(put(&format!("by-dev/config/{name}"), "own"));
    }
    world.run(put("by-dev/meta/left", "over"));
    let setting = |(name, value): (&str, &str)| key(&format!("by-dev/config/{name}"), value);
    let settings = [("kept", "old"), ("same", "own"), ("mqtype", "kafka"), ("new", "old")];
    import(&mut world, ROOT, settings.map(setting).to_vec()).unwrap();
    let stored = crate::state::cluster::settings::read(&world.tables, ROOT).unwrap().values;
    let stored: Vec<String> = stored.iter().map(|value| format!("{}={}", value.name, value.text)).collect();
    assert_eq!(stored, ["kept=own", "same=own", "mqtype=kafka", "new=old"]);
    assert_eq!(row(&world).kept_settings, ["by-dev/config/kept"]);
    assert_eq!(actions(&world, journal::SETTING), ["set", "set", "set", "unset", "set", "set"]);
    assert_eq!(value(&world, "by-dev/meta/left"), None);
}

#[test]
fn any_command_may_be_repeated_or_come_early() {
    let (mut plain, prepared) = after(0);
    let mut repeating = plain.clone();
    let commands = prepared.commands();
    for (place, command) in commands.iter().enumerate() {
        run(&mut plain, command.clone()).unwrap();
        for again in commands.iter().take(place + 1) {
            run(&mut repeating, again.clone()).unwrap();
        }
        for early in prepared.batches.iter().skip(place + 1) {
            run(&mut repeating, MigrationCommand::Add(early.clone())).unwrap();
        }
        assert!(plain.data_rows() == repeating.data_rows(), "after {command}");
        assert_consistent(&plain);
    }
    run(&mut plain, MigrationCommand::Finish(FinishMigration { digest: prepared.begin.digest })).unwrap();
    plain.run(create_database("later"));
    let done = plain.data_rows();
    for again in commands {
        run(&mut plain, again).unwrap();
    }
    assert!(plain.data_rows() == done);
}

/// A node that replays its Raft log applies many entries in one transaction.
#[test]
fn a_replay_gives_the_same_rows() {
    let (mut single, prepared) = after(0);
    let mut replaying = single.clone();
    let mut commands = prepared.commands();
    commands.extend([MigrationCommand::Abort(AbortMigration), MigrationCommand::Clear(ClearMigration)]);
    commands.extend(prepared.commands());
    commands.push(MigrationCommand::Finish(FinishMigration { digest: prepared.begin.digest }));
    let entries: Vec<_> = commands.into_iter().map(|one| entry(START_MS, None, Command::Migration(one))).collect();
    let results: Vec<_> = entries.iter().map(|entry| single.apply(entry)).collect();
    assert_eq!(replaying.apply_batch(&entries), results);
    assert!(replaying.every_row() == single.every_row());
    assert_eq!(row(&single).phase(), Phase::Done);
    let waking = results.iter().map(|(_, events)| events).filter(|events| !events.is_empty());
    let resets: Vec<bool> = waking.map(|events| events.contains(&Event::MigrationChanged)).collect();
    assert_eq!(resets, [true; 4], "only the ends of an import wake subscribers");
}

#[test]
fn other_commands_are_rejected_while_an_import_is_open() {
    let settings = |milvus| {
        let own = vec![("a".to_owned(), Some("b".to_owned()))];
        Command::Settings(crate::state::cluster::settings::ChangeSettings {
            revision: 0,
            root: ROOT.into(),
            own,
            milvus,
        })
    };
    for steps in 1..=5 {
        let (mut world, _) = after(steps);
        let before = world.data_rows();
        for command in [create_database("d"), alloc(1), put("a", "b"), settings(vec![("c".into(), None)])] {
            assert!(matches!(world.run_rejected(command), Rejection::NotReady { .. }));
        }
        assert!(world.data_rows() == before);
        assert_eq!(world.run(extend(START_MS + 1)), Reply::TsoExtended { bound_ms: START_MS + 1 });
        assert_eq!(world.run(settings(Vec::new())), Reply::SettingsChanged);
    }
}

#[test]
fn the_checks_find_a_gate_that_disagrees_with_the_import() {
    let (mut world, _) = after(1);
    let mut txn = Txn::new(&world.tables);
    tables::MIGRATION.delete(&mut txn, &());
    let rows = txn.into_rows();
    world.tables.commit(rows);
    let findings = check::run(&world.tables, &|| false).unwrap().findings;
    assert_eq!(findings.iter().map(|finding| finding.table).next_back(), Some("clock"));
}

#[test]
fn stored_bytes() {
    let digest = MigrationDigest([7; 32]);
    let commands = [
        MigrationCommand::Begin(BeginMigration { digest, batches: 2, root: "r".into(), description: "d".into() }),
        MigrationCommand::Add(AddBatch { digest, number: 1, batch: b"secret".to_vec() }),
        MigrationCommand::Verify(VerifyMigration { digest }),
        MigrationCommand::Finish(FinishMigration { digest }),
        MigrationCommand::Fail(FailMigration { digest, problems: vec!["p".into()] }),
        MigrationCommand::Abort(AbortMigration),
        MigrationCommand::Clear(ClearMigration),
        MigrationCommand::PrepareExport(PrepareExport),
    ];
    assert_eq!(commands[1].to_string(), "add to migration 070707070707 batch=1 bytes=6");
    let encoded = |one: &MigrationCommand| (one.name(), codec::encode(&Command::Migration(one.clone())).unwrap());
    let mut found: Vec<_> = commands.iter().map(encoded).collect();
    found.push(("migrated", Reply::MigrationAck.encode().unwrap()));
    found.push(("key", tables::MIGRATION.key(&())));
    found.push(("former row", tables::REPLACED_ROWS.key(&vec![0x70, 0x61])));
    let hex = "07".repeat(32);
    let with_digest = [("00", "0201720164"), ("01", "0106736563726574"), ("02", ""), ("03", ""), ("04", "010170")];
    let mut pinned: Vec<String> = with_digest.iter().map(|(tag, rest)| format!("011c{tag}{hex}{rest}")).collect();
    pinned.extend(["011c05", "011c06", "011c07", "011f", "0a", "0b7061"].map(str::to_owned));
    let pinned: Vec<_> = found.iter().zip(&pinned).map(|((name, _), bytes)| (*name, bytes.as_str())).collect();
    golden::check(&found, &pinned);
}

#[test]
fn root_can_keep_the_password_that_it_had_in_roost() {
    for (apply_version, expected) in [(12, "imported"), (13, "own")] {
        let mut world = World { apply_version, ..empty() };
        let root =
            User { name: "root".into(), password_hash: "imported".into(), keeps_password: true, ..User::default() };
        let root = Subject::Access(AccessRecord { kind: Some(access_record::Kind::User(root)) });
        import(&mut world, ROOT, vec![counters(), root]).unwrap();
        assert_eq!(world.view().access().user("root").unwrap().unwrap().password_hash, expected);
    }
}
