//! The step for imports in two phases. Only deletes after the commit affect their rows, in searches and in compactions.

use std::ops::Range;

use roost::client::data::CommitImportJobRequest;
use roost::pb::common::KeyValuePair;
use roost::pb::data::AbortImportRequest;

use super::{MANY_ROWS, Model, SHORT, Step};
use crate::rows::RECOVERY;
use crate::rows::leader::ask;
use crate::support::eventually;

const VERSION: &str = "3.0.0";
const UNFINISHED: [&str; 3] = ["scanning", "writing", "building"];

impl Model {
    pub(super) async fn import_in_two_phases(&mut self) {
        self.upgrade_nodes().await;
        let (aborted, _) = self.uncommitted(100).await;
        ask!(self.life, datacoord.abort_import(AbortImportRequest { base: None, job_id: aborted }));
        assert_eq!(self.import_leaves(aborted, &[]).await.0, "failed");
        self.life.unknown.clear();

        let (id, keys) = self.uncommitted(MANY_ROWS).await;
        // The waiting job holds no deletes back.
        self.life.delete(vec![keys.start]).await;
        self.compact(Step::ApplyDeletes, &[]).await;
        self.meanwhile(&SHORT).await;
        // A compaction after the commit writes this delete into the imported segments, where it must have no effect.
        self.life.delete(vec![keys.start + 1]).await;
        self.life.unknown.extend(keys.clone());
        assert_eq!(self.import_leaves(id, &[]).await.0, "uncommitted");

        ask!(self.life, operator.commit_import_job(CommitImportJobRequest { id }));
        self.delete(vec![keys.start + 2]).await;
        eventually("the committed rows are found", RECOVERY, async || {
            self.life.check("after a commit").await.is_superset(&self.life.unknown).then_some(())
        })
        .await;
        self.life.keys.append(&mut self.life.unknown);
        self.compact(Step::ApplyDeletes, &[]).await;
        self.compact(Step::Merge, &[]).await;
    }

    /// Returns a job that waits for its commit, and its keys.
    async fn uncommitted(&mut self, count: i64) -> (i64, Range<i64>) {
        let partition_id = self.any_partition();
        let keys = self.new_keys(count, partition_id);
        self.life.unknown.extend(keys.clone());
        let option = KeyValuePair { key: "auto_commit".into(), value: "false".into() };
        let id = self.submit(&keys, partition_id, vec![option]).await;
        assert_eq!(self.import_leaves(id, &UNFINISHED).await.0, "uncommitted");
        (id, keys)
    }

    pub(super) async fn upgrade_nodes(&mut self) {
        for old in self.life.sim.nodes().await.unwrap().iter().filter(|node| node.milvus_version != VERSION) {
            self.life.sim.replace(old.number, VERSION).await.unwrap();
            eventually("the node has a new session", RECOVERY, async || {
                let nodes = self.life.sim.nodes().await.ok()?;
                nodes.iter().any(|node| node.number == old.number && node.server_id > old.server_id).then_some(())
            })
            .await;
        }
    }
}
