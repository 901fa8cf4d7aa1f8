//! The history shows where a mistake began, and the preview what a restore would bring back.

use roost::client::data::restore_collection_request::Moment::AgoMs;
use roost::client::data::{HistoryEvent, RestoreCollectionRequest};

use super::{Moment, now_ms, start, wait_until_ms};
use crate::rows::life::NAME;
use crate::rows::storage_v3::delete_and_compact;

const DAY_MS: u64 = 86_400_000;
/// Deletes that are this far apart are not one burst.
const QUIET_MS: u64 = 2000;

fn kinds(events: &[HistoryEvent]) -> Vec<&str> {
    events.iter().map(|event| event.kind.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_leads_to_the_moment_before_a_burst_of_deletes() {
    let mut env = start().await;
    env.insert(0..1000, 0).await;
    env.delete(0..3).await;
    env.flush().await;
    wait_until_ms(now_ms() + QUIET_MS).await;
    let before = env.mark().await;
    env.delete(100..400).await;
    delete_and_compact(&mut env, 400..900).await;

    let history = env.history().await;
    assert_eq!((history.collection_id, history.window_ms), (env.collection_id, DAY_MS));
    assert_eq!(kinds(&history.events), ["deleted", "deleted", "created"], "{history:?}");
    let [burst, few, _] = &history.events[..] else { unreachable!() };
    assert_eq!((burst.rows, few.rows), (800, 3));
    assert!(before.at_ms <= burst.from_ms && burst.until_ms <= history.saved_until_ms, "{history:?}");
    env.check_moment(&Moment { at_ms: burst.before_ms, ..before }, "copy").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_says_what_would_return_and_creates_nothing() {
    let mut env = start().await;
    let partition_id = env.ensure_partition("part").await;
    env.insert(0..100, 0).await;
    env.insert(100..150, partition_id).await;
    env.delete(0..10).await;
    env.flush().await;
    let moment = env.mark().await;
    wait_until_ms(now_ms() + QUIET_MS).await;
    env.insert(200..300, 0).await;
    env.delete(10..40).await;
    env.drop_partition("part").await;

    let mut client = env.snapshots().await;
    let preview = client.preview_restore(moment.request("copy")).await.unwrap().into_inner();
    assert_eq!((preview.collection_id, preview.at_ms), (env.collection_id, moment.at_ms));
    assert_eq!([preview.fields, preview.partitions], [["id", "vector"], ["_default", "part"]]);
    assert_eq!(preview.indexes, ["vector"]);
    assert_eq!((preview.rows, preview.deletes), (150, 10));
    assert!(preview.segments >= 4 && preview.bytes > 0);
    assert_eq!(kinds(&preview.undone), ["partition dropped", "deleted"]);
    assert_eq!((preview.undone[0].detail.as_str(), preview.undone[1].rows), ("part", 30));

    let started_ms = now_ms();
    let ago_ms = started_ms - moment.at_ms;
    let request = RestoreCollectionRequest { moment: Some(AgoMs(ago_ms)), ..moment.request("copy") };
    let at_ms = client.preview_restore(request).await.unwrap().into_inner().at_ms;
    assert!((started_ms..=now_ms()).contains(&(at_ms + ago_ms)));
    assert_eq!(env.client().names().await.unwrap(), [NAME]);
    assert_eq!(env.restore_jobs().await, []);
    env.finish().await;
}
