//! Tests timestamps and ids while the leader is killed, paused beyond its lease, or transferred. Both must always be
//! unique, and timestamps must follow real-time order, whichever node and call allocates them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use roost::client::Timestamps;
use roost::pb::tso::AllocateRequest;
use roost::pb::tso::timestamp_client::TimestampClient;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::support::client::channel;
use crate::support::intervals::{Allocation, AllocationHistory};
use crate::support::{Client, Cluster, soon};

const DELAY: Duration = Duration::from_millis(10);
/// A stream is reopened if its node does not answer within this time.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// Clients of every kind, through every node.
struct Clients {
    timestamps: AllocationHistory,
    ids: AllocationHistory,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Clients {
    fn start(cluster: &Cluster) -> Self {
        let mut clients = Clients {
            timestamps: AllocationHistory::default(),
            ids: AllocationHistory::default(),
            stop: Arc::default(),
            tasks: JoinSet::new(),
        };
        let shared = Timestamps::new(cluster.endpoints(), None);
        for number in 0..2 {
            let shared = shared.clone();
            clients.spawn(&clients.timestamps.clone(), format!("shared {number}"), 7, move |count| {
                let shared = shared.clone();
                async move { shared.allocate(count, Duration::from_secs(15)).await.ok() }
            });
        }
        for node in cluster.ids() {
            let client = cluster.client(node);
            let through = client.clone();
            clients.spawn(&clients.timestamps.clone(), format!("{node} milvus"), 1, move |_| {
                let client = through.clone();
                async move { client.timestamp().await.ok() }
            });
            let through = client.clone();
            clients.spawn(&clients.timestamps.clone(), format!("{node} rootcoord"), 1000, move |count| {
                let client = through.clone();
                async move { client.timestamps(count).await.ok() }
            });
            clients.spawn(&clients.ids.clone(), format!("{node} ids"), 50, move |count| {
                let client = client.clone();
                async move { client.ids(count).await.ok().map(i64::cast_unsigned) }
            });
            let streaming = stream(
                cluster.addrs(node).internal,
                format!("{node} stream"),
                clients.timestamps.clone(),
                clients.stop.clone(),
            );
            clients.tasks.spawn(streaming);
        }
        clients
    }

    /// Repeats `call` with a count from 1 to `max_count`, and records the allocated numbers.
    fn spawn<F>(
        &mut self,
        history: &AllocationHistory,
        label: String,
        max_count: u32,
        call: impl Fn(u32) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Option<u64>> + Send,
    {
        let history = history.clone();
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let sent_at = Instant::now();
                let count = rand::random_range(1..=max_count);
                match call(count).await {
                    Some(first) => history.add(Allocation {
                        sent_at,
                        received_at: Instant::now(),
                        first,
                        count,
                        caller: label.clone(),
                    }),
                    None => tokio::time::sleep(DELAY).await,
                }
            }
        });
    }

    /// Waits until every kind of client has received answers to new requests through each of these nodes.
    async fn wait_all_served(&self, nodes: &[u64]) {
        let since = Instant::now();
        for node in nodes {
            for kind in ["milvus", "rootcoord", "stream"] {
                let label = format!("{node} {kind}");
                let served = async || (self.timestamps.since(since, &label) >= 20).then_some(());
                soon(&format!("{label} is served"), served).await;
            }
            let label = format!("{node} ids");
            soon("ids are served", async || (self.ids.since(since, &label) >= 5).then_some(())).await;
        }
        soon("the shared stream is served", async || (self.timestamps.since(since, "shared") >= 20).then_some(()))
            .await;
    }

    /// Stops the clients and checks all allocated numbers.
    async fn check(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(done) = self.tasks.join_next().await {
            done.unwrap();
        }
        println!("{} timestamp calls and {} id calls answered", self.timestamps.count(), self.ids.count());
        self.timestamps.assert_unique();
        self.timestamps.assert_ordered();
        self.ids.assert_unique();
    }
}

/// Keeps a stream open through one node, with one request at a time.
async fn stream(internal: String, label: String, history: AllocationHistory, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let (requests, sent) = mpsc::channel(1);
        let mut client = TimestampClient::new(channel(&internal));
        let opening = tokio::time::timeout(STREAM_TIMEOUT, client.allocate(ReceiverStream::new(sent)));
        if let Ok(Ok(opened)) = opening.await {
            let mut responses = opened.into_inner();
            for id in 1.. {
                let sent_at = Instant::now();
                let count = rand::random_range(1..=100);
                if stop.load(Ordering::Relaxed) || requests.send(AllocateRequest { id, count }).await.is_err() {
                    break;
                }
                let response = tokio::time::timeout(STREAM_TIMEOUT, responses.message()).await;
                let Ok(Ok(Some(response))) = response else { break };
                assert_eq!(response.id, id);
                if response.error.is_empty() {
                    assert_eq!(response.count, count);
                    history.add(Allocation {
                        sent_at,
                        received_at: Instant::now(),
                        first: response.first,
                        count,
                        caller: label.clone(),
                    });
                }
            }
        }
        tokio::time::sleep(DELAY).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_and_uniqueness_across_killed_leaders() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let clients = Clients::start(&cluster);
    clients.wait_all_served(&nodes).await;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.node(leader).kill();
        let alive = cluster.live_nodes();
        clients.wait_all_served(&alive).await;
        cluster.node(leader).start();
        clients.wait_all_served(&nodes).await;
    }
    clients.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_and_uniqueness_across_a_leader_paused_beyond_its_lease() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let clients = Clients::start(&cluster);
    for _ in 0..2 {
        clients.wait_all_served(&nodes).await;
        let leader = cluster.leader().await;
        cluster.node(leader).pause();
        // The other nodes have elected a new leader, so the lease has expired. The old leader resumes still believing
        // that it leads.
        let next = cluster.leader().await;
        assert_ne!(next, leader);
        let alive = cluster.live_nodes();
        clients.wait_all_served(&alive).await;
        cluster.node(leader).resume();
    }
    clients.wait_all_served(&nodes).await;
    clients.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_and_uniqueness_across_leader_transfers() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.ids();
    let clients = Clients::start(&cluster);
    clients.wait_all_served(&nodes).await;
    for _ in 0..4 {
        let to = cluster.followers().await[0];
        let moved = cluster.ctl(&["-o", "json", "leader", "transfer", &to.to_string()]).await.json();
        assert_eq!(moved["to"], to);
        clients.wait_all_served(&nodes).await;
    }
    clients.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn impossible_counts_are_refused_and_move_nothing() {
    let cluster = Cluster::start(3).await;
    let client: Client = cluster.client(1);
    let before = client.timestamp().await.unwrap();
    for count in [0, 262_145, u32::MAX] {
        assert_eq!(client.timestamps(count).await.unwrap_err().code(), 1100, "{count} timestamps");
    }
    for count in [0, u32::MAX] {
        assert_eq!(client.ids(count).await.unwrap_err().code(), 1100, "{count} ids");
    }
    let after = cluster.client(2).timestamp().await.unwrap();
    assert!(before < after);
    // The difference is less than a day, so the rejected requests did not move the upper bound.
    assert!((after - before) >> 18 < 86_400_000);
}

/// To the leader, silent followers look the same as a pause of its own that its clocks hide.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_no_timestamp_or_read_rests_on_a_lease() {
    let mut cluster = Cluster::start_with(3, Vec::new()).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    soon("a timestamp", async || client.timestamp().await.ok()).await;
    for follower in cluster.followers().await {
        cluster.node(follower).pause();
    }
    // A signal takes a moment to stop a process.
    tokio::time::sleep(10 * DELAY).await;
    let timestamp = tokio::time::timeout(STREAM_TIMEOUT, client.timestamp());
    let names = tokio::time::timeout(STREAM_TIMEOUT, client.names());
    let results = tokio::join!(timestamp, names);
    assert!(!matches!(results, (Ok(Ok(_)), _) | (_, Ok(Ok(_)))), "{results:?}");
}
