//! Tests of backup scheduling, retention and storage in a local directory.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use prost::Message;
use roost_admin::SnapshotSource;
use roost_cluster::backup_store::{self, BackupStore, ReadError, newest, verify};
use roost_cluster::testing::SoloRaftNode;
use roost_state_machine::pb::store::{AccessRemoval, AccessRemovalPage, Backup, BackupBook, PChannel, PChannelState};

use super::retention::BackupCatalog;
use super::*;

const OWN: &str = "0000000a";
const ANCESTOR: &str = "0000000b";
const OTHER: &str = "0000000c";

fn backup(series: &str, number: u64) -> Backup {
    let name = format!("20260101T0000{number:02}Z-{series}-{number:06}");
    let family = "f".to_owned();
    Backup { name, family, begun_ms: number, ended_ms: number, pieces: 1, ..Backup::default() }
}

/// A cluster that was restored from backup 3, and has made 5 and 6.
fn catalog() -> BackupCatalog {
    let ancestors = [(ANCESTOR.to_owned(), 1)].into();
    let book = BackupBook { series: OWN.into(), ancestors, number: 7, success_ms: 6, ..BackupBook::default() };
    let kept = vec![backup(OWN, 6), backup(OWN, 5), backup(ANCESTOR, 3), backup(ANCESTOR, 2)];
    BackupCatalog { state: book, retained: kept, is_gc_held: false, ..BackupCatalog::default() }
}

#[test]
fn oldest_backups_are_removed_unless_the_original_cluster_owns_them() {
    let mut catalog = catalog();
    let names = |backups: &[Backup]| backups.iter().map(|backup| backup.name.clone()).collect::<Vec<_>>();
    assert_eq!(catalog.excess(1), names(&[backup(ANCESTOR, 2), backup(ANCESTOR, 3), backup(OWN, 5)]));
    assert!(catalog.excess(4).is_empty());
    catalog.is_gc_held = true;
    assert_eq!(catalog.excess(1), names(&[backup(OWN, 5)]));
}

#[test]
fn incomplete_and_damaged_backups_do_not_displace_the_last_sound_one() {
    let mut catalog = catalog();
    catalog.retained[0].unflushed = "late".into();
    catalog.retained[1].fault = "torn".into();
    assert_eq!(catalog.excess(1), [backup(ANCESTOR, 2).name, backup(OWN, 5).name]);
}

#[test]
fn an_incomplete_backup_is_repeated_when_all_channels_have_returned() {
    let channel = |state: PChannelState, last_assigned_ms| PChannel {
        state: state.into(),
        last_assigned_ms,
        ..PChannel::default()
    };
    let returned = channel(PChannelState::Assigned, 20);
    assert!(task::have_channels_returned(std::slice::from_ref(&returned), 10));
    assert!(!task::have_channels_returned(std::slice::from_ref(&returned), 30));
    assert!(!task::have_channels_returned(&[returned, channel(PChannelState::Assigning, 5)], 10));
}

#[tokio::test]
async fn a_restore_takes_the_removals_of_successors_but_not_of_rehearsals() {
    let home = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.backup.url = Some(home.path().display().to_string());
    let store = BackupStore::open(&config).await.unwrap();
    let removal = |index, at_ms| AccessRemoval { index, at_ms, ..AccessRemoval::default() };
    for (family, series, removals) in [
        ("f", OWN, vec![removal(10, 1), removal(11, 2)]),
        ("f", OTHER, vec![removal(90, 50), removal(91, 150)]),
        ("g", ANCESTOR, vec![removal(92, 200)]),
    ] {
        let page = AccessRemovalPage { family: family.into(), series: series.into(), removals };
        store.write(&backup_store::removals_file(series, 0), page.encode_to_vec()).await.unwrap();
    }
    store.write(&format!("{OWN}.owner"), br#"{"written_ms": 100}"#.to_vec()).await.unwrap();
    let restored = Backup { index: 10, ..backup(OWN, 1) };
    assert_eq!(store.removals_after(&restored).await.unwrap(), [removal(11, 2), removal(91, 150)]);
    store.delete_old_removals("f", 60).await.unwrap();
    assert_eq!(store.removals_after(&restored).await.unwrap(), [removal(91, 150)]);
}

#[test]
fn files_of_other_clusters_are_never_orphans() {
    let mut catalog = catalog();
    catalog.state.writing = backup(OWN, 7).name;
    let file = |series, number, end| format!("{}.{end}", backup(series, number).name);
    let own = [file(OWN, 4, "json"), file(OWN, 4, "000000.part"), file(OWN, 4, "000001.partial")];
    let inherited = [file(ANCESTOR, 1, "json"), file(ANCESTOR, 9, "000000.part")];
    let needed = [
        file(OWN, 5, "json"),
        file(OWN, 7, "000000.part"),
        file(ANCESTOR, 2, "json"),
        file(ANCESTOR, 8, "json"),
        file(OTHER, 1, "000000.part"),
        "notes.txt".to_owned(),
    ];
    let files: BTreeSet<String> = [&own[..], &inherited, &needed].concat().into_iter().collect();
    assert_eq!(catalog.orphan_files(&files), [&inherited[0], &own[0], &own[1], &own[2], &inherited[1]]);
    catalog.is_gc_held = true;
    assert_eq!(catalog.orphan_files(&files), Vec::from_iter(&own));
}

#[test]
fn only_later_backups_of_an_ancestor_are_adopted() {
    let mut catalog = catalog();
    assert_eq!(catalog.record_to_adopt(backup(ANCESTOR, 4)), Some(Backup { later: true, ..backup(ANCESTOR, 4) }));
    for known_or_foreign in [backup(ANCESTOR, 1), backup(ANCESTOR, 3), backup(OTHER, 9)] {
        assert_eq!(catalog.record_to_adopt(known_or_foreign), None);
    }
    catalog.state.family = "family".to_owned();
    let of_recovery = Backup { family: "family".to_owned(), begun_ms: u64::MAX, ..backup(OTHER, 9) };
    assert_eq!(catalog.record_to_adopt(of_recovery.clone()), Some(Backup { later: true, ..of_recovery }));
    catalog.retained[2].pieces = 0;
    assert_eq!(catalog.record_to_adopt(backup(ANCESTOR, 3)), Some(backup(ANCESTOR, 3)));
}

#[test]
fn the_newest_backup_is_not_guessed_among_clusters() {
    assert_eq!(newest(&catalog().retained), Ok(&backup(OWN, 6)));
    let side_by_side = [backup(OWN, 6), backup(ANCESTOR, 5), backup(OWN, 4)];
    let strangers = [backup(OWN, 6), Backup { family: "g".into(), ..backup(OTHER, 1) }];
    let trial_of_an_old_one = [backup(OWN, 2), backup(ANCESTOR, 5), backup(ANCESTOR, 1)];
    for backups in [&side_by_side[..], &strangers, &trial_of_an_old_one] {
        assert!(newest(backups).unwrap_err().contains("different clusters"));
    }
    assert!(newest(&[]).is_err());
}

#[test]
fn a_backup_is_due_by_schedule_or_request_and_later_overdue() {
    const HOUR_MS: u64 = 3_600_000;
    let hourly = BackupSchedule::Every(Duration::from_millis(HOUR_MS));
    let is_due = |book: &BackupBook, now_ms| task::is_due(book, Some(&hourly), now_ms);
    let new = BackupBook::default();
    assert!(is_due(&new, 1) && !task::is_due(&new, None, 1));
    assert!(task::is_due(&BackupBook { wanted: 1, ..new.clone() }, None, 1));
    let good = BackupBook { first_ms: 1, success_ms: HOUR_MS, ..new };
    assert!(!is_due(&good, 2 * HOUR_MS - 1) && is_due(&good, 2 * HOUR_MS));
    let failed = BackupBook { failure: "full".into(), failed_ms: 2 * HOUR_MS, ..good.clone() };
    assert!(!is_due(&failed, 2 * HOUR_MS + 1000) && is_due(&failed, 2 * HOUR_MS + 300_000));
    let never = BackupBook { success_ms: 0, failures: 2, ..failed };
    assert!(!is_due(&never, 2 * HOUR_MS + 9000) && is_due(&never, 2 * HOUR_MS + 10_000));
    assert_eq!(status::overdue_minutes(&good, &hourly, 3 * HOUR_MS), None);
    assert_eq!(status::overdue_minutes(&good, &hourly, 4 * HOUR_MS), Some(120));
}

#[tokio::test]
async fn pieces_are_joined_and_checked() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("new/backups");
    let mut config = Config::default();
    config.backup.url = Some(folder.display().to_string());
    let store = BackupStore::open(&config).await.unwrap();
    assert_eq!(store.backups().await.unwrap(), (vec![], vec![]));
    let content = b"seven b".repeat(700_000);
    let written = content.clone();
    let source = SnapshotSource { begin: Default::default(), write: Box::new(move |out| out.write_all(&written)) };
    let row = write::upload(&store, Backup { pieces: 0, ..backup(OWN, 1) }, source).await.unwrap();
    assert!(row.pieces == 2 && store.backups().await.unwrap().0.is_empty(), "pieces alone are no backup");
    store.publish(&row).await.unwrap();
    assert_eq!(store.backups().await.unwrap().0, std::slice::from_ref(&row));
    store.download(&row, &home.path().join("whole")).await.unwrap();
    assert!(std::fs::read(home.path().join("whole")).unwrap() == content);

    let piece = folder.join(backup_store::part_file(&row.name, 1));
    assert_eq!(piece.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::write(&piece, "other").unwrap();
    let changed = store.download(&row, &home.path().join("changed")).await;
    assert!(matches!(changed, Err(ReadError::Damaged(reason)) if reason.contains("damaged")));
    std::fs::remove_file(&piece).unwrap();
    let short = store.download(&row, &home.path().join("short")).await;
    assert!(matches!(short, Err(ReadError::Damaged(reason)) if reason.contains("missing")));
    std::fs::write(folder.join(backup_store::manifest_file(&row.name)), "{").unwrap();
    assert_eq!(store.backups().await.unwrap().1.len(), 1);

    config.storage.min_free_bytes = u64::MAX;
    let scratch = ScratchDir::new(home.path().join(SCRATCH_DIR), None).unwrap();
    let without_space = verify(&config, &store, &row, scratch).await;
    assert!(matches!(without_space, Err(ReadError::Inconclusive(reason)) if reason.contains("free bytes")));
    assert!(!home.path().join(SCRATCH_DIR).exists());
}

#[tokio::test]
async fn a_node_for_development_lacks_no_backups() {
    let are_lacking = |dev| {
        let config = Config { dev, ..Config::default() };
        BackupService::new(&NodeServices::new(SoloRaftNode::new(), &config, 1), &config).lacks_backups().unwrap()
    };
    assert_eq!([false, true].map(are_lacking), [true, false]);
}
