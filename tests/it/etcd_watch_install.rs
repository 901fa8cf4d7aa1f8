//! Watchers on a node that lagged so far behind that the leader sends it a snapshot, which replaces its tables. Each
//! watcher receives every event of its keys once and in order, or an error that the events were compacted.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{Stream, StreamExt};
use roost::pb::etcd::api::watch_create_request::FilterType;
use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{CompactionRequest, DeleteRangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use roost::pb::etcd::kv::event::EventType;
use tonic::Streaming;

use crate::support::etcd::{EtcdClient, enabled, prefix_end, timed};
use crate::support::{Cluster, ctl, soon};

/// The smallest allowed value, so that the Raft log is purged after a few writes.
const LOG_BYTES: u64 = 64 << 10;
/// The maximum time between two messages of a watch that still has events to deliver.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Revision, key, new value (`None` after a deletion) and previous value.
type Change = (i64, String, Option<String>, Option<String>);

/// A cluster, one of its followers, and clients of that follower and of the leader.
struct Fixture {
    cluster: Cluster,
    follower: u64,
    leader: u64,
    follower_client: EtcdClient,
    leader_client: EtcdClient,
    /// All writes in order.
    written: Vec<Change>,
    values: BTreeMap<String, String>,
}

impl Fixture {
    async fn start() -> Self {
        let small = |key| (key, LOG_BYTES.to_string());
        let settings = [enabled(), vec![small("ROOST_RAFT_SNAPSHOT_LOG_BYTES"), small("ROOST_RAFT_KEEP_LOG_BYTES")]];
        let mut cluster = Cluster::start_with(3, settings.concat()).await;
        let leader = cluster.leader().await;
        let follower = cluster.followers().await[0];
        let client = |id| EtcdClient::new(&cluster.addrs(id).client);
        let follower_client = client(follower);
        let leader_client = client(leader);
        follower_client.wait_ready().await;
        let mut fixture = Fixture {
            follower,
            leader,
            follower_client,
            leader_client,
            cluster,
            written: Vec::new(),
            values: Default::default(),
        };
        fixture.write(30, 0).await;
        // This read ensures that the follower has applied the writes. A watcher without a revision starts after them.
        fixture.follower_client.get("w/a/0").await.unwrap();
        fixture
    }

    /// Puts and deletes keys under `w/a/` and `w/b/` through the leader. Each value has at least `bytes` bytes.
    async fn write(&mut self, count: usize, bytes: usize) {
        for _ in 0..count {
            let number = self.written.len();
            let key = format!("w/{}/{}", ["a", "b"][number % 2], number % 7);
            let before = self.values.get(&key).cloned();
            if number % 5 == 4 && before.is_some() {
                let request = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                let deleted = timed(self.leader_client.kv.clone().delete_range(request)).await.unwrap();
                let revision = deleted.header.unwrap().revision;
                self.values.remove(&key);
                self.written.push((revision, key, None, before));
                continue;
            }
            let value = format!("{number} {}", "x".repeat(bytes));
            let revision = self.leader_client.put(&key, value.clone(), 0).await.unwrap();
            self.values.insert(key.clone(), value.clone());
            self.written.push((revision, key, Some(value), before));
        }
    }

    /// Writes until the leader has purged the Raft log entries that the follower needs.
    async fn write_until_purged(&mut self) {
        let status = async |fixture: &Fixture| {
            let endpoint = [fixture.cluster.addrs(fixture.leader).internal];
            ctl::run(&endpoint, &["-o", "json", "snapshot", "status"]).await.json()
        };
        let last = status(self).await["last_log_index"].as_u64().unwrap();
        loop {
            self.write(20, 4 << 10).await;
            if status(self).await["first_log_index"].as_u64().unwrap() > last + 10 {
                return;
            }
            assert!(self.written.len() < 20_000, "the leader has not purged its log");
        }
    }

    /// Waits until the follower has caught up with the leader, which must have happened by a snapshot.
    async fn wait_for_catch_up(&mut self) {
        self.cluster.ready().await;
        let endpoint = [self.cluster.addrs(self.follower).internal];
        let status = ctl::run(&endpoint, &["-o", "json", "snapshot", "status"]).await.json();
        let first = status["first_log_index"].as_u64();
        let snapshot = status["index"].as_u64();
        assert!(first > Some(30), "the follower caught up by its log: {status}");
        println!("first log index {first:?}, snapshot {snapshot:?}, {} writes", self.written.len());
    }

    fn expected_changes(&self, from: i64, prefix: &str, deletes_only: bool) -> Vec<Change> {
        let is_match =
            |seen: &&Change| seen.0 >= from && seen.1.starts_with(prefix) && !(deletes_only && seen.2.is_some());
        self.written.iter().filter(is_match).cloned().collect()
    }

    fn last_revision(&self) -> i64 {
        self.written.last().unwrap().0
    }

    async fn watch(&self, creates: Vec<WatchCreateRequest>) -> Streaming<WatchResponse> {
        timed(self.follower_client.watch.clone().watch(request_stream(&creates))).await.unwrap()
    }
}

/// Returns these requests as a stream that stays open after the last one.
fn request_stream(creates: &[WatchCreateRequest]) -> impl Stream<Item = WatchRequest> + Send + use<> {
    let request = |create: &WatchCreateRequest| RequestUnion::CreateRequest(create.clone());
    let requests: Vec<_> = creates.iter().map(|create| WatchRequest { request_union: Some(request(create)) }).collect();
    futures::stream::iter(requests).chain(futures::stream::pending())
}

fn watch_request(prefix: &str, watch_id: i64, start_revision: i64) -> WatchCreateRequest {
    let range_end = prefix_end(prefix);
    WatchCreateRequest { key: prefix.into(), range_end, watch_id, start_revision, prev_kv: true, ..Default::default() }
}

async fn next(stream: &mut Streaming<WatchResponse>) -> WatchResponse {
    tokio::time::timeout(MESSAGE_TIMEOUT, stream.message())
        .await
        .expect("no message in time")
        .unwrap()
        .expect("the stream continues")
}

fn to_changes(message: WatchResponse) -> Vec<Change> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let to_change = |event: roost::pb::etcd::kv::Event| {
        let put = event.r#type() == EventType::Put;
        let row = event.kv.unwrap();
        let value = put.then(|| text(row.value));
        (row.mod_revision, text(row.key), value, event.prev_kv.map(|prev| text(prev.value)))
    };
    message.events.into_iter().map(to_change).collect()
}

/// Returns the events of each watcher of a stream, up to a revision for each watcher.
async fn collect(stream: &mut Streaming<WatchResponse>, until: &[(i64, i64)]) -> Vec<Vec<Change>> {
    let mut all: Vec<Vec<Change>> = until.iter().map(|_| Vec::new()).collect();
    let is_done = |all: &[Vec<Change>], index: usize| all[index].last().is_some_and(|last| last.0 >= until[index].1);
    while (0..until.len()).any(|index| !is_done(&all, index)) {
        let message = next(stream).await;
        assert!(!message.canceled, "{message:?}");
        let index = until.iter().position(|(id, _)| *id == message.watch_id).unwrap();
        all[index].extend(to_changes(message));
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_on_a_paused_node_receives_all_events_of_a_snapshot() {
    let mut fixture = Fixture::start().await;
    let from = fixture.last_revision() + 1;
    let deletes = WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..watch_request("w/", 3, 0) };
    let mut stream = fixture.watch(vec![watch_request("w/", 1, 0), watch_request("w/b/", 2, 0), deletes]).await;
    for id in 1..=3 {
        let created = next(&mut stream).await;
        assert!(created.created && created.watch_id == id, "{created:?}");
    }
    fixture.write(20, 0).await;
    let follower = fixture.follower;
    fixture.cluster.node(follower).pause();
    fixture.write_until_purged().await;
    fixture.cluster.node(follower).resume();
    fixture.write(20, 0).await;
    fixture.wait_for_catch_up().await;
    fixture.write(20, 0).await;

    let expected = [
        fixture.expected_changes(from, "w/", false),
        fixture.expected_changes(from, "w/b/", false),
        fixture.expected_changes(from, "w/", true),
    ];
    let until: Vec<(i64, i64)> = (1..=3).zip(expected.iter().map(|wanted| wanted.last().unwrap().0)).collect();
    let found = collect(&mut stream, &until).await;
    for (index, (found, expected)) in found.iter().zip(&expected).enumerate() {
        assert_equal(found, expected, &format!("watcher {}", index + 1));
    }
    fixture.cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_resumes_on_a_killed_node_after_its_restart() {
    let mut fixture = Fixture::start().await;
    let from = fixture.last_revision() + 1;
    let mut stream = fixture.watch(vec![watch_request("w/", 1, 0)]).await;
    assert!(next(&mut stream).await.created);
    fixture.write(20, 0).await;
    let mut all = collect(&mut stream, &[(1, fixture.last_revision())]).await.remove(0);
    let follower = fixture.follower;
    fixture.cluster.node(follower).kill();
    drop(stream);
    fixture.write_until_purged().await;
    let missed = fixture.last_revision();
    fixture.cluster.node(follower).start();
    // The node serves before it has caught up. One watcher resumes, and one starts at a revision that the node has not
    // applied yet.
    let creates = vec![watch_request("w/", 1, all.last().unwrap().0 + 1), watch_request("w/", 2, missed + 1)];
    let mut stream = soon("the node accepts watches again", async || {
        let mut stream = fixture.follower_client.watch.clone().watch(request_stream(&creates)).await.ok()?.into_inner();
        stream.message().await.ok()??.created.then_some(stream)
    })
    .await;
    fixture.write(20, 0).await;
    fixture.wait_for_catch_up().await;
    fixture.write(20, 0).await;
    let created = next(&mut stream).await;
    let mut rest = if created.created { Vec::new() } else { to_changes(created) };
    let found = collect(&mut stream, &[(1, fixture.last_revision()), (2, fixture.last_revision())]).await;
    rest.extend(found[0].iter().cloned());
    all.extend(rest);
    assert_equal(&all, &fixture.expected_changes(from, "w/", false), "the resumed watcher");
    assert_equal(&found[1], &fixture.expected_changes(missed + 1, "w/", false), "the watcher with a future revision");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_whose_events_were_compacted_is_cancelled() {
    let mut fixture = Fixture::start().await;
    let from = fixture.last_revision() + 1;
    let mut stream = fixture.watch(vec![watch_request("w/", 1, 0)]).await;
    assert!(next(&mut stream).await.created);
    fixture.write(20, 0).await;
    let follower = fixture.follower;
    fixture.cluster.node(follower).pause();
    fixture.write_until_purged().await;
    let begin = fixture.last_revision() - 10;
    let compact = CompactionRequest { revision: begin, physical: true };
    timed(fixture.leader_client.kv.clone().compact(compact)).await.unwrap();
    fixture.write(20, 4 << 10).await;
    // The snapshot must cover the Raft log entries since the compaction.
    fixture.write_until_purged().await;
    fixture.cluster.node(follower).resume();
    fixture.wait_for_catch_up().await;
    fixture.write(5, 0).await;
    let mut found = Vec::new();
    let ended = loop {
        let message = next(&mut stream).await;
        if message.canceled {
            break message;
        }
        found.extend(to_changes(message));
    };
    assert_eq!((ended.watch_id, ended.compact_revision), (1, begin), "{ended:?}");
    let expected = fixture.expected_changes(from, "w/", false);
    assert!(found.len() >= 20 && found.len() < expected.len(), "{} of {}", found.len(), expected.len());
    assert_equal(&found, &expected[..found.len()], "the events before the end");

    let mut stream = fixture.watch(vec![watch_request("w/", 1, begin)]).await;
    assert!(next(&mut stream).await.created);
    let found = collect(&mut stream, &[(1, fixture.last_revision())]).await.remove(0);
    let revisions = |seen: &[Change]| seen.iter().map(|seen| seen.0).collect::<Vec<_>>();
    assert_eq!(
        revisions(&found),
        revisions(&fixture.expected_changes(begin, "w/", false)),
        "every event since the compaction"
    );
}

/// Like `assert_eq!`, but does not print the large values when the events differ.
#[track_caller]
fn assert_equal(found: &[Change], expected: &[Change], label: &str) {
    let differs = found.iter().zip(expected).position(|(to_change, other)| to_change != other);
    let short = |seen: Option<&Change>| seen.map(|seen| (seen.0, seen.1.clone(), seen.2.is_some(), seen.3.is_some()));
    if let Some(index) = differs {
        panic!("{label}, event {index}: {:?} instead of {:?}", short(found.get(index)), short(expected.get(index)));
    }
    assert_eq!(found.len(), expected.len(), "{label}");
}
