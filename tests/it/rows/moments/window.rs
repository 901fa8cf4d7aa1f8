//! One window limits restores and undrops, and keeps their files from garbage collection.

use roost::client::data::{Filter, RestoreCollectionRequest};

use super::{Moment, now_ms, start, wait_until_ms};
use crate::rows::TIMEOUT;
use crate::rows::life::{NAME, TestEnv};
use crate::rows::operator::items;
use crate::rows::storage_v3::{V2, delete_and_compact, rewrite};
use crate::support::eventually;

const HOUR_MS: u64 = 3_600_000;
const EARLIEST: &str = "the earliest moment is ";
const NO_WINDOW: &str = "config set object_storage.gc_drop_tolerance_ms=0";

/// Returns a moment whose rows only the inputs of compactions still have.
async fn compact_away(env: &mut TestEnv) -> Moment {
    env.insert(0..100, 0).await;
    let moment = env.mark().await;
    delete_and_compact(env, 0..90).await;
    rewrite(env, V2).await;
    moment
}

async fn collect_all_garbage(env: &mut TestEnv) {
    eventually("all garbage is gone", TIMEOUT, async || {
        // A dropped segment stays until its channel's checkpoint has passed it.
        env.flush().await;
        env.ctl("gc run --wait").await;
        env.garbage().await.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_restore_leaves_nothing_behind() {
    let mut env = start().await;
    env.insert(0..100, 0).await;
    let moment = env.mark().await;
    env.client().create("taken").await.unwrap();
    let at = |at_ms| Moment { at_ms, keys: [].into() }.request("copy");

    let reason = env.refused_restore(moment.request("taken")).await;
    assert!(reason.contains("taken"), "{reason}");
    let reason = env.refused_restore(at(now_ms() + HOUR_MS)).await;
    assert!(reason.contains("future"), "{reason}");
    let earliest_ms = env.history().await.earliest_ms;
    let reason = env.refused_restore(at(earliest_ms - 1)).await;
    assert!(reason.contains(&format!("{EARLIEST}{}", env.rfc3339(earliest_ms).await)), "{reason}");
    env.refused_restore(RestoreCollectionRequest { collection: "unknown".into(), ..moment.request("copy") }).await;
    env.refused_restore(RestoreCollectionRequest { moment: None, ..moment.request("copy") }).await;
    env.refused_restore(moment.request("not a name")).await;
    env.ctl("ceiling set default --history 1s").await;
    wait_until_ms(moment.at_ms + 1001).await;
    let reason = env.refused_restore(moment.request("copy")).await;
    assert!(reason.contains(EARLIEST), "{reason}");

    assert_eq!(env.client().names().await.unwrap(), [NAME, "taken"]);
    assert_eq!(env.restore_jobs().await, []);
    let listed = env.snapshots().await.list_collection_snapshots(Filter::default()).await.unwrap();
    assert_eq!(listed.into_inner().snapshots, []);
    // A hidden snapshot would keep its files.
    env.ctl(NO_WINDOW).await;
    delete_and_compact(&mut env, 0..90).await;
    rewrite(&mut env, V2).await;
    collect_all_garbage(&mut env).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_window_of_a_database_keeps_files_until_it_is_removed() {
    let mut env = start().await;
    env.ctl("ceiling set default --history 1h").await;
    env.ctl(NO_WINDOW).await;
    let moment = compact_away(&mut env).await;
    env.ctl("gc run --wait").await;
    assert_eq!(env.history().await.window_ms, HOUR_MS);
    let copy = env.check_moment(&moment, "copy").await;

    env.ctl("ceiling unset default history").await;
    collect_all_garbage(&mut env).await;
    assert_eq!(env.sim.keys(copy).await.unwrap().len(), moment.keys.len());
    env.check_files("the copy has its own").await;

    // A longer window does not bring back what was collected.
    env.ctl("ceiling set default --history 1h").await;
    let reason = env.refused_restore(moment.request("late")).await;
    assert!(reason.contains(EARLIEST), "{reason}");
    let earliest = Moment { at_ms: env.history().await.earliest_ms, keys: env.keys.clone() };
    env.check_moment(&earliest, "earliest").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_window_of_a_database_decides_how_long_an_undrop_is_possible() {
    let mut env = start().await;
    env.ctl("ceiling set default --history 1h").await;
    env.ctl(NO_WINDOW).await;
    let moment = compact_away(&mut env).await;
    env.ctl(&format!("collection drop {NAME}")).await;
    env.ctl("gc run --wait").await;
    env.ctl(&format!("--timeout 60 collection undrop {NAME}")).await;
    env.load().await;
    env.check_rows("undropped").await;
    env.check_moment(&moment, "before_the_drop").await;

    env.ctl("config unset object_storage.gc_drop_tolerance_ms").await;
    env.ctl("ceiling set default --history 1s").await;
    for name in [NAME, "before_the_drop"] {
        env.ctl(&format!("collection drop {name}")).await;
    }
    eventually("both are collected", TIMEOUT, async || {
        env.ctl("gc run --wait").await;
        items(&env.ctl("collection dropped").await["collections"]).is_empty().then_some(())
    })
    .await;
    env.cluster.ctl(&["collection", "undrop", NAME]).await.fails_with(1, "garbage collection has removed it");
    env.refused_restore(moment.request("late")).await;
    env.finish().await;
}
