//! Tests of an import's segment size and disk quota check.

use roost_state_machine::state::{Ceiling, SetCeilings};

use super::*;

/// The size of the rows of one file in one shard.
const BYTES: i64 = 10 * ROWS;

#[tokio::test]
async fn segments_have_the_configured_size() {
    let mut solo = fixture().await;
    solo.settings.segment_bytes = (2 * BYTES).unsigned_abs();
    let leading = solo.spawn_leader(1);
    let _node = solo.add_node().await;
    let job = solo.submit_and_announce().await;
    solo.wait_for_stage(job, ImportStage::Building).await;
    let view = solo.raft.view().unwrap();
    let segments = view.segments().by_collection(solo.collection.id, None).unwrap();
    assert_eq!(segments.len(), 4, "each shard needs two for its three files");
    leading.abort();
}

#[tokio::test]
async fn two_jobs_do_not_get_the_same_disk_space() {
    let mut solo = fixture().await;
    let room_for_one = (FILES + 1) as f64 * BYTES as f64 / f64::from(1 << 20);
    solo.quota.protections.disk.collection = room_for_one.into();
    let leading = solo.spawn_leader(1);
    let (_, node) = solo.add_node().await;
    node.stalled_writes.store(true, Ordering::Relaxed);
    let first = solo.submit_and_announce().await;
    solo.wait_until("the first job writes", |_| node.count("Import") == 1).await;
    let second = solo.submit_and_announce().await;
    solo.wait_for_stage(second, ImportStage::Failed).await;
    assert!(solo.job(second).reason.contains("disk quota exceeded"));
    node.stalled_writes.store(false, Ordering::Relaxed);
    solo.finish(first).await;
    leading.abort();
}

#[tokio::test]
async fn imports_into_two_collections_share_the_ceiling_of_their_database() {
    for skips_quota in [false, true] {
        let mut solo = fixture_with(&["other"]).await;
        let amounts = vec![(Ceiling::Disk, Some(((FILES + 1) * BYTES).unsigned_abs()))];
        solo.run(SetCeilings { database: "default".into(), amounts, resource_groups: None }.into()).await;
        let leading = solo.spawn_leader(1);
        let (_, node) = solo.add_node().await;
        node.stalled_writes.store(true, Ordering::Relaxed);
        let first = solo.submit_and_announce().await;
        solo.wait_until("the first job writes", |_| node.count("Import") == 1).await;

        let database_id = solo.collection.database_id;
        solo.collection = solo.raft.view().unwrap().collection(database_id, "other").unwrap().unwrap();
        let partition = solo.raft.view().unwrap().partitions(solo.collection.id).unwrap()[0].id;
        let options = ["backup", "skip_disk_quota_check"].map(|key| (key.to_owned(), skips_quota.to_string())).into();
        let second = solo.submit_with(SubmitImport { options, ..submit(&solo.collection, &[partition]) }).await;
        solo.announce(second).await;
        solo.wait_for_stage(second, ImportStage::Failed).await;
        let expected = if skips_quota { "disk ceiling" } else { "disk quota exceeded" };
        assert!(solo.job(second).reason.contains(expected), "{:?}", solo.job(second));
        assert_eq!(solo.job(first).stage(), ImportStage::Writing);
        leading.abort();
    }
}
