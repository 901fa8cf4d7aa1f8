//! Attempts that are abandoned, and results that differ from the scan.

use std::collections::BTreeSet;

use super::*;

#[tokio::test]
async fn files_that_change_after_their_scan_fail_the_import() {
    for rows in [ROWS - 1, ROWS + 1] {
        let solo = fixture().await;
        let leading = solo.spawn_leader(1);
        let (_, node) = solo.add_node().await;
        node.written_rows.store(rows, Ordering::Relaxed);
        let job = solo.submit_and_announce().await;
        solo.wait_until("the rows are written", |solo| solo.job(job).tasks_left == 0).await;
        let reason = solo.job(job).reason;
        let written = 2 * FILES * rows;
        assert!(reason.starts_with(&format!("600 rows were counted, but {written} were written")), "{reason}");
        assert!(reason.contains("/import/a.json"), "{reason}");
        assert_eq!((solo.job(job).stage(), solo.visible_rows()), (ImportStage::Failed, 0));
        leading.abort();
    }
}

#[tokio::test]
async fn a_backup_reports_the_rows_that_were_written() {
    let solo = fixture().await;
    let leading = solo.spawn_leader(1);
    let (_, node) = solo.add_node().await;
    node.written_rows.store(ROWS / 2, Ordering::Relaxed);
    let options = vec![("backup".to_owned(), "true".to_owned())];
    let job = solo.submit_with(SubmitImport { options, ..submit(&solo.collection, &[solo.partition]) }).await;
    solo.wait_for_stage(solo.announce(job).await, ImportStage::Building).await;
    let view = solo.raft.view().unwrap();
    let response = progress::build_response(&view.imports(), &solo.job(job)).unwrap();
    assert_eq!((response.imported_rows, response.total_rows), (FILES * ROWS, 2 * FILES * ROWS));
    assert!(response.task_progresses.iter().all(|line| line.imported_rows == ROWS));
    leading.abort();
}

#[tokio::test]
async fn each_attempt_has_its_own_id_and_the_earlier_one_is_deleted() {
    let solo = fixture().await;
    let leading = solo.spawn_leader(1);
    let (_, node) = solo.add_node().await;
    node.drops_responses.store(true, Ordering::Relaxed);
    let job = solo.submit_and_announce().await;
    solo.wait_until("a second attempt", |_| node.count("PreImport") > 2).await;
    node.drops_responses.store(false, Ordering::Relaxed);
    solo.finish(job).await;
    let ids: Vec<i64> = node.accepted.lock().iter().map(|(_, id)| *id).collect();
    assert_eq!(BTreeSet::from_iter(&ids).len(), ids.len());
    solo.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;
    leading.abort();
}

#[tokio::test]
async fn an_attempt_ends_at_its_time_limit() {
    let mut solo = fixture().await;
    solo.settings.task_timeout_ms = 20;
    let leading = solo.spawn_leader(1);
    let (_, node) = solo.add_node().await;
    node.stalled_writes.store(true, Ordering::Relaxed);
    let job = solo.submit_and_announce().await;
    solo.wait_until("a second attempt", |_| node.count("Import") > 1).await;
    assert!(progress::failure_reason(&solo.job(job)).contains("compaction.task_timeout_ms"));
    node.stalled_writes.store(false, Ordering::Relaxed);
    solo.finish(job).await;
    leading.abort();
}
