//! The troubles of Milvus' nodes, and the changes of what they serve. A trouble must not spread to a collection whose
//! own nodes are well, and work that waits must end or be a problem.

use std::time::Duration;

use anyhow::Result;
use roost_core::pb::common::{KeyValuePair, LoadState};
use roost_core::pb::milvus::{
    AlterCollectionRequest, CreatePartitionRequest, DescribeCollectionRequest, FlushAllRequest, GetLoadStateRequest,
    ReleasePartitionsRequest, ShowPartitionsRequest,
};
use roost_core::pb::sim::{Knobs, Metrics, Power};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::checks::{PROMPT, Promise, insist, items, within};
use super::world::{DATA_NODE, QUERY_NODES, STREAMING_NODES, World};
use crate::load::rows::NAME;
use crate::support::client::{Client, Refusal, accepted, answered};

const BUSY_MS: u32 = 2_500;
const IMPATIENCE: Duration = Duration::from_secs(1);

pub struct KnownPartition {
    name: String,
    pub id: i64,
    /// It has the inserts from this key on, up to those of the next partition.
    first_key: i64,
}

fn text(refusal: Refusal) -> String {
    format!("{refusal:?}")
}

async fn alter(mut client: Client, collection: &str, value: &str) -> Result<(), Refusal> {
    let properties = vec![KeyValuePair { key: "colour".into(), value: value.into() }];
    let request = AlterCollectionRequest { collection_name: collection.into(), properties, ..Default::default() };
    accepted(Some(answered(client.milvus.alter_collection(request)).await?))
}

/// Returns its id.
async fn create_partition(mut client: Client, name: &str) -> Result<Option<i64>, Refusal> {
    let (collection_name, partition_name) = (NAME.to_owned(), name.to_owned());
    let listing = ShowPartitionsRequest { collection_name: collection_name.clone(), ..Default::default() };
    let creation = CreatePartitionRequest { collection_name, partition_name, ..Default::default() };
    accepted(Some(answered(client.milvus.create_partition(creation)).await?))?;
    let listed = answered(client.milvus.show_partitions(listing)).await?;
    accepted(listed.status)?;
    Ok(listed.partition_names.iter().zip(listed.partition_i_ds).find(|(found, _)| *found == name).map(|(_, id)| id))
}

impl World<'_> {
    /// The variant chooses one node of a role that has two, and its trouble. The last such trouble ends.
    pub async fn trouble_worker(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            self.cure_workers().await?;
            self.check_rows().await?;
        }
        self.has_troubled_workers = true;
        let number = [STREAMING_NODES, QUERY_NODES].concat()[variant % 4];
        match variant / 4 % if self.tools.has_real_nodes { 3 } else { 6 } {
            0 => self.sim.power(number, Power::Crashed).await?,
            1 => self.sim.power(number, Power::Paused).await?,
            2 => self.sim.power(number, Power::Stopped).await?,
            3 => self.sim.turn(number, Knobs { isolated: true, ..Knobs::default() }).await?,
            4 => self.overload(&[number]).await?,
            _ => self.overload(&[STREAMING_NODES, QUERY_NODES].concat()).await?,
        }
        self.check_rows().await?;
        // Imported rows appear only if every coordinator still makes progress.
        self.import("import").await
    }

    async fn overload(&self, numbers: &[u32]) -> Result<()> {
        for number in numbers {
            self.sim.turn(*number, Knobs { slow_ms: BUSY_MS, ..Knobs::default() }).await?;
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

    /// A load that does not fit must say so, and must succeed once there is room.
    pub async fn fill_query_nodes(&mut self) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        self.import("import").await?;
        self.site.command(&format!("load release {NAME}")).await?;
        self.backup = None;
        self.report_memory(100).await?;
        self.site.command(&format!("load start {NAME}")).await?;
        sleep(PROMPT).await;
        let has_cause =
            |problem: &Value| problem["kind"] != "worker_memory" && problem["cause"].to_string().contains("memory");
        if self.load_state().await? != LoadState::Loaded {
            within(PROMPT, Promise::Problems, async || {
                let report = self.site.problems().await;
                let is_named = items(&report["problems"]).iter().any(has_cause);
                if is_named { Ok(()) } else { Err(format!("no load lacks memory in {report}")) }
            })
            .await?;
        }
        self.report_memory(0).await?;
        self.check_rows().await
    }

    async fn report_memory(&self, memory_percent: u32) -> Result<()> {
        for number in QUERY_NODES {
            self.sim.report(number, Metrics { memory_percent, ..Metrics::default() }).await?;
        }
        Ok(())
    }

    async fn load_state(&self) -> Result<LoadState> {
        let request = GetLoadStateRequest { collection_name: NAME.into(), ..Default::default() };
        insist(Promise::Progress, async || {
            let answer = answered(self.site.client().milvus.get_load_state(request.clone())).await.map_err(text)?;
            accepted(answer.status.clone()).map(|()| answer.state()).map_err(text)
        })
        .await
    }

    /// It may be refused for lack of nodes.
    pub async fn set_replicas(&mut self, count: usize) -> Result<()> {
        let _ = self.site.try_command(&format!("replica set {NAME} --replicas {count}")).await;
        self.check_rows().await
    }

    /// Later inserts go into the new partition.
    pub async fn add_partition(&mut self) -> Result<()> {
        let name = self.model.name();
        self.backup = None;
        let creating = async || create_partition(self.site.client(), &name).await.map_err(text);
        let id = insist(Promise::Isolation, creating).await?;
        let id = id.ok_or_else(|| Promise::Commands.broken(format!("the partition {name} is missing")))?;
        self.partitions.push(KnownPartition { name, id, first_key: self.model.numbers(1)[0] });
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
        let KnownPartition { name, first_key, .. } = self.partitions.remove(0);
        let keys = first_key..self.partitions.first().map_or(i64::MAX, |next| next.first_key);
        let partition_names = vec![name.clone()];
        let request = ReleasePartitionsRequest { collection_name: NAME.into(), partition_names, ..Default::default() };
        insist(Promise::Isolation, async || {
            let answer = answered(self.site.client().milvus.release_partitions(request.clone())).await;
            answer.and_then(|status| accepted(Some(status))).map_err(text)
        })
        .await?;
        self.model.rows.retain(|key| !keys.contains(key));
        self.backup = None;
        self.check_rows().await?;
        self.site.command(&format!("partition drop {NAME} {name}")).await?;
        self.check_rows().await
    }

    /// One streaming node answers no append, while callers begin changes and give up. The variant chooses these.
    pub async fn stall_wal(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        let bystander = self.model.name();
        insist(Promise::Progress, async || self.site.client().create(&bystander).await.map_err(text)).await?;
        let owner = self.wal_owner(&bystander).await?;
        let nodes = self.sim.nodes().await?;
        let stalled = STREAMING_NODES[usize::from(owner == nodes[0].server_id)];
        self.sim.turn(stalled, Knobs { mute: true, ..Knobs::default() }).await?;
        for choice in [variant % 4, variant / 4 % 4, variant / 16 % 4] {
            let _ = timeout(IMPATIENCE, self.change(choice)).await;
        }
        let served = self.expect_changes(&bystander).await;
        // The balancer may have moved its WAL meanwhile.
        if self.wal_owner(&bystander).await? == owner {
            served?;
        }
        self.back_up().await?;
        self.sim.turn(stalled, Knobs::default()).await?;
        insist(Promise::Work, async || {
            let listed = self.site.try_command("broadcast list").await.map_err(|failed| failed.text)?;
            if listed["pending"] == 0 { Ok(()) } else { Err(format!("the broadcasts are {listed}")) }
        })
        .await?;
        insist(Promise::Progress, async || self.site.client().remove(&bystander).await.map_err(text)).await?;
        self.insert().await
    }

    async fn change(&mut self, choice: usize) {
        let (mut client, name) = (self.site.client(), self.model.name());
        match choice {
            0 => drop(client.milvus.flush_all(FlushAllRequest::default()).await),
            1 => drop(alter(client, NAME, &name).await),
            _ => drop(create_partition(client, &name).await),
        }
    }

    async fn wal_owner(&self, collection: &str) -> Result<Value> {
        let found = insist(Promise::Progress, async || self.site.client().describe(collection).await.map_err(text));
        let pchannel = found.await?.physical_channel_names.concat();
        Ok(self.site.command(&format!("channel describe {pchannel}")).await?["node"].take())
    }

    /// Proxies serve no collection without its description.
    async fn expect_changes(&self, collection: &str) -> Result<()> {
        let request = DescribeCollectionRequest { collection_name: collection.into(), ..Default::default() };
        within(PROMPT, Promise::Isolation, async || {
            alter(self.site.client(), collection, "green").await.map_err(text)?;
            let described = answered(self.site.client().rootcoord.describe_collection(request.clone())).await;
            described.and_then(|answer| accepted(answer.status)).map_err(text)
        })
        .await
    }

    /// Deletes that are older than all unflushed rows must leave level 0.
    pub async fn compact_deletes(&mut self) -> Result<()> {
        self.flush().await?;
        self.insert().await?;
        insist(Promise::Work, async || {
            let _ = self.site.try_command(&format!("compaction run {NAME} --deletes")).await;
            let listing = format!("segment list --collection {NAME} --state flushed --limit 1000");
            let listed = self.site.try_command(&listing).await.map_err(|failed| failed.text)?;
            let left = items(&listed["segments"]).iter().find(|segment| segment["level"] == "L0");
            left.map_or(Ok(()), |segment| Err(format!("these deletes are not compacted: {segment}")))
        })
        .await?;
        self.check_rows().await
    }
}
