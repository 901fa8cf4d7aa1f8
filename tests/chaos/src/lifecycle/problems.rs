//! Steps that cause one problem and then apply its remedy. `roostctl problems` must report it only in between.

use std::fs;

use anyhow::Result;
use roost_core::pb::sim::{Knobs, Power};

use super::checks::{Promise, insist};
use super::runner::is_simulated;
use super::world::{DATA_NODE, World};

impl World<'_> {
    /// The variant chooses the problem. Some take minutes to appear, so only the simulation causes them.
    pub async fn cause_problem(&mut self, node: usize, variant: usize) -> Result<()> {
        if !is_simulated() || !self.site.is_whole() || !self.older.is_empty() || self.has_troubled_workers {
            return Ok(());
        }
        let kind = match variant % 7 {
            0 => self.deny_writes().await?,
            1 => self.drain_data_node().await?,
            2 => self.lose_object_store().await?,
            3 => self.lose_file().await?,
            4 => self.fill_data_node().await?,
            5 => self.delay_tasks().await?,
            _ => self.configure_differently(node).await?,
        };
        self.site.expect_end_of_problem(kind).await?;
        self.check_rows().await
    }

    async fn reported(&self, kind: &'static str) -> Result<&'static str> {
        self.site.expect_problem(&[kind]).await.map(|()| kind)
    }

    async fn deny_writes(&self) -> Result<&'static str> {
        self.site.command("config set quota.force_deny_writing=true").await?;
        let kind = self.reported("requests_denied").await?;
        self.site.command("config unset quota.force_deny_writing").await?;
        Ok(kind)
    }

    async fn drain_data_node(&mut self) -> Result<&'static str> {
        // After an import the node is certain to have registered.
        self.import("import").await?;
        let id = self.sim.nodes().await?[DATA_NODE as usize - 1].server_id;
        self.site.command(&format!("node drain {id}")).await?;
        let kind = self.reported("worker_withdrawn").await?;
        self.site.command(&format!("node drain {id} --undo")).await?;
        Ok(kind)
    }

    async fn lose_object_store(&mut self) -> Result<&'static str> {
        self.site.nodes.iter().try_for_each(|node| node.slow_store(1, 100))?;
        let kind = self.reported("object_store").await?;
        self.insert().await?;
        self.site.nodes.iter().try_for_each(|node| node.slow_store(0, 0))?;
        Ok(kind)
    }

    async fn lose_file(&mut self) -> Result<&'static str> {
        self.import("import").await?;
        // Otherwise a compaction could replace the segments.
        self.sim.power(DATA_NODE, Power::Stopped).await?;
        let files = self.site.referenced_files().await?;
        let contents = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
        files.iter().try_for_each(fs::remove_file)?;
        self.scan_until("files_missing", true).await?;
        files.iter().zip(contents).try_for_each(|(file, content)| fs::write(file, content))?;
        self.scan_until("files_missing", false).await?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        Ok("files_missing")
    }

    async fn scan_until(&self, kind: &str, is_expected: bool) -> Result<()> {
        insist(Promise::Problems, async || {
            let _ = self.site.try_command("gc run --dry-run --wait").await;
            let report = self.site.problems().await.to_string();
            if report.contains(kind) == is_expected { Ok(()) } else { Err(format!("after a dry run: {report}")) }
        })
        .await
    }

    async fn fill_data_node(&mut self) -> Result<&'static str> {
        self.sim.set_knobs(DATA_NODE, Knobs { full_disk: true, ..Knobs::default() }).await?;
        let job = self.submit_import("import").await?;
        if job.is_some() {
            self.site.expect_problem(&["import_failing"]).await?;
        }
        self.sim.set_knobs(DATA_NODE, Knobs::default()).await?;
        self.await_import(job).await?;
        Ok("import_failing")
    }

    async fn delay_tasks(&mut self) -> Result<&'static str> {
        self.site.command("config set compaction.task_wait_max_ms=10000").await?;
        self.sim.set_knobs(DATA_NODE, Knobs { slow_ms: 8_000, ..Knobs::default() }).await?;
        self.insert().await?;
        self.flush().await?;
        let kind = self.reported("tasks_late").await?;
        self.sim.set_knobs(DATA_NODE, Knobs::default()).await?;
        self.site.command("config unset compaction.task_wait_max_ms").await?;
        Ok(kind)
    }

    async fn configure_differently(&mut self, node: usize) -> Result<&'static str> {
        self.site.nodes[node].variables.push(("ROOST_QUERY_HANDOFF_DELAY_MS", "1234".to_owned()));
        self.restart(node).await?;
        let kind = self.reported("settings_differ").await?;
        self.site.nodes[node].variables.pop();
        self.restart(node).await?;
        Ok(kind)
    }
}
