//! Tests of the backup commands, their encoding, and the files that backups pin.

use prost::Message;
use roost_machine::kv::{MemTables, Txn};
use roost_machine::machine::{ApplyContext, Machine};

use super::*;
use crate::state::cluster::id;
use crate::state::engine::codec;
use crate::state::{Command, Entry, Reply, RewindClock, Roost};

#[derive(Default)]
struct Fixture {
    tables: MemTables,
}

impl Fixture {
    fn run(&mut self, at_ms: u64, command: BackupCommand) -> Reply {
        self.apply(at_ms, 10, Command::Backup(command))
    }

    fn apply(&mut self, at_ms: u64, apply_version: u32, command: Command) -> Reply {
        let entry = Entry { at_ms, request: None, principal: String::new(), source: String::new(), command };
        let context = ApplyContext { index: at_ms, term: 1, leader: 1, apply_version };
        let reply = self.write(|txn| Roost.apply(&context, &entry.encode().unwrap(), txn, &mut Vec::new()).unwrap());
        let rows = BACKUPS.page(&self.tables, &(), None, usize::MAX).unwrap();
        assert_eq!(self.registry().count as usize, rows.len());
        Reply::decode(&reply).unwrap()
    }

    fn write<T>(&mut self, change: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        let mut txn = Txn::new(&self.tables);
        let result = change(&mut txn);
        let rows = txn.into_rows();
        self.tables.commit(rows);
        result
    }

    fn begin(&mut self, at_ms: u64) -> store::Backup {
        let reply = self.run(at_ms, BackupCommand::Begin(BeginBackup { series: at_ms as u32 }));
        let Reply::Backup(BackupReply::Begun { name }) = reply else { panic!("{reply:?}") };
        BACKUPS.get(&self.tables, &name).unwrap().unwrap()
    }

    fn retain(&mut self, row: store::Backup) -> bool {
        let row = store::Backup { ended_ms: row.begun_ms + 1, ..row };
        self.run(row.ended_ms, BackupCommand::Keep(KeepBackup { backup: row.encode_to_vec() }))
            == Reply::Backup(BackupReply::Done)
    }

    fn registry(&self) -> store::BackupBook {
        registry(&self.tables).unwrap()
    }

    fn pins(&self) -> BackupPins {
        BackupPins::read(&self.tables).unwrap()
    }
}

#[test]
fn a_backup_from_the_future_protects_what_is_discarded_after_the_clock_went_back() {
    let mut fixture = Fixture::default();
    let first = fixture.begin(1000);
    fixture.retain(first);
    fixture.apply(900_000, 11, Command::Backup(BackupCommand::Request(RequestBackup)));
    let early = fixture.begin(900_000);
    let rewind = |to_ms| Command::RewindClock(RewindClock { to_ms });
    assert!(matches!(fixture.apply(999, 11, rewind(999)), Reply::Rejected(_)), "before the leap");
    assert_eq!(fixture.apply(5000, 11, rewind(5000)), Reply::ClockRewound { now_ms: 5000 });
    // The backup was in progress during the rewind, so its writer still has the wrong time.
    let row = store::Backup { next_id: 50, ended_ms: 900_001, ..early.clone() };
    fixture.apply(5001, 11, Command::Backup(BackupCommand::Keep(KeepBackup { backup: row.encode_to_vec() })));
    assert!(fixture.pins().pins_record(49, 6000));
    assert_eq!(fixture.registry().success_ms, 5000);

    // The manifest keeps the wrong time, and a restore must still take the later backup.
    let late = fixture.begin(7000);
    assert_eq!(late.begun_ms, 7000);
    let mut manifests = [early, late.clone()];
    sort_newest_first(&mut manifests);
    assert_eq!(manifests[0], late);
}

#[test]
fn a_backup_keeps_the_records_that_existed_at_its_snapshot() {
    let mut fixture = Fixture::default();
    let row = fixture.begin(1000);
    assert_eq!(row.name, "19700101T000001Z-000003e8-000001");
    assert!(fixture.pins().pins_record(i64::MAX, 1000), "the snapshot may still be taken");
    assert!(!fixture.pins().pins_record(5, 999));
    assert!(fixture.retain(store::Backup { next_id: 50, ..row.clone() }));
    let pins = fixture.pins();
    assert!(pins.pins_record(49, 1000) && pins.pins_record(49, u64::MAX));
    assert!(!pins.pins_record(50, 2000) && !pins.pins_record(49, 999));
    fixture.run(3000, BackupCommand::Remove(RemoveBackup { name: row.name }));
    assert!(!fixture.pins().pins_record(49, 1000));
}

#[test]
fn a_backup_keeps_files_that_may_lose_their_record() {
    let mut fixture = Fixture::default();
    let row = fixture.begin(1000);
    assert!(fixture.pins().pins_file("part_stats/1/2/v/8", 0) && !fixture.pins().pins_file("insert_log/1/2/3/0/4", 0));
    assert!(fixture.retain(store::Backup { open_ids: vec![3, 7], lists_open_ids: true, ..row }));
    let pins = fixture.pins();
    assert!(pins.pins_file("part_stats/1/2/v/7", 0) && pins.pins_file("stats_log/1/2/3/100/9", 0));
    assert!(!pins.pins_file("part_stats/1/2/v/8", 0) && !pins.pins_file("stats_log/1/2/4/100/9", 0));
}

#[test]
fn a_later_backup_keeps_what_its_ids_cover_whatever_the_times_say() {
    let mut fixture = Fixture::default();
    let later = store::Backup { later: true, begun_ms: 5000, ended_ms: 6000, next_id: 50, ..Default::default() };
    fixture.write(|txn| BACKUPS.put(txn, &later.name, &later));
    let pins = fixture.pins();
    let copied_ms = u64::MAX;
    assert!(pins.pins_record(49, 1000) && !pins.pins_record(50, 1000));
    assert!(pins.pins_file("insert_log/1/2/3/0/49", copied_ms) && !pins.pins_file("insert_log/1/2/3/0/50", copied_ms));
}

#[test]
fn an_interrupted_backup_is_given_up_and_its_request_stays() {
    let mut fixture = Fixture::default();
    assert_eq!(
        fixture.run(10, BackupCommand::Request(RequestBackup)),
        Reply::Backup(BackupReply::Requested { number: 1 })
    );
    let first = fixture.begin(1000);
    let second = fixture.begin(2000);
    assert!(!fixture.retain(first), "a deposed leader's backup does not count");
    assert_eq!((fixture.registry().wanted, fixture.registry().attempts), (1, 2));
    assert!(matches!(
        fixture.run(2000, BackupCommand::Remove(RemoveBackup { name: second.name.clone() })),
        Reply::Rejected(_)
    ));
    // This request came after the snapshot.
    fixture.run(2000, BackupCommand::Request(RequestBackup));
    assert!(fixture.retain(second));
    assert_eq!((fixture.registry().wanted, fixture.registry().success_ms), (3, 2000));
    fixture.begin(3000);
    fixture.run(3001, BackupCommand::Fail(FailBackup { reason: "full".into() }));
    let registry = fixture.registry();
    assert_eq!((registry.wanted, registry.failed_number, registry.failures, registry.count), (0, 3, 1, 1));
    assert!(matches!(fixture.run(3002, BackupCommand::Keep(KeepBackup { backup: vec![0xff] })), Reply::Rejected(_)));
}

#[test]
fn a_restored_cluster_inherits_backups_and_begins_its_own_series() {
    let mut fixture = Fixture::default();
    let older = fixture.begin(1000);
    assert!(fixture.retain(older.clone()));
    let restored = fixture.begin(2000);
    fixture.write(|txn| inherit(txn).unwrap());
    let names: Vec<String> = list_retained(&fixture.tables).unwrap().into_iter().map(|row| row.name).collect();
    assert_eq!(names, [restored.name.clone(), older.name.clone()]);
    assert!(fixture.pins().pins_record(id::next(&fixture.tables).unwrap() - 1, 2000));
    let name = "19700101T000003Z-000003e8-000003".to_owned();
    assert!(fixture.retain(store::Backup { name, begun_ms: 3000, later: true, ..store::Backup::default() }));
    assert!(fixture.pins().pins_file("insert_log/1/2/3/0/4", 2500));
    assert!(!fixture.pins().pins_file("insert_log/1/2/3/0/4", 3_600_000));
    let name = "19700101T000003Z-0000aaaa-000003".to_owned();
    assert!(!fixture.retain(store::Backup { name, begun_ms: 3000, ..store::Backup::default() }), "another cluster's");
    let own = fixture.begin(4096);
    assert_eq!((parse_name(&own.name), own.family.as_str()), (Some(("00001000", 3)), "000003e8"));
    fixture.run(5000, BackupCommand::Remove(RemoveBackup { name: restored.name }));
    assert_eq!(fixture.registry().ancestors["000003e8"], 2);
}

#[test]
fn a_name_cannot_be_a_path() {
    assert_eq!(parse_name("20260131T030000Z-5f3a09c1-000042"), Some(("5f3a09c1", 42)));
    for wrong in ["", "a-b-1", "../../../1T0000Z-5f3a09c1-1", "20260131T030000Z-5f3a09c1-1/..", "notes.txt"] {
        assert_eq!(parse_name(wrong), None, "{wrong}");
    }
}

#[test]
fn stored_bytes_are_pinned() {
    let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    for (command, golden) in [
        (BackupCommand::Request(RequestBackup), "011a00"),
        (BackupCommand::Begin(BeginBackup { series: 7 }), "011a0107"),
        (BackupCommand::Keep(KeepBackup { backup: vec![8, 9] }), "011a02020809"),
        (BackupCommand::Fail(FailBackup { reason: "r".into() }), "011a030172"),
        (BackupCommand::Remove(RemoveBackup { name: "n".into() }), "011a04016e"),
        (BackupCommand::Configure(ConfigureBackups { drop_tolerance_ms: 5 }), "011a0505"),
        (BackupCommand::Verified(RecordVerification { name: "n".into(), fault: "f".into() }), "011a06016e0166"),
        (BackupCommand::RecordCuts(RecordCuts { cuts: vec![("v".into(), 3)] }), "011a0701017603"),
        (BackupCommand::Reopen(ReopenCollection { collection_id: 1, ts: 3 }), "011a080203"),
    ] {
        assert_eq!(hex(codec::encode(&Command::Backup(command)).unwrap()), golden);
    }
    for (reply, golden) in [
        (BackupReply::Done, "011d00"),
        (BackupReply::Requested { number: 3 }, "011d0103"),
        (BackupReply::Begun { name: "n".into() }, "011d02016e"),
    ] {
        assert_eq!(hex(Reply::Backup(reply).encode().unwrap()), golden);
    }
    assert_eq!([hex(BACKUP_REGISTRY.key(&())), hex(BACKUPS.key(&"n".to_owned()))], ["0c", "0d6e"]);
    assert_eq!([hex(cuts::CUTS.key(&"v".to_owned())), hex(removals::REMOVALS.key(&1))], ["1876", "190000000000000001"]);
}

#[test]
fn a_row_has_no_field_that_an_older_member_would_drop() {
    for (apply_version, expected) in [(12, ""), (13, "late")] {
        let mut fixture = Fixture::default();
        let row = store::Backup { ended_ms: 1001, unflushed: "late".into(), ..fixture.begin(1000) };
        fixture.apply(
            1001,
            apply_version,
            Command::Backup(BackupCommand::Keep(KeepBackup { backup: row.encode_to_vec() })),
        );
        assert_eq!(list_retained(&fixture.tables).unwrap()[0].unflushed, expected);
        assert_eq!(fixture.registry().is_incomplete, !expected.is_empty());
    }
}
