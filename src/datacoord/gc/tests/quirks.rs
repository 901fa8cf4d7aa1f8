//! Tests GC runs and markers against the quirks of real object stores, and the memory use of a large scan.

use roost_platform::objects::testing::{MockBucket, StoreQuirk, with_every_store};
use roost_state_machine::pb::data::Binlog;
use roost_state_machine::state::data::garbage::RequestGc;

use super::*;

impl Fixture {
    async fn collect_in(&self, bucket: &MockBucket, dry: bool) -> GarbageRun {
        self.run(RequestGc { dry }).await;
        let begin = GcSchedule { interval_ms: 0, scan_interval_ms: 0 };
        let run = self.leader().propose(begin).await.unwrap().run;
        self.execute(run.unwrap(), StorageClient::connect(&bucket.settings).await.unwrap().with_list_retries())
            .await
            .unwrap()
    }

    fn orphan(&self, number: i64) -> String {
        format!("insert_log/{}/7/5/0/{number}", self.collection.id)
    }
}

#[tokio::test]
async fn a_run_deletes_dropped_segments_and_orphans_in_every_store() {
    with_every_store(async |bucket| {
        let env = Fixture::new().await;
        let habit = bucket.quirk;
        for id in [10, 20] {
            env.add(id, &[]).await;
            bucket.add(env.names(id));
        }
        env.drop_segment(20);
        bucket.add((1..=6).map(|number| env.orphan(number)));
        let run = env.collect_in(&bucket, false).await;
        assert_eq!((run.files, run.errors), (9, Vec::new()), "{habit:?}");
        let kept: Vec<String> = env.names(10).iter().map(|name| format!("files/{name}")).collect();
        assert_eq!(Vec::from_iter(bucket.files.lock().keys().cloned()), kept, "{habit:?}");
        let odd = if habit == StoreQuirk::HasInvalidKeys { (4 * SCAN_PREFIXES.len() as u64, 10) } else { (0, 0) };
        assert_eq!((run.odd_keys, run.odd_examples.len()), odd, "{habit:?}");
    })
    .await;
}

#[tokio::test]
async fn markers_are_renewed_found_and_dismissed_in_every_store() {
    with_every_store(async |bucket| {
        let env = Fixture::new().await;
        let habit = bucket.quirk;
        let store = StorageClient::connect(&bucket.settings).await.unwrap();
        let markers = Markers::new(&store, env.raft.as_ref(), &env.settings).unwrap();
        assert_eq!(markers.renew(Default::default()).await, Ok(()), "{habit:?}");
        bucket.add(["roost_clusters/other"]);
        assert!(markers.hold_reason().await.unwrap().unwrap().contains("roost_clusters/other"), "{habit:?}");
        assert_eq!(markers.delete_foreign(|_| Ok(())).await, Ok(()), "{habit:?}");
        assert_eq!(markers.hold_reason().await, Ok(None), "{habit:?}");
        assert!(MarkerHeartbeat::decode(&markers.read_own().await.unwrap()).is_some(), "{habit:?}");
    })
    .await;
}

/// Half of the objects are orphans, and the others have records. One recorded file is missing.
async fn fixture_with(objects: i64) -> (Fixture, Arc<MockBucket>) {
    let bucket = MockBucket::start(StoreQuirk::FullPages).await;
    let env = Fixture::new().await;
    for id in (10..).take(objects as usize / 200) {
        let (segment, mut files) = flushed(id, &env.collection, 10);
        files.binlogs[0].binlogs = (1..=98).map(|log_id| Binlog { log_id, ..Binlog::default() }).collect();
        env.raft.write(|txn| write(txn, &segment, &files));
        bucket.add(env.names(id));
    }
    bucket.files.lock().pop_first();
    bucket.add((1..=objects / 2).map(|number| env.orphan(number)));
    (env, bucket)
}

fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse().unwrap()
}

/// Uses dry runs, because deletions would free memory in the in-process bucket and skew the measurement.
#[tokio::test]
#[ignore = "it takes minutes, and measures the whole process"]
async fn a_million_objects_need_no_more_memory_than_a_hundred_thousand() {
    let sites = [(100_000, fixture_with(100_000).await), (1_000_000, fixture_with(1_000_000).await)];
    let mut peaks = vec![peak_kib()];
    for (objects, (env, bucket)) in &sites {
        let run = env.collect_in(bucket, true).await;
        assert_eq!((run.files, run.findings.unwrap().missing_files), (objects / 2, 1));
        peaks.push(peak_kib());
    }
    println!("KiB before the scans and after each: {peaks:?}");
    // Eight bytes for each recorded file would exceed this.
    assert!(peaks[2] < peaks[1] + 3 * 1024, "{peaks:?}");
}
