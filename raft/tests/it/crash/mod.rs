//! Crashes a child process at every failpoint around durable writes, and then simulates a power loss.
//!
//! The child prints its attempts and acknowledgements. The parent opens the remaining files and checks them. All
//! acknowledged data must exist. The state must be a prefix of the log with the correct hash. An installed snapshot
//! must exist completely or not at all. A harness that cannot fail proves nothing, so one test uses a disk that ignores
//! syncs.

mod check;
mod child;
mod harness;
mod journal;

use check::{check_install, check_log};
use harness::{CrashedRun, run};

/// The hits at which a failpoint fires: the first ones, and later ones with more history.
const HITS: [u32; 5] = [1, 2, 4, 7, 11];

fn crash_at_each(scenario: &str, points: &[&str], hits: &[u32], check: impl Fn(&CrashedRun) -> Result<(), String>) {
    for point in points {
        for hit in hits {
            let spec = format!("{point}:{hit}");
            let crashed = run(scenario, &spec, &[]);
            assert!(crashed.aborted || *hit > 1, "{spec} never fired; output: {:?}", crashed.output);
            let after_power_loss = crashed.lose_power(|_| true);
            check(&crashed).unwrap_or_else(|reason| panic!("{spec}: {reason}; output: {:?}", crashed.output));
            check(&after_power_loss)
                .unwrap_or_else(|reason| panic!("{spec}, power lost: {reason}; output: {:?}", crashed.output));
        }
    }
}

#[test]
fn an_acknowledged_append_survives() {
    crash_at_each(
        "log",
        &["log.before_append", "log.after_append", "wal.before_sync", "wal.after_sync"],
        &HITS,
        check_log,
    );
}

#[test]
fn an_acknowledged_append_survives_as_a_row() {
    crash_at_each("rows", &["log.after_append", "wal.after_sync", "log.truncated"], &[1, 2], check_log);
}

#[test]
fn segments_begin_and_end_whole() {
    crash_at_each("log", &["log.segment_ended", "log.segment_started", "log.segment_removed"], &[1, 2], check_log);
}

fn lose_power_at_each_write(scenario: &str) {
    for write in 1.. {
        let crashed = run(scenario, "none", &[("ROOST_POWER_FAILS_AT", &write.to_string())]);
        for (disk, kind) in [(crashed.lose_power(|_| true), "lost"), (crashed.tear_writes(), "torn")] {
            check_log(&disk).unwrap_or_else(|reason| panic!("{write}, {kind}: {reason}; {:?}", crashed.output));
        }
        if !crashed.aborted {
            return assert!(write > 40, "the scenario has only {write} writes");
        }
    }
}

#[test]
fn the_power_fails_at_each_write_of_a_log_that_converts() {
    lose_power_at_each_write("convert");
}

#[test]
fn the_power_fails_at_each_write_into_the_padding() {
    lose_power_at_each_write("padded");
}

#[test]
fn the_power_fails_at_each_write_of_a_start() {
    for write in 1.. {
        let crashed = run("padded", "log.before_append:4", &[]).reopen_until_write(write);
        check_log(&crashed.lose_power(|_| true)).unwrap_or_else(|reason| panic!("{write}: {reason}"));
        if !crashed.aborted {
            return assert!(write > 3, "a start has only {write} writes");
        }
    }
}

/// After a failed sync the kernel shows bytes that it will never write.
#[test]
fn a_start_writes_again_only_what_was_not_acknowledged() {
    for (point, expected) in [("log.before_append:4", 0), ("log.segment_written:4", 1)] {
        let crashed = run("padded", point, &[]);
        let before = crashed.segment_writes();
        assert_eq!(crashed.run_again("reopen", "none").segment_writes() - before, expected, "{point}");
    }
}

#[test]
fn an_acknowledged_vote_survives() {
    crash_at_each("log", &["log.vote_written"], &[1, 2, 3], check_log);
}

#[test]
fn the_state_is_a_prefix_of_the_log_wherever_apply_dies() {
    crash_at_each("log", &["apply.before_write", "apply.after_write"], &HITS, check_log);
}

#[test]
fn a_purge_or_truncation_never_makes_the_disk_look_lossy() {
    crash_at_each("log", &["log.purged", "log.mark_lowered", "log.truncated"], &[1, 2], check_log);
}

#[test]
fn building_a_snapshot_may_die_anywhere() {
    crash_at_each("log", &["snapshot.built", "snapshot.chunk_written"], &[1, 2, 3], check_log);
}

#[test]
fn flushes_and_compactions_in_between_change_nothing() {
    let points = ["wal.before_sync", "wal.after_sync", "log.after_append", "apply.after_write", "log.purged"];
    for point in points {
        let hits: &[u32] = if point == "log.purged" { &[1, 9, 30] } else { &[1, 60, 150, 210] };
        crash_at_each("flush", &[point], hits, check_log);
    }
}

#[test]
fn a_snapshot_is_installed_completely_or_not_at_all() {
    crash_at_each(
        "install",
        &["install.marked", "install.cleared", "install.written", "install.synced"],
        &[1],
        check_install,
    );
    crash_at_each("install", &["install.chunk"], &[1, 2, 3], check_install);
    crash_at_each("install", &["none"], &[2], check_install);
}

#[test]
fn an_interrupted_installation_that_is_interrupted_again_still_finishes() {
    for (first, second) in [("install.marked", "install.cleared:1"), ("install.cleared", "install.chunk:2")] {
        let crashed = run("install", first, &[]);
        let again = crashed.run_again("reopen", second);
        assert!(again.aborted, "{second} never fired");
        check_install(&again).unwrap();
    }
}

#[test]
fn a_run_without_a_crash_is_complete() {
    let ended = run("log", "none", &[]);
    assert!(!ended.aborted && ended.output.last().is_some_and(|line| line == "done"), "{:?}", ended.output);
    check_log(&ended.lose_power(|_| true)).unwrap();
    check_log(&ended).unwrap();
}

#[test]
fn a_disk_that_ignores_syncs_is_detected() {
    let crashed = run("rows", "log.before_append:9", &[("ROOST_CRASH_LIE", "1")]);
    assert!(crashed.aborted);
    let everything_lost = crashed.lose_power(|_| true);
    let reason = check_log(&everything_lost).unwrap_err();
    assert!(reason.contains("acknowledged"), "{reason}");
    // If `synced.mark`, which records the synced log index, survives, the shortened log is refused on open.
    let log_lost = crashed.lose_power(|path| !path.ends_with("synced.mark"));
    let reason = check_log(&log_lost).unwrap_err();
    assert!(reason.contains("has lost acknowledged data"), "{reason}");
    // Unsynced data has not even reached the kernel, so it is lost with the process.
    let reason = check_log(&crashed).unwrap_err();
    assert!(reason.contains("has lost acknowledged data"), "{reason}");
}
