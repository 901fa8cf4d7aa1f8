//! Lifecycle steps that inject faults into Milvus nodes or change what they serve. A fault must not affect a collection
//! whose own nodes are healthy, and pending work must either finish or be reported as a problem.

use std::time::Duration;

use anyhow::Result;
use roost_config::SegmentPolicy;
use roost_state_machine::pb::common::{KeyValuePair, LoadState};
use roost_state_machine::pb::milvus::{
    AlterCollectionRequest, CreatePartitionRequest, DescribeCollectionRequest, FlushAllRequest, GetLoadStateRequest,
    GetLoadingProgressRequest, LoadCollectionRequest, ReleasePartitionsRequest, ShowPartitionsRequest,
};
use roost_state_machine::pb::sim::{Knobs, Metrics, Power};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::checks::{FAILOVER_LIMIT, Promise, insist, insist_within, items};
use super::runner::is_simulated;
use super::world::{DATA_NODE, QUERY_NODES, STREAMING_NODES, World};
use crate::support::client::{Client, ClientError, check_status, with_timeout};
use crate::workload::rows::COLLECTION;

/// Variants from this one on choose the rare form of a step.
const RARE_VARIANTS: usize = 80;
/// Variants from this one on isolate a node in one direction only.
const UNREACHABLE_VARIANTS: usize = 48;
/// A simulated query node has room for two such loads at once.
const MAPPED_LOAD_BYTES: u64 = 3 << 30;
/// A collection is evicted at the earliest this long after its last search.
const EVICTION_DELAY: Duration = Duration::from_secs(60);
const OVERLOAD_DELAY_MS: u32 = 2_500;
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);

pub struct TrackedPartition {
    name: String,
    pub id: i64,
    /// The partition holds the inserted keys from this one up to the next partition's `first_key`.
    first_key: i64,
}

fn format_error(error: ClientError) -> String {
    format!("{error:?}")
}

async fn alter(mut client: Client, collection: &str, value: &str) -> Result<(), ClientError> {
    let properties = vec![KeyValuePair { key: "colour".into(), value: value.into() }];
    let request = AlterCollectionRequest { collection_name: collection.into(), properties, ..Default::default() };
    check_status(Some(with_timeout(client.milvus.alter_collection(request)).await?))
}

/// Returns the partition id.
async fn create_partition(mut client: Client, name: &str) -> Result<Option<i64>, ClientError> {
    let collection_name = COLLECTION.to_owned();
    let partition_name = name.to_owned();
    let list = ShowPartitionsRequest { collection_name: collection_name.clone(), ..Default::default() };
    let create = CreatePartitionRequest { collection_name, partition_name, ..Default::default() };
    check_status(Some(with_timeout(client.milvus.create_partition(create)).await?))?;
    let response = with_timeout(client.milvus.show_partitions(list)).await?;
    check_status(response.status)?;
    Ok(response.partition_names.iter().zip(response.partition_i_ds).find(|(found, _)| *found == name).map(|(_, id)| id))
}

impl World<'_> {
    /// Heals the previous worker fault and injects a new one. `variant` selects the fault and a streaming or query
    /// node.
    pub async fn inject_worker_fault(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            self.heal_workers().await?;
            self.check_rows().await?;
        }
        self.has_troubled_workers = true;
        let number = [STREAMING_NODES, QUERY_NODES].concat()[variant % 4];
        match variant / 4 % if self.env.has_real_nodes { 3 } else { 6 } {
            _ if variant >= RARE_VARIANTS => self.restart_serving_nodes().await?,
            0 => self.sim.power(number, Power::Crashed).await?,
            1 => self.sim.power(number, Power::Paused).await?,
            2 => self.sim.power(number, Power::Stopped).await?,
            3 if variant >= UNREACHABLE_VARIANTS => return self.import_while_unreachable(number).await,
            3 => self.sim.set_knobs(number, Knobs { isolated: true, ..Knobs::default() }).await?,
            4 => self.overload(&[number]).await?,
            _ => self.overload(&[STREAMING_NODES, QUERY_NODES].concat()).await?,
        }
        self.check_rows().await?;
        // Imported rows appear only if every coordinator still makes progress.
        self.import("import").await
    }

    /// The node keeps its session and its old target, and still serves proxies.
    async fn import_while_unreachable(&mut self, number: u32) -> Result<()> {
        if self.has_older_version() {
            return Ok(());
        }
        self.sim.set_knobs(number, Knobs { unreachable: true, ..Knobs::default() }).await?;
        self.import("import").await?;
        Ok(self.sim.set_knobs(number, Knobs::default()).await?)
    }

    async fn restart_serving_nodes(&self) -> Result<()> {
        for power in [Power::Crashed, Power::Running] {
            for number in [STREAMING_NODES, QUERY_NODES].concat() {
                self.sim.power(number, power).await?;
            }
        }
        Ok(())
    }

    async fn overload(&mut self, numbers: &[u32]) -> Result<()> {
        for number in numbers {
            self.sim.set_knobs(*number, Knobs { slow_ms: OVERLOAD_DELAY_MS, ..Knobs::default() }).await?;
        }
        Ok(())
    }

    pub async fn lose_data_node(&mut self) -> Result<()> {
        self.sim.power(DATA_NODE, Power::Crashed).await?;
        self.insert().await?;
        self.flush().await?;
        self.site.expect_problem(&["no_data_node"]).await?;
        self.check_rows().await?;
        Ok(self.sim.power(DATA_NODE, Power::Running).await?)
    }

    /// A load that runs out of memory must be reported as a problem, and must succeed once memory is available.
    pub async fn fill_query_nodes(&mut self) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.import("import").await?;
        self.rotate_partitions_while_full().await?;
        self.site.command(&format!("load release {COLLECTION}")).await?;
        self.backup = None;
        self.report_memory(100).await?;
        self.site.command(&format!("load start {COLLECTION}")).await?;
        sleep(FAILOVER_LIMIT).await;
        let has_cause =
            |problem: &Value| problem["kind"] != "worker_memory" && problem["cause"].to_string().contains("memory");
        if self.load_state().await? != LoadState::Loaded {
            insist_within(FAILOVER_LIMIT, Promise::Problems, async || {
                let report = self.site.problems().await;
                let is_reported = items(&report["problems"]).iter().any(has_cause);
                if is_reported { Ok(()) } else { Err(format!("no load lacks memory in {report}")) }
            })
            .await?;
        }
        self.report_memory(0).await?;
        self.check_rows().await
    }

    /// Changes of partitions must not wait for a flushed segment that does not fit.
    async fn rotate_partitions_while_full(&mut self) -> Result<()> {
        if self.has_older_version() {
            return Ok(());
        }
        self.set_idle_timeout(0).await?;
        self.add_partition().await?;
        self.refresh_load().await?;
        self.report_memory(100).await?;
        self.flush().await?;
        sleep(FAILOVER_LIMIT).await;
        self.add_partition().await?;
        self.drop_oldest_partition().await
    }

    async fn report_memory(&self, memory_percent: u32) -> Result<()> {
        for number in QUERY_NODES {
            self.sim.set_metrics(number, Metrics { memory_percent, ..Metrics::default() }).await?;
        }
        Ok(())
    }

    async fn load_state(&self) -> Result<LoadState> {
        let request = GetLoadStateRequest { collection_name: COLLECTION.into(), ..Default::default() };
        insist(Promise::Progress, async || {
            let response =
                with_timeout(self.site.client().milvus.get_load_state(request.clone())).await.map_err(format_error)?;
            check_status(response.status.clone()).map(|()| response.state()).map_err(format_error)
        })
        .await
    }

    /// Returns when every delegator searches the segments that exist now.
    pub async fn refresh_load(&self) -> Result<()> {
        let refresh = LoadCollectionRequest { collection_name: COLLECTION.into(), refresh: true, ..Default::default() };
        insist(Promise::Progress, async || {
            let response = with_timeout(self.site.client().milvus.load_collection(refresh.clone())).await;
            response.and_then(|status| check_status(Some(status))).map_err(format_error)
        })
        .await?;
        let request = GetLoadingProgressRequest { collection_name: COLLECTION.into(), ..Default::default() };
        insist(Promise::Work, async || {
            match with_timeout(self.site.client().milvus.get_loading_progress(request.clone())).await {
                Ok(response) if response.refresh_progress == 100 => Ok(()),
                other => Err(format!("the refresh has not ended: {other:?}")),
            }
        })
        .await
    }

    /// Also chooses a balancer. The commands may be rejected if there are too few query nodes, or by an older version.
    pub async fn set_replicas(&mut self, variant: usize) -> Result<()> {
        let count = if variant % 4 == 1 { 1 } else { 2 };
        let policy = SegmentPolicy::ALL.get(variant / 8).unwrap_or(&SegmentPolicy::Size).name();
        let _ = self.site.try_command(&format!("replica set {COLLECTION} --replicas {count}")).await;
        let _ = self.site.try_command(&format!("load balance --policy {policy}")).await;
        self.check_rows().await
    }

    /// With 0 the collection stays on its nodes.
    pub async fn set_idle_timeout(&self, seconds: u32) -> Result<()> {
        let line = format!("collection alter {COLLECTION} --set collection.idle_release.seconds={seconds}");
        self.site.command(&line).await.map(drop)
    }

    async fn wait_until_idle(&self) -> Result<()> {
        insist(Promise::Work, async || {
            let list = self.site.try_command("load list").await.map_err(|err| err.text)?;
            let is_idle = |load: &Value| load["collection"] == COLLECTION && load["idle"] == true;
            if items(&list["loads"]).iter().any(is_idle) { Ok(()) } else { Err(format!("it is not idle: {list}")) }
        })
        .await
    }

    /// Full query nodes must give up the collection long before its idle timeout.
    async fn evict(&mut self) -> Result<()> {
        self.set_idle_timeout(86_400).await?;
        self.import("import").await?;
        self.report_memory(100).await?;
        sleep(EVICTION_DELAY).await;
        self.wait_until_idle().await?;
        self.report_memory(0).await
    }

    pub async fn release_when_idle(&mut self, node: usize, variant: usize) -> Result<()> {
        if self.has_older_version() {
            return Ok(());
        }
        if variant >= RARE_VARIANTS && is_simulated() && !self.has_troubled_workers {
            self.evict().await?;
        } else {
            self.set_idle_timeout(2).await?;
            self.wait_until_idle().await?;
        }
        let state = self.load_state().await?;
        Promise::Commands.require(state == LoadState::Loaded, || format!("an idle collection is {state:?}"))?;
        if !self.has_troubled_workers && !self.env.has_real_nodes {
            self.sim
                .set_knobs(QUERY_NODES[0], Knobs { mapped_load_bytes: MAPPED_LOAD_BYTES, ..Knobs::default() })
                .await?;
        }
        match variant % 6 {
            0 => self.delete_rows().await?,
            1 => self.truncate().await?,
            2 => self.add_partition().await?,
            3 => self.drop_oldest_partition().await?,
            4 => self.add_field().await?,
            _ => self.restart(node).await?,
        }
        self.check_rows().await
    }

    /// Later inserts go into the new partition.
    pub async fn add_partition(&mut self) -> Result<()> {
        let name = self.model.next_name();
        self.backup = None;
        let create = async || create_partition(self.site.client(), &name).await.map_err(format_error);
        let id = insist(Promise::Isolation, create).await?;
        let id = id.ok_or_else(|| Promise::Commands.violation(format!("the partition {name} is missing")))?;
        self.partitions.push(TrackedPartition { name, id, first_key: self.model.next_numbers(1)[0] });
        insist(Promise::Isolation, async || match self.load_state().await {
            Ok(LoadState::Loaded) => Ok(()),
            state => Err(format!("after a new partition the state is {state:?}")),
        })
        .await?;
        self.insert().await
    }

    pub async fn drop_oldest_partition(&mut self) -> Result<()> {
        if self.partitions.is_empty() {
            return Ok(());
        }
        let TrackedPartition { name, first_key, .. } = self.partitions.remove(0);
        let keys = first_key..self.partitions.first().map_or(i64::MAX, |next| next.first_key);
        let partition_names = vec![name.clone()];
        let request =
            ReleasePartitionsRequest { collection_name: COLLECTION.into(), partition_names, ..Default::default() };
        insist(Promise::Isolation, async || {
            let response = with_timeout(self.site.client().milvus.release_partitions(request.clone())).await;
            response.and_then(|status| check_status(Some(status))).map_err(format_error)
        })
        .await?;
        self.model.rows.retain(|key| !keys.contains(key));
        self.backup = None;
        self.check_rows().await?;
        self.site.command(&format!("partition drop {COLLECTION} {name}")).await?;
        self.check_rows().await
    }

    /// One streaming node stops acknowledging appends while clients start DDLs and abandon them. `variant` selects the
    /// DDLs.
    pub async fn stall_wal(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        let bystander = self.model.next_name();
        insist(Promise::Progress, async || self.site.client().create(&bystander).await.map_err(format_error)).await?;
        let owner = self.wal_owner(&bystander).await?;
        let nodes = self.sim.nodes().await?;
        let stalled = STREAMING_NODES[usize::from(owner == nodes[0].server_id)];
        self.sim.set_knobs(stalled, Knobs { mute: true, ..Knobs::default() }).await?;
        for choice in [variant % 4, variant / 4 % 4, variant / 16 % 4] {
            let _ = timeout(ABANDON_TIMEOUT, self.send_ddl(choice)).await;
        }
        let result = self.expect_ddl_succeeds(&bystander).await;
        // The balancer may have moved the bystander's WAL in the meantime.
        if self.wal_owner(&bystander).await? == owner {
            result?;
        }
        self.back_up().await?;
        self.sim.set_knobs(stalled, Knobs::default()).await?;
        self.wait_for_broadcasts().await?;
        insist(Promise::Progress, async || self.site.client().remove(&bystander).await.map_err(format_error)).await?;
        self.insert().await
    }

    pub async fn wait_for_broadcasts(&self) -> Result<()> {
        insist(Promise::Work, async || {
            let response = self.site.try_command("broadcast list").await.map_err(|err| err.text)?;
            if response["pending"] == 0 { Ok(()) } else { Err(format!("the broadcasts are {response}")) }
        })
        .await
    }

    async fn send_ddl(&mut self, choice: usize) {
        let mut client = self.site.client();
        let name = self.model.next_name();
        match choice {
            0 => drop(client.milvus.flush_all(FlushAllRequest::default()).await),
            1 => drop(alter(client, COLLECTION, &name).await),
            _ => drop(create_partition(client, &name).await),
        }
    }

    async fn wal_owner(&self, collection: &str) -> Result<Value> {
        let found =
            insist(Promise::Progress, async || self.site.client().describe(collection).await.map_err(format_error));
        let pchannel = found.await?.physical_channel_names.concat();
        Ok(self.site.command(&format!("channel describe {pchannel}")).await?["node"].take())
    }

    /// Also checks DescribeCollection, without which proxies cannot serve the collection.
    async fn expect_ddl_succeeds(&self, collection: &str) -> Result<()> {
        let request = DescribeCollectionRequest { collection_name: collection.into(), ..Default::default() };
        insist_within(FAILOVER_LIMIT, Promise::Isolation, async || {
            alter(self.site.client(), collection, "green").await.map_err(format_error)?;
            let result = with_timeout(self.site.client().rootcoord.describe_collection(request.clone())).await;
            result.and_then(|response| check_status(response.status)).map_err(format_error)
        })
        .await
    }

    /// Checks that deletes older than all unflushed rows are compacted out of L0.
    pub async fn compact_deletes(&mut self) -> Result<()> {
        self.flush().await?;
        self.insert().await?;
        insist(Promise::Work, async || {
            let _ = self.site.try_command(&format!("compaction run {COLLECTION} --deletes")).await;
            let list = format!("segment list --collection {COLLECTION} --state flushed --limit 1000");
            let response = self.site.try_command(&list).await.map_err(|err| err.text)?;
            let remaining = items(&response["segments"]).iter().find(|segment| segment["level"] == "L0");
            remaining.map_or(Ok(()), |segment| Err(format!("these deletes are not compacted: {segment}")))
        })
        .await?;
        self.check_rows().await
    }
}
