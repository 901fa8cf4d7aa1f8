//! Tests bit rot. A corrupted disk must either be refused or read back intact, but never lose data silently.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use roost_raft::kv::{KeyRange, Space};
use roost_raft::storage::rocks::RocksBudget;
use roost_raft::types::{LogEntry, Vote};
use tempfile::TempDir;

use crate::support::{Op, Stores, block_on, copy_dir, entry, rocks, rocks_with_budget, segments, small_budget};

const ENTRIES: u64 = 60;
const TERM: u64 = 3;

fn test_entries() -> Vec<LogEntry> {
    (1..=ENTRIES).map(|index| entry(TERM, index, &Op::put(format!("key{index}"), vec![index as u8; 300]))).collect()
}

/// Where the entries of the log are stored.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Wal,
    Tables,
    Files,
}

/// Returns a disk with a vote and a fully acknowledged log.
fn populated_disk(place: Place) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    // The segments are small, so that the log has several.
    let write_buffer_bytes = if place == Place::Files { 64 << 10 } else { small_budget().write_buffer_bytes };
    let engine = rocks_with_budget(dir.path(), RocksBudget { write_buffer_bytes, ..small_budget() }).unwrap();
    let mut stores = Stores::open_unconverted(engine, dir.path()).unwrap();
    if place == Place::Files {
        stores.log.use_files();
    }
    let entries = test_entries();
    block_on(async {
        stores.log.save_vote(&Vote::new(TERM, 1)).await.unwrap();
        for batch in entries.chunks(4) {
            stores.log.blocking_append(batch.to_vec()).await.unwrap();
        }
        // Closing the database flushes applied rows, and with them those of the log.
        if place != Place::Wal {
            stores.apply(entries[..50].to_vec()).await.unwrap();
        }
    });
    drop(stores);
    dir
}

/// Opens `dir` and reads everything. `Ok` means that nothing is missing or changed.
fn open_and_read(dir: &Path) -> Result<(), String> {
    let mut stores = Stores::rocks(dir)?;
    let vote = block_on(stores.log.read_vote()).map_err(|e| e.to_string())?;
    let entries = block_on(stores.log.try_get_log_entries(0..ENTRIES + 1)).map_err(|e| e.to_string())?;
    assert_eq!(vote, Some(Vote::new(TERM, 1)), "the vote was lost silently");
    assert_eq!(entries, test_entries(), "the log was changed silently");
    Ok(())
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// Flips a bit at `steps` positions of each matching file, one at a time. Returns the flip count and all errors.
fn flip_everywhere(disk: &Path, extension: &str, steps: u64) -> (u64, Vec<String>) {
    let mut places = 0;
    let mut refusals = Vec::new();
    for original in files(disk, extension) {
        let size = fs::metadata(&original).unwrap().len();
        for step in 0..steps.min(size) {
            let scratch = tempfile::tempdir().unwrap();
            copy_dir(disk, scratch.path());
            let victim = scratch.path().join("db").join(original.file_name().unwrap());
            let mut bytes = fs::read(&victim).unwrap();
            bytes[(size * step / steps) as usize] ^= 0x10;
            fs::write(&victim, bytes).unwrap();
            places += 1;
            refusals.extend(open_and_read(scratch.path()).err());
        }
    }
    (places, refusals)
}

#[test]
fn a_flipped_bit_in_the_wal_is_refused() {
    let disk = populated_disk(Place::Wal);
    let (places, refusals) = flip_everywhere(disk.path(), "log", 60);
    assert!(places >= 60);
    let lost = refusals.iter().filter(|reason| reason.contains("has lost acknowledged data")).count();
    assert!(lost > 30, "of {places} flipped bits {lost} were recognised as a loss: {refusals:?}");
    assert!(refusals.iter().any(|reason| reason.contains("roostctl member replace")), "a refusal contains the remedy");
}

#[test]
fn a_flipped_bit_in_a_table_file_is_an_error_or_harmless() {
    let disk = populated_disk(Place::Tables);
    let (places, refusals) = flip_everywhere(disk.path(), "sst", 40);
    assert!(places >= 40 && !refusals.is_empty(), "{places} places, {} refusals", refusals.len());
}

#[test]
fn a_read_of_damaged_rows_is_recorded() {
    let disk = populated_disk(Place::Tables);
    let mut failed = 0;
    let mut remembered = 0;
    for table in files(disk.path(), "sst") {
        let sound = fs::read(&table).unwrap();
        for at in (0..sound.len()).step_by(sound.len().div_ceil(8)) {
            let scratch = tempfile::tempdir().unwrap();
            copy_dir(disk.path(), scratch.path());
            let mut bytes = sound.clone();
            bytes[at] ^= 0x10;
            fs::write(scratch.path().join("db").join(table.file_name().unwrap()), bytes).unwrap();
            // Any error that prevents opening the disk stops the node as well.
            let Ok(engine) = rocks(scratch.path()) else { continue };
            let view = engine.pin();
            let all = &mut |_: &[u8], _: &[u8]| Ok(ControlFlow::Continue(()));
            let read = Space::ALL.into_iter().try_for_each(|space| view.scan(space, KeyRange::ALL, false, all));
            failed += u32::from(read.is_err());
            remembered += u32::from(engine.damage().is_some());
        }
    }
    assert!(failed > 0);
    assert_eq!(failed, remembered);
}

#[test]
fn a_removed_wal_or_database_is_refused() {
    let disk = populated_disk(Place::Wal);
    let without_log = tempfile::tempdir().unwrap();
    copy_dir(disk.path(), without_log.path());
    for log in files(without_log.path(), "log") {
        fs::remove_file(log).unwrap();
    }
    assert!(open_and_read(without_log.path()).unwrap_err().contains("has lost acknowledged data"));
    let without_database = tempfile::tempdir().unwrap();
    fs::copy(disk.path().join("synced.mark"), without_database.path().join("synced.mark")).unwrap();
    let reason = open_and_read(without_database.path()).unwrap_err();
    assert!(reason.contains("vote of term 0") && reason.contains("vote of term 3"), "{reason}");
}

/// Damages each segment in turn, on a copy of the disk. Returns why each copy was refused.
fn damage_each_segment(damage: impl Fn(&Path)) -> Vec<String> {
    let disk = populated_disk(Place::Files);
    let count = segments(disk.path()).len();
    assert!(count > 3, "{count} segments");
    let refusal = |number: usize| {
        let scratch = tempfile::tempdir().unwrap();
        copy_dir(disk.path(), scratch.path());
        damage(&segments(scratch.path())[number]);
        let contents = || segments(scratch.path()).iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
        let damaged = contents();
        let reason = open_and_read(scratch.path()).unwrap_err();
        assert!(contents()[number..].first() == damaged[number..].first(), "the evidence is kept: {reason}");
        reason
    };
    (0..count).map(refusal).collect()
}

#[test]
fn a_flipped_bit_in_any_segment_is_noticed() {
    for at in [0, 5, 12, 1000] {
        let reasons = damage_each_segment(|path| {
            let mut bytes = fs::read(path).unwrap();
            bytes[at] ^= 0x10;
            fs::write(path, bytes).unwrap();
        });
        let (newest, older) = reasons.split_last().unwrap();
        assert!(older.iter().all(|reason| reason.contains("does not match its checksum")), "{older:?}");
        assert!(newest.contains("has lost acknowledged data"), "{newest}");
    }
}

#[test]
fn a_lost_or_shortened_segment_is_refused_at_the_start() {
    let lost = damage_each_segment(|path| fs::remove_file(path).unwrap());
    assert!(lost[0].contains("entries from 0 to") && lost[1].contains("the next file is missing"), "{lost:?}");
    let shortened = damage_each_segment(|path| fs::write(path, &fs::read(path).unwrap()[..1000]).unwrap());
    assert!(shortened[1].contains("has lost its end"), "{shortened:?}");
    for newest in [lost.last(), shortened.last()] {
        assert!(newest.unwrap().contains("has lost acknowledged data"), "{newest:?}");
    }
}

#[test]
fn a_disk_without_its_mark_is_refused() {
    let disk = populated_disk(Place::Wal);
    fs::write(disk.path().join("synced.mark"), [7; 56]).unwrap();
    assert!(open_and_read(disk.path()).unwrap_err().contains("synced.mark is missing or damaged"));
}

#[test]
fn a_lost_vote_alone_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    {
        let mut stores = Stores::rocks(dir.path()).unwrap();
        block_on(stores.log.save_vote(&Vote::new(TERM, 1))).unwrap();
    }
    let scratch = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), scratch.path());
    for wal in files(scratch.path(), "log") {
        fs::OpenOptions::new().write(true).open(wal).unwrap().set_len(0).unwrap();
    }
    let reason = Stores::rocks(scratch.path()).err().unwrap();
    assert!(reason.contains("has lost acknowledged data"), "{reason}");
}

#[test]
fn an_untouched_disk_opens() {
    for place in [Place::Wal, Place::Tables, Place::Files] {
        open_and_read(populated_disk(place).path()).unwrap();
    }
}
