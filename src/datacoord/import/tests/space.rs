//! The size of an import's segments, and its part of the disk quotas.

use super::*;

/// The size of the rows of one file in one shard.
const BYTES: i64 = 10 * ROWS;

#[tokio::test]
async fn segments_have_the_configured_size() {
    let mut solo = solo().await;
    solo.settings.segment_bytes = (2 * BYTES).unsigned_abs();
    let leading = solo.lead(1);
    let _node = solo.node().await;
    let job = solo.announced().await;
    solo.at(job, ImportStage::Building).await;
    let view = solo.replica.view().unwrap();
    let segments = view.segments().of_collection(solo.collection.id, None).unwrap();
    assert_eq!(segments.len(), 4, "each shard needs two for its three files");
    leading.abort();
}

#[tokio::test]
async fn two_jobs_do_not_get_the_same_disk_space() {
    let mut solo = solo().await;
    let room_for_one = (FILES + 1) as f64 * BYTES as f64 / f64::from(1 << 20);
    solo.quota.protections.disk.collection = room_for_one.into();
    let leading = solo.lead(1);
    let (_, node) = solo.node().await;
    node.slow_writes.store(true, Ordering::Relaxed);
    let first = solo.announced().await;
    solo.until("the first job writes", |_| node.count("Import") == 1).await;
    let second = solo.announced().await;
    solo.at(second, ImportStage::Failed).await;
    assert!(solo.job(second).reason.contains("disk quota exceeded"));
    node.slow_writes.store(false, Ordering::Relaxed);
    solo.finish(first).await;
    leading.abort();
}
