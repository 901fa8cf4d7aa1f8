//! The model's snapshot step: a restore yields exactly the rows at snapshot time, despite later changes and GC.

use std::collections::BTreeSet;

use rand::RngExt;
use roost::pb::milvus::{DropCollectionRequest, LoadCollectionRequest};
use serde_json::Value;

use super::{Model, Step};
use crate::rows::TIMEOUT;
use crate::rows::leader::call;
use crate::rows::life::NAME;
use crate::support::eventually;

const SNAPSHOT: &str = "before";
const RESTORED: &str = "restored";
/// Steps that drop files that the snapshot references.
const DROPPING_STEPS: [Step; 4] = [Step::Merge, Step::ApplyDeletes, Step::DropPartition, Step::DropIndex];

impl Model {
    pub(super) async fn snapshot(&mut self) {
        self.upgrade_nodes().await;
        self.write().await;
        let keys = self.env.keys.clone();
        self.ensure(&["create", NAME, SNAPSHOT], "list", "snapshots", |row| row["state"] == "ready").await;
        self.write().await;
        self.interleave(&DROPPING_STEPS).await;
        self.run_gc().await;

        let id = self.restore().await;
        let request = LoadCollectionRequest { collection_name: RESTORED.into(), ..Default::default() };
        call!(self.env, milvus.load_collection(request));
        let found = eventually("the copy is loaded", TIMEOUT, async || self.env.sim.keys(id).await.ok()).await;
        assert_eq!(found.len(), keys.len(), "seed {}: the number of restored rows", self.seed);
        assert!(BTreeSet::from_iter(found) == keys, "seed {}: other rows were restored", self.seed);

        let request = DropCollectionRequest { collection_name: RESTORED.into(), ..Default::default() };
        call!(self.env, milvus.drop_collection(request));
        eventually("the snapshot is dropped", TIMEOUT, async || {
            self.snapshot_ctl(&["drop", NAME, SNAPSHOT]).await;
            self.snapshot_ctl(&["list"]).await?["snapshots"].as_array()?.is_empty().then_some(())
        })
        .await;
    }

    /// Restores the snapshot while the leader or a data node dies. Returns the new collection.
    async fn restore(&mut self) -> i64 {
        let jobs = eventually("restores are listed", TIMEOUT, async || self.snapshot_ctl(&["jobs"]).await).await;
        let earlier = jobs["jobs"].as_array().unwrap().iter().filter_map(|job| job["id"].as_i64()).max();
        let command = ["restore", NAME, SNAPSHOT, "--as", RESTORED];
        let id =
            self.ensure(&command, "jobs", "jobs", |job| job["id"].as_i64() > earlier).await["id"].as_i64().unwrap();
        if self.random.random() {
            self.kill_leader().await
        } else {
            self.lose_node("datanode").await
        }
        eventually("the restore completes", TIMEOUT, async || {
            let jobs = self.snapshot_ctl(&["jobs"]).await?;
            let job = jobs["jobs"].as_array()?.last()?;
            assert!(job["reason"].is_null(), "seed {}: {job}", self.seed);
            (job["state"] == "completed").then_some(id)
        })
        .await
    }

    /// Retries a command until a listing shows its effect, and returns that row. An election can interrupt any call.
    async fn ensure(&mut self, command: &[&str], list: &str, rows: &str, is_match: impl Fn(&Value) -> bool) -> Value {
        eventually(&command.join(" "), TIMEOUT, async || {
            self.snapshot_ctl(command).await;
            self.snapshot_ctl(&[list]).await?[rows].as_array()?.iter().find(|row| is_match(row)).cloned()
        })
        .await
    }

    async fn snapshot_ctl(&self, words: &[&str]) -> Option<Value> {
        let output = self.env.cluster.ctl(&[&["--yes", "-o", "json", "collection-snapshot"], words].concat()).await;
        (output.code == 0).then(|| output.json())
    }
}
