//! Tests of the searches that wait for an idle collection.

use std::time::Duration;

use futures::future::join_all;
use roost_cluster::call_error::CallError;
use roost_cluster::testing::eventually;
use roost_state_machine::pb::milvus::AlterAliasRequest;
use roost_state_machine::pb::query::GetShardLeadersRequest;
use roost_state_machine::state::serving::ReleaseIdle;
use roost_state_machine::state::testing::{alter, alter_alias, create_alias, create_collection, rename_collection};
use roost_state_machine::state::*;

use super::super::HELD_SEARCHES_MAX;
use super::calls::{call, context};
use super::fixture::{Fixture, until};

const SEGMENT: i64 = 1001;
const PATIENT: Duration = Duration::from_secs(600);
const IMPATIENT: Duration = Duration::from_millis(500);

#[track_caller]
fn assert_fails(result: Result<(), CallError>, text: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

impl Fixture {
    /// Returns an idle collection with the alias `latest`. Its next load does not end while the segment is slow.
    async fn idle() -> Self {
        let fixture = Fixture::loaded_with(SEGMENT).await;
        fixture.run(Command::CreateCollection(create_collection("", "maps"))).await;
        fixture.run(create_alias("", "latest", "books")).await;
        fixture.make_idle().await;
        until("it is released", || (1..=3).all(|node| fixture.nodes.data_count(node) == 0)).await;
        fixture.nodes.slow.lock().insert(SEGMENT);
        fixture.nodes.load_requests.lock().clear();
        fixture
    }

    async fn make_idle(&self) {
        until("loaded", || self.is_loaded()).await;
        self.run(alter("books", &[(IDLE_TIMEOUT_KEYS[0], "3600")], &[])).await;
        let collection_id = self.collection.id;
        let load_ts = self.view(|view| view.load(collection_id).unwrap().unwrap().updated_ts);
        self.run(Command::Serving(ServingCommand::ReleaseIdle(ReleaseIdle { collection_id, load_ts }))).await;
    }

    async fn get_leaders(&self, timeout: Duration) -> Result<(), CallError> {
        let collection_id = self.collection.id;
        let mut request =
            context(GetShardLeadersRequest { collection_id, with_unserviceable_shards: true, ..Default::default() });
        request.call = call(timeout);
        self.querycoord.shard_leaders(&request).await.map(drop)
    }

    async fn wait_until_held(&self, searches: usize) {
        let permits = &self.querycoord.serving.held_searches;
        until("the searches wait", || permits.available_permits() == HELD_SEARCHES_MAX - searches).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_searches_cause_one_load_and_those_beyond_the_limit_fail() {
    let fixture = Fixture::idle().await;
    let searches = join_all((0..HELD_SEARCHES_MAX).map(|_| fixture.get_leaders(PATIENT)));
    let (results, ()) = tokio::join!(searches, async {
        fixture.wait_until_held(HELD_SEARCHES_MAX).await;
        let is_refused = async || fixture.get_leaders(PATIENT).await.unwrap_err().to_string().contains("too many");
        assert!(eventually(is_refused).await);
        fixture.run(create_alias("", "another", "books")).await;
        fixture.nodes.slow.lock().clear();
    });
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!((fixture.search(), fixture.nodes.load_requests.lock().len()), (Some(10), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_search_fails_when_its_name_may_have_moved() {
    let rename = Command::Collection(CollectionChange::Rename(rename_collection("books", "old")));
    for change in [alter_alias("", "latest", "maps"), rename] {
        let fixture = Fixture::idle().await;
        let (result, ()) = tokio::join!(fixture.get_leaders(PATIENT), async {
            fixture.wait_until_held(1).await;
            until("the load runs", || fixture.was_requested(SEGMENT)).await;
            fixture.run(change).await;
            fixture.wait_until_held(0).await;
        });
        assert_fails(result, "not loaded");
        assert_fails(fixture.get_leaders(IMPATIENT).await, "lost a name");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_fails_when_its_alias_may_have_moved_during_the_pause() {
    let fixture = Fixture::idle().await;
    assert_fails(fixture.get_leaders(IMPATIENT).await, "recovering");
    fixture.run(alter_alias("", "latest", "maps")).await;
    fixture.nodes.slow.lock().clear();
    until("it is awake", || fixture.search() == Some(10)).await;
    assert_fails(fixture.get_leaders(PATIENT).await, "lost a name");
    assert!(eventually(async || fixture.get_leaders(PATIENT).await.is_ok()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wake_behind_a_stuck_release_counts_as_unserved() {
    let fixture = Fixture::loaded_with(SEGMENT).await;
    let held = fixture.nodes.unwatches.lock().await;
    fixture.make_idle().await;
    until("the release runs", || fixture.nodes.calls.lock().iter().any(|call| call == "1 unwatch")).await;
    assert_fails(fixture.get_leaders(IMPATIENT).await, "recovering");
    let unserved = async || fixture.querycoord.serving.with_state(|state| state.counts().unserved).await.unwrap();
    assert_eq!(unserved().await, Some(0));
    assert!(eventually(async || unserved().await == Some(1)).await);
    drop(held);
    fixture.get_leaders(PATIENT).await.unwrap();
    assert!(eventually(async || unserved().await == Some(0)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_collection_wakes_before_its_alias_moves_but_cannot_prevent_that() {
    let fixture = Fixture::idle().await;
    let mut request =
        context(AlterAliasRequest { alias: "latest".into(), collection_name: "maps".into(), ..Default::default() });
    request.call = call(IMPATIENT);
    fixture.querycoord.wake_for_alias(&request).await.unwrap();
    until("the load runs", || fixture.was_requested(SEGMENT)).await;
    request.call = call(PATIENT);
    fixture.nodes.slow.lock().clear();
    fixture.querycoord.wake_for_alias(&request).await.unwrap();
    assert_eq!(fixture.search(), Some(10));
}
