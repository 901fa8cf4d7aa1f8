//! The model's two-phase import step. Only deletes after the commit affect imported rows, in searches and compactions.

use std::ops::Range;

use roost::client::data::CommitImportJobRequest;
use roost::pb::common::KeyValuePair;
use roost::pb::data::AbortImportRequest;

use super::{MANY_ROWS, Model, SHORT_STEPS, Step};
use crate::rows::TIMEOUT;
use crate::rows::leader::call;
use crate::support::eventually;

const VERSION: &str = "3.0.0";
const UNFINISHED: [&str; 3] = ["scanning", "writing", "building"];

impl Model {
    pub(super) async fn import_in_two_phases(&mut self) {
        self.upgrade_nodes().await;
        let (aborted, _) = self.prepare_import(100).await;
        call!(self.env, datacoord.abort_import(AbortImportRequest { base: None, job_id: aborted }));
        assert_eq!(self.wait_for_import(aborted, &[]).await.0, "failed");
        self.env.unknown.clear();

        let (id, keys) = self.prepare_import(MANY_ROWS).await;
        // An uncommitted job does not block deletes from being applied.
        self.env.delete(vec![keys.start]).await;
        self.compact(Step::ApplyDeletes, &[]).await;
        self.interleave(&SHORT_STEPS).await;
        // A compaction after the commit writes this delete into the imported segments, where it must have no effect.
        self.env.delete(vec![keys.start + 1]).await;
        self.env.unknown.extend(keys.clone());
        assert_eq!(self.wait_for_import(id, &[]).await.0, "uncommitted");

        call!(self.env, operator.commit_import_job(CommitImportJobRequest { id }));
        self.delete(vec![keys.start + 2]).await;
        eventually("the committed rows are found", TIMEOUT, async || {
            self.env.check_rows("after a commit").await.is_superset(&self.env.unknown).then_some(())
        })
        .await;
        self.env.keys.append(&mut self.env.unknown);
        self.compact(Step::ApplyDeletes, &[]).await;
        self.compact(Step::Merge, &[]).await;
    }

    /// Returns a job that waits for its commit, and its keys.
    async fn prepare_import(&mut self, count: i64) -> (i64, Range<i64>) {
        let partition_id = self.random_partition();
        let keys = self.new_keys(count, partition_id);
        self.env.unknown.extend(keys.clone());
        let option = KeyValuePair { key: "auto_commit".into(), value: "false".into() };
        let id = self.submit(&keys, partition_id, vec![option]).await;
        assert_eq!(self.wait_for_import(id, &UNFINISHED).await.0, "uncommitted");
        (id, keys)
    }

    pub(super) async fn upgrade_nodes(&mut self) {
        for old in self.env.sim.nodes().await.unwrap().iter().filter(|node| node.milvus_version != VERSION) {
            self.env.sim.set_version(old.number, VERSION).await.unwrap();
            eventually("the node has a new session", TIMEOUT, async || {
                let nodes = self.env.sim.nodes().await.ok()?;
                nodes.iter().any(|node| node.number == old.number && node.server_id > old.server_id).then_some(())
            })
            .await;
        }
    }
}
