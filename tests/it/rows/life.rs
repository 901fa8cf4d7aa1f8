//! The test environment: a cluster with simulated nodes and one collection, and the keys that searches must return.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use roost::pb::common::{IndexState, LoadState};
use roost::pb::milvus::{
    CreatePartitionRequest, DescribeCollectionRequest, DescribeIndexRequest, DropPartitionRequest, GetLoadStateRequest,
    LoadCollectionRequest, ReleaseCollectionRequest, ShowPartitionsRequest,
};
use roost::pb::schema::CollectionSchema;
use roost::pb::sim::{Knobs, Node, Power, WriteRequest};
use tempfile::TempDir;

use super::TIMEOUT;
use super::leader::{Leader, call};
use crate::support::client::{new_collection, new_index, with_timeout};
use crate::support::config::{Settings, slow_elections};
use crate::support::etcd::enabled;
use crate::support::sim::Sim;
use crate::support::{Client, Cluster, eventually, soon};

pub const NAME: &str = "rows";

/// Three Roost nodes, two Milvus nodes of each kind, and one collection.
pub struct TestEnv {
    pub cluster: Cluster,
    pub sim: Sim,
    /// The object store of Roost and the simulated nodes.
    pub store: TempDir,
    pub leader: Leader,
    pub collection_id: i64,
    pub schema: CollectionSchema,
    /// The keys that a search must return.
    pub keys: BTreeSet<i64>,
    /// The keys of writes with an unknown outcome.
    pub unknown: BTreeSet<i64>,
}

impl TestEnv {
    pub async fn start() -> Self {
        Self::start_with(Settings::new(), 3).await
    }

    pub async fn start_with(settings: Settings, session_s: u32) -> Self {
        Self::start_in_bucket(settings, session_s, None).await
    }

    /// `nodes_root` is the nodes' root path in the configured bucket. If it is `None`, the object store is local.
    pub async fn start_in_bucket(settings: Settings, session_s: u32, nodes_root: Option<&str>) -> Self {
        Self::start_with_flags(settings, session_s, nodes_root, &[]).await
    }

    /// The flags are for the simulated nodes.
    pub async fn start_with_flags(
        mut settings: Settings,
        session_s: u32,
        nodes_root: Option<&str>,
        flags: &[String],
    ) -> Self {
        let store = tempfile::Builder::new().prefix("roost-store-").tempdir().unwrap();
        let root = store.path().display().to_string();
        settings.extend(enabled());
        settings.extend(slow_elections());
        if nodes_root.is_none() {
            settings.push(("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()));
            settings.push(("ROOST_OBJECT_STORAGE_ROOT_PATH", root.clone()));
        }
        let nodes_root = nodes_root.unwrap_or(&root);
        let mut cluster = Cluster::start_with(3, settings).await;
        let options = [format!("--store={root}"), format!("--store-root={nodes_root}"), format!("--ttl={session_s}")];
        let mut arguments = vec!["--nodes=2", "--query-nodes=2", "--data-nodes=2", "--register=etcd"];
        arguments.extend(options.iter().chain(flags).map(String::as_str));
        let sim = cluster.start_sim(9, &arguments);
        soon("the streaming nodes have all channels", async || {
            let nodes = sim.nodes().await.ok()?;
            (nodes.iter().map(|node| node.channels.len()).sum::<usize>() == 16).then_some(())
        })
        .await;
        let leader = Leader::connect(&mut cluster).await;
        let mut env = TestEnv {
            cluster,
            sim,
            store,
            leader,
            collection_id: 0,
            schema: Default::default(),
            keys: Default::default(),
            unknown: Default::default(),
        };
        let mut request = new_collection(NAME).into_inner();
        request.shards_num = 2;
        call!(env, milvus.create_collection(request));
        let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        let described = call!(env, milvus.describe_collection(request));
        TestEnv { collection_id: described.collection_id, schema: described.schema.unwrap(), ..env }
    }

    /// Returns a client of a running node.
    pub fn client(&mut self) -> Client {
        let id = self.cluster.live_nodes().into_iter().next_back().unwrap();
        self.cluster.client(id)
    }

    pub async fn insert(&mut self, keys: Range<i64>, partition_id: i64) {
        let inserts: Vec<i64> = keys.collect();
        self.keys.extend(&inserts);
        let collection_id = self.collection_id;
        let request = WriteRequest { collection_id, partition_id, inserts, deletes: Vec::new() };
        self.sim.write(request).await.unwrap();
    }

    pub async fn delete(&mut self, keys: impl IntoIterator<Item = i64>) {
        let deletes: Vec<i64> = keys.into_iter().collect();
        self.keys.retain(|key| !deletes.contains(key));
        let collection_id = self.collection_id;
        self.sim.write(WriteRequest { collection_id, deletes, ..WriteRequest::default() }).await.unwrap();
    }

    /// Returns the segments that were sealed.
    pub async fn flush(&mut self) -> Vec<i64> {
        self.sim.flush(self.collection_id).await.unwrap()
    }

    /// Creates a partition unless it exists, and returns its id.
    pub async fn ensure_partition(&mut self, name: &str) -> i64 {
        let request =
            CreatePartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() };
        call!(self, milvus.create_partition(request));
        self.partition_id(name).await
    }

    pub async fn partition_id(&mut self, name: &str) -> i64 {
        let request = ShowPartitionsRequest { collection_name: NAME.into(), ..Default::default() };
        let shown = call!(self, milvus.show_partitions(request));
        shown.partition_i_ds[shown.partition_names.iter().position(|shown| shown == name).unwrap()]
    }

    pub async fn drop_partition(&mut self, name: &str) {
        let request =
            DropPartitionRequest { collection_name: NAME.into(), partition_name: name.into(), ..Default::default() };
        call!(self, milvus.drop_partition(request));
    }

    pub async fn release(&mut self) {
        let request = ReleaseCollectionRequest { collection_name: NAME.into(), ..Default::default() };
        call!(self, milvus.release_collection(request));
    }

    pub async fn create_index(&mut self) {
        let request = new_index(NAME);
        call!(self, milvus.create_index(request));
    }

    /// Waits until the index covers all flushed rows.
    pub async fn wait_indexed(&mut self, rows: i64) {
        let client = self.client();
        eventually("the index is built", TIMEOUT, async || {
            let request = DescribeIndexRequest { collection_name: NAME.into(), ..DescribeIndexRequest::default() };
            let response = with_timeout(client.milvus.clone().describe_index(request)).await.ok()?;
            let index = response.index_descriptions.first()?;
            assert_ne!(index.state(), IndexState::Failed, "{index:?}");
            (index.state() == IndexState::Finished && index.indexed_rows == rows).then_some(())
        })
        .await;
    }

    pub async fn load(&mut self) {
        let request = LoadCollectionRequest { collection_name: NAME.into(), ..LoadCollectionRequest::default() };
        call!(self, milvus.load_collection(request));
        self.wait_loaded().await;
    }

    pub async fn wait_loaded(&mut self) {
        let client = self.client();
        eventually("the collection is loaded", TIMEOUT, async || {
            let request = GetLoadStateRequest { collection_name: NAME.into(), ..GetLoadStateRequest::default() };
            let response = with_timeout(client.milvus.clone().get_load_state(request)).await.ok()?;
            (response.state() == LoadState::Loaded).then_some(())
        })
        .await;
    }

    /// Retries a search until it succeeds, and asserts that the result is correct. Returns the keys that it found.
    pub async fn check_rows(&mut self, when: &str) -> BTreeSet<i64> {
        let started = Instant::now();
        loop {
            let error = match self.sim.keys(self.collection_id).await {
                Ok(found) => {
                    let twice: Vec<_> = found.windows(2).filter(|pair| pair[0] == pair[1]).take(5).collect();
                    let found: BTreeSet<i64> = found.iter().copied().collect();
                    let lost = self.keys.difference(&found);
                    let undead = found.difference(&self.keys);
                    let is_known = |key: &&i64| !self.unknown.contains(*key);
                    let lost: Vec<_> = lost.filter(is_known).take(5).collect();
                    let undead: Vec<_> = undead.filter(is_known).take(5).collect();
                    let nothing = twice.is_empty() && lost.is_empty() && undead.is_empty();
                    assert!(nothing, "{when}: twice {twice:?}, lost {lost:?}, deleted and found {undead:?}");
                    return found;
                }
                Err(status) => status,
            };
            assert!(started.elapsed() < TIMEOUT, "{when}: no search is answered: {error}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn node_numbers(&self, role: &str) -> Vec<u32> {
        let nodes = self.sim.nodes().await.unwrap();
        nodes.iter().filter(|node| node.role == role).map(|node| node.number).collect()
    }

    pub async fn set_role_knobs(&self, role: &str, knobs: Knobs) {
        for number in self.node_numbers(role).await {
            self.sim.set_knobs(number, knobs).await.unwrap();
        }
    }

    pub async fn set_role_power(&self, role: &str, power: Power) {
        for number in self.node_numbers(role).await {
            self.sim.power(number, power).await.unwrap();
        }
    }

    /// Returns the number of a running node with this role. A streaming node must have channels.
    pub async fn pick_node(&self, role: &str) -> u32 {
        let fits = |node: &&Node| {
            node.role == role
                && node.power() == Power::Running
                && (role != "streamingnode" || !node.channels.is_empty())
        };
        soon("such a node runs", async || Some(self.sim.nodes().await.ok()?.iter().find(fits)?.number)).await
    }

    pub async fn finish(self) {
        assert_eq!(self.sim.violations().await.unwrap(), [""; 0]);
        assert_eq!(self.sim.wals().await.unwrap().violations, [""; 0]);
    }
}
