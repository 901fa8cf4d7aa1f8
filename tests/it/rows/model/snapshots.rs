//! The step with a snapshot: whatever changes and is collected after it, its restore has exactly the rows of its time.

use std::collections::BTreeSet;

use rand::RngExt;
use roost::pb::milvus::{DropCollectionRequest, LoadCollectionRequest};
use serde_json::Value;

use super::{Model, Step};
use crate::rows::RECOVERY;
use crate::rows::leader::ask;
use crate::rows::life::NAME;
use crate::support::eventually;

const SNAPSHOT: &str = "before";
const RESTORED: &str = "restored";
/// Steps that drop files which the snapshot names.
const DROPPING: [Step; 4] = [Step::Merge, Step::ApplyDeletes, Step::DropPartition, Step::DropIndex];

impl Model {
    pub(super) async fn snapshot(&mut self) {
        self.upgrade_nodes().await;
        self.flush().await;
        let keys = self.life.keys.clone();
        self.ensure(&["create", NAME, SNAPSHOT], "list", "snapshots", |row| row["state"] == "ready").await;
        self.write().await;
        self.meanwhile(&DROPPING).await;
        self.collect().await;

        let id = self.restore().await;
        let request = LoadCollectionRequest { collection_name: RESTORED.into(), ..Default::default() };
        ask!(self.life, milvus.load_collection(request));
        let found = eventually("the copy is loaded", RECOVERY, async || self.life.sim.keys(id).await.ok()).await;
        assert_eq!(found.len(), keys.len(), "seed {}: the number of restored rows", self.seed);
        assert!(BTreeSet::from_iter(found) == keys, "seed {}: other rows were restored", self.seed);

        let request = DropCollectionRequest { collection_name: RESTORED.into(), ..Default::default() };
        ask!(self.life, milvus.drop_collection(request));
        eventually("the snapshot is dropped", RECOVERY, async || {
            self.verb(&["drop", NAME, SNAPSHOT]).await;
            self.verb(&["list"]).await?["snapshots"].as_array()?.is_empty().then_some(())
        })
        .await;
    }

    /// Restores the snapshot while the leader or a data node dies. Returns the new collection.
    async fn restore(&mut self) -> i64 {
        let jobs = eventually("restores are listed", RECOVERY, async || self.verb(&["jobs"]).await).await;
        let earlier = jobs["jobs"].as_array().unwrap().iter().filter_map(|job| job["id"].as_i64()).max();
        let command = ["restore", NAME, SNAPSHOT, "--as", RESTORED];
        let id =
            self.ensure(&command, "jobs", "jobs", |job| job["id"].as_i64() > earlier).await["id"].as_i64().unwrap();
        match self.random.random() {
            true => self.kill_leader().await,
            false => self.lose("datanode").await,
        }
        eventually("the restore completes", RECOVERY, async || {
            let jobs = self.verb(&["jobs"]).await?;
            let job = jobs["jobs"].as_array()?.last()?;
            assert!(job["reason"].is_null(), "seed {}: {job}", self.seed);
            (job["state"] == "completed").then_some(id)
        })
        .await
    }

    /// Repeats a verb until a list shows its effect, and returns that row. An election can interrupt any call.
    async fn ensure(&mut self, verb: &[&str], list: &str, rows: &str, is_meant: impl Fn(&Value) -> bool) -> Value {
        eventually(&verb.join(" "), RECOVERY, async || {
            self.verb(verb).await;
            self.verb(&[list]).await?[rows].as_array()?.iter().find(|row| is_meant(row)).cloned()
        })
        .await
    }

    async fn verb(&self, words: &[&str]) -> Option<Value> {
        let ran = self.life.cluster.ctl(&[&["--yes", "-o", "json", "collection-snapshot"], words].concat()).await;
        (ran.code == 0).then(|| ran.json())
    }
}
