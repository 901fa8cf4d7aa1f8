//! Tests restores of a collection to an earlier moment. Each must have exactly the rows that a search had then.
//!
//! - `writes`: wrong deletes, upserts, imports and truncations; `drops`: what was dropped or renamed since;
//! - `window`: refusals and garbage collection; `reports`: the history and the preview; `leaders`: elections.

mod drops;
mod leaders;
mod reports;
mod window;
mod writes;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use roost::client::data::collection_snapshots_client::CollectionSnapshotsClient;
use roost::client::data::{
    CollectionHistory, CollectionHistoryRequest, Filter, RestoreCollectionRequest, RestoreJob,
    restore_collection_request,
};
use roost::pb::milvus::LoadCollectionRequest;
use roost_state_machine::state::LOGICAL_BITS;
use tonic::transport::Channel;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::client::channel;
use crate::support::config::Settings;
use crate::support::eventually;

/// Streaming nodes use a batch of timestamps for 50 ms, so a write may carry one from before its call.
const TIMESTAMP_AGE_MS: u64 = 52;

struct Moment {
    at_ms: u64,
    keys: BTreeSet<i64>,
}

impl Moment {
    fn request(&self, new_name: &str) -> RestoreCollectionRequest {
        RestoreCollectionRequest {
            collection: NAME.into(),
            moment: Some(restore_collection_request::Moment::AtMs(self.at_ms)),
            new_collection: new_name.into(),
            ..Default::default()
        }
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

async fn wait_until_ms(time_ms: u64) {
    tokio::time::sleep(Duration::from_millis(time_ms.saturating_sub(now_ms()))).await;
}

/// Starts simulated nodes of Milvus 2.6. The collection has an index, without which no copy could be loaded.
async fn start() -> TestEnv {
    let mut env = TestEnv::start_with(Settings::new(), SESSION_S).await;
    env.create_index().await;
    env
}

impl TestEnv {
    /// Returns the first moment after all calls so far. Later calls are after it.
    async fn mark(&self) -> Moment {
        let at_ms = now_ms() + 1;
        wait_until_ms(at_ms + TIMESTAMP_AGE_MS).await;
        Moment { at_ms, keys: self.keys.clone() }
    }

    async fn rfc3339(&self, time_ms: u64) -> String {
        self.ctl(&format!("tso decode {}", time_ms << LOGICAL_BITS)).await["utc"].as_str().unwrap().to_owned()
    }

    async fn snapshots(&mut self) -> CollectionSnapshotsClient<Channel> {
        let leader = self.cluster.leader().await;
        CollectionSnapshotsClient::new(channel(&self.cluster.addrs(leader).internal))
    }

    async fn history(&mut self) -> CollectionHistory {
        let request = CollectionHistoryRequest { collection: NAME.into(), ..Default::default() };
        self.snapshots().await.describe_collection_history(request).await.unwrap().into_inner()
    }

    async fn restore_jobs(&mut self) -> Vec<RestoreJob> {
        self.snapshots().await.list_restore_jobs(Filter::default()).await.unwrap().into_inner().jobs
    }

    async fn begin_restore(&mut self, request: RestoreCollectionRequest) -> i64 {
        self.snapshots().await.restore_collection(request).await.unwrap().into_inner().job_id
    }

    /// Returns the reason, which the preview must give too.
    async fn refused_restore(&mut self, request: RestoreCollectionRequest) -> String {
        let mut client = self.snapshots().await;
        let previewed = client.preview_restore(request.clone()).await.unwrap_err();
        let refused = client.restore_collection(request).await.unwrap_err();
        assert_eq!(previewed.code(), refused.code(), "{previewed:?} {refused:?}");
        refused.message().to_owned()
    }

    async fn wait_for_restore(&mut self, job_id: i64) -> RestoreJob {
        eventually("the restore completes", TIMEOUT, async || {
            let job = self.restore_jobs().await.into_iter().find(|job| job.id == job_id).unwrap();
            assert!(!["undoing", "failed"].contains(&job.state.as_str()), "{job:?}");
            (job.state == "completed").then_some(job)
        })
        .await
    }

    /// Loads a restored collection, and compares its keys. One that is there twice is a difference too.
    async fn check_copy(&mut self, job_id: i64, moment: &Moment) {
        let job = self.wait_for_restore(job_id).await;
        assert_eq!(job.at_ms, moment.at_ms);
        let request = LoadCollectionRequest {
            db_name: job.database.clone(),
            collection_name: job.collection.clone(),
            ..Default::default()
        };
        call!(self, milvus.load_collection(request));
        let found = eventually("the copy is searched", TIMEOUT, async || self.sim.keys(job_id).await.ok()).await;
        let lost = Vec::from_iter(moment.keys.iter().filter(|key| found.binary_search(key).is_err()));
        let extra = Vec::from_iter(found.iter().filter(|key| !moment.keys.contains(key)));
        let is_equal = lost.is_empty() && found.len() == moment.keys.len();
        assert!(is_equal, "{} has {} rows: lost {lost:?}, too many {extra:?}", job.collection, found.len());
    }

    /// Restores the collection under a new name, and compares the rows. Returns the id of the copy.
    async fn check_moment(&mut self, moment: &Moment, new_name: &str) -> i64 {
        let job_id = self.begin_restore(moment.request(new_name)).await;
        self.check_copy(job_id, moment).await;
        job_id
    }
}
