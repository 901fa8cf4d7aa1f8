//! Steps that cause one problem and then apply its remedy. `roostctl problems` must report it only in between.

use std::fs;

use anyhow::Result;
use prost::Message;
use roost_state_machine::pb::common::{MessageId, WalName};
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, RequestOp, TxnRequest};
use roost_state_machine::pb::migration::BeginImportRequest;
use roost_state_machine::pb::migration::migration_client::MigrationClient;
use roost_state_machine::pb::milvus::FlushAllRequest;
use roost_state_machine::pb::sim::{Knobs, Power};
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;

use super::checks::{Promise, insist, items};
use super::clients::put_op;
use super::runner::is_simulated;
use super::world::{DATA_NODE, QUERY_NODES, STREAMING_NODES, World};
use crate::support::client::{channel, with_timeout};
use crate::support::etcd::EtcdClient;

const TLS_FILES: [(&str, &str); 3] =
    [("ROOST_TLS_CERTIFICATE", "node.crt"), ("ROOST_TLS_KEY", "node.key"), ("ROOST_TLS_AUTHORITY", "ca.crt")];

impl World<'_> {
    /// The variant chooses the problem. Some take minutes to appear, so only the simulation causes them.
    pub async fn cause_problem(&mut self, node: usize, variant: usize) -> Result<()> {
        if !is_simulated() || !self.site.is_whole() || !self.older.is_empty() || self.has_troubled_workers {
            return Ok(());
        }
        // Waits until the pchannels have owners. After a restore they have none for a session's TTL, and inserts fail.
        self.flush().await?;
        let kind = match variant % 23 {
            0 => self.deny_writes().await?,
            1 => self.drain_data_node().await?,
            2 => self.lose_object_store().await?,
            3 => self.lose_file().await?,
            4 => self.fill_data_node().await?,
            5 => self.delay_tasks().await?,
            6 => self.configure_differently(node).await?,
            7 => self.run_unsupported_version().await?,
            8 => self.store_node_local_setting().await?,
            9 => self.fail_index_builds().await?,
            10 => self.fail_sorts().await?,
            // Checkpoints do not age while timestamps are ahead of the clocks.
            11 if self.have_clocks_jumped => return Ok(()),
            11 => self.delay_checkpoint().await?,
            12 => self.freeze_query_nodes().await?,
            13 => self.mix_wal_kinds().await?,
            14 => self.use_wrong_root_path().await?,
            15 => self.damage_manifests().await?,
            16 => self.lose_file_resource().await?,
            17 => self.use_expiring_certificate(node).await?,
            18 => self.leave_removed_member_running(node).await?,
            19 => self.lose_backup_folder().await?,
            20 => self.lose_query_nodes().await?,
            21 => self.fail_gc().await?,
            _ => self.delay_broadcast().await?,
        };
        self.site.expect_end_of_problem(kind).await?;
        self.check_rows().await
    }

    async fn reported(&self, kind: &'static str) -> Result<&'static str> {
        self.site.expect_problem(&[kind]).await.map(|()| kind)
    }

    /// Some problems are known to only one node.
    async fn find_problem_at(&self, node: usize, kind: &'static str) -> Result<&'static str, String> {
        let report = self.site.problems_at(&[node]).await;
        let is_reported = items(&report["problems"]).iter().any(|problem| problem["kind"] == kind);
        if is_reported { Ok(kind) } else { Err(format!("{kind} is not in {report}")) }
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
        self.scan_until_problem("files_missing", true).await?;
        files.iter().zip(contents).try_for_each(|(file, content)| fs::write(file, content))?;
        self.scan_until_problem("files_missing", false).await?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        Ok("files_missing")
    }

    async fn scan_until_problem(&self, kind: &str, is_expected: bool) -> Result<()> {
        self.end_store_errors()?;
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
        self.site.expect_problem(&["import_failing"]).await?;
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

    async fn run_unsupported_version(&self) -> Result<&'static str> {
        let nodes = self.sim.nodes().await?;
        self.sim.set_version(DATA_NODE, "3.1.0").await?;
        let kind = self.reported("worker_version").await?;
        self.sim.set_version(DATA_NODE, &nodes[DATA_NODE as usize - 1].milvus_version).await?;
        Ok(kind)
    }

    /// `config set` would reject this setting, but a write through the etcd API is not validated.
    async fn store_node_local_setting(&self) -> Result<&'static str> {
        let success = vec![put_op("by-dev/config/minio/bucketName", b"other".to_vec())];
        self.site.commit(TxnRequest { success, ..Default::default() }).await?;
        let kind = self.reported("setting_ignored").await?;
        self.site.command("config unset minio.bucketName").await?;
        Ok(kind)
    }

    async fn fail_index_builds(&mut self) -> Result<&'static str> {
        self.site.command("config set index.min_segment_rows=1").await?;
        self.sim.set_knobs(DATA_NODE, Knobs { full_disk: true, ..Knobs::default() }).await?;
        self.insert().await?;
        self.flush().await?;
        let kind = self.reported("index_failing").await?;
        self.sim.set_knobs(DATA_NODE, Knobs::default()).await?;
        self.site.expect_end_of_problem(kind).await?;
        self.site.command("config unset index.min_segment_rows").await?;
        Ok(kind)
    }

    /// Only unsorted segments lose their binlogs, because a compaction that is given up stays a problem for 10 minutes.
    async fn fail_sorts(&mut self) -> Result<&'static str> {
        self.sim.power(DATA_NODE, Power::Stopped).await?;
        let earlier = self.site.referenced_files().await?;
        self.insert().await?;
        self.flush().await?;
        let mut files = &self.site.referenced_files().await? - &earlier;
        files.retain(|file| file.iter().any(|part| part == "insert_log"));
        let contents = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
        files.iter().try_for_each(fs::remove_file)?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        let kind = self.reported("tasks_failing").await?;
        files.iter().zip(contents).try_for_each(|(file, content)| fs::write(file, content))?;
        Ok(kind)
    }

    /// Unflushed rows hold the checkpoint back.
    async fn delay_checkpoint(&mut self) -> Result<&'static str> {
        self.site.command("config set compaction.checkpoint_lag_max_ms=1000").await?;
        self.insert().await?;
        let kind = self.reported("checkpoint_lag").await?;
        self.flush().await?;
        self.site.command("config unset compaction.checkpoint_lag_max_ms").await?;
        Ok(kind)
    }

    async fn freeze_query_nodes(&mut self) -> Result<&'static str> {
        self.set_idle_timeout(0).await?;
        // Gives restarted query nodes the time to register.
        self.import("import").await?;
        self.command_query_nodes("node freeze").await?;
        self.insert().await?;
        self.flush().await?;
        let kind = self.reported("collection_stale").await?;
        self.command_query_nodes("node freeze --undo").await?;
        Ok(kind)
    }

    /// Each attempt lists the nodes again, because the session of a crashed one may end in between.
    async fn command_query_nodes(&self, line: &str) -> Result<()> {
        insist(Promise::Progress, async || {
            let list = self.site.try_command("node list --role querynode").await.map_err(|err| err.text)?;
            for worker in items(&list["nodes"]) {
                self.site.try_command(&format!("{line} {}", worker["id"])).await.map_err(|err| err.text)?;
            }
            Ok(())
        })
        .await
    }

    /// Both checkpoints change in one transaction, because Roost would store a single kind as the `mq.type`.
    async fn mix_wal_kinds(&self) -> Result<&'static str> {
        let mut put = TxnRequest::default();
        let mut delete = TxnRequest::default();
        for (number, wal) in [(14, WalName::Kafka), (15, WalName::Pulsar)] {
            let key = format!("by-dev/meta/streamingnode-meta/wal/by-dev-rootcoord-dml_{number}/consume-checkpoint");
            let message_id = Some(MessageId { id: "1".into(), wal_name: wal.into() });
            put.success.push(put_op(&key, RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec()));
            let range = DeleteRangeRequest { key: key.as_str().into(), ..Default::default() };
            delete.success.push(RequestOp { request: Some(Request::RequestDeleteRange(range)) });
        }
        self.site.commit(put).await?;
        let kind = self.reported("log_mismatch").await?;
        self.site.commit(delete).await?;
        Ok(kind)
    }

    /// Looks for the coordinator as a Milvus node with another `etcd.rootPath` does, and then stops.
    async fn use_wrong_root_path(&self) -> Result<&'static str> {
        insist(Promise::Problems, async || {
            // Each node reports only its own callers, and any node may be asked whether the problem has ended.
            for node in self.site.indexes() {
                let etcd = EtcdClient::new(&self.site.addrs(node).client);
                etcd.get_prefix("mine/meta/session/mixcoord").await.map_err(|status| status.to_string())?;
            }
            self.find_problem_at(0, "name_mismatch").await
        })
        .await
    }

    async fn damage_manifests(&mut self) -> Result<&'static str> {
        self.upgrade_workers().await?;
        self.set_storage_v3(true).await?;
        // Otherwise a compaction could replace the segments.
        self.sim.power(DATA_NODE, Power::Stopped).await?;
        self.insert().await?;
        self.flush().await?;
        let mut files = self.site.referenced_files().await?;
        files.retain(|file| file.extension().is_some_and(|extension| extension == "avro"));
        let contents = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
        files.iter().zip(&contents).try_for_each(|(file, content)| fs::write(file, &content[..content.len() / 2]))?;
        self.scan_until_problem("storage_format", true).await?;
        self.run_gc_without_tolerance().await?;
        files.iter().zip(contents).try_for_each(|(file, content)| fs::write(file, content))?;
        self.scan_until_problem("storage_format", false).await?;
        self.site.check_files().await?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        Ok("storage_format")
    }

    async fn lose_file_resource(&mut self) -> Result<&'static str> {
        self.upgrade_workers().await?;
        self.backup = None;
        let file = self.site.dirs.store.join("words.txt");
        fs::write(&file, "a")?;
        let add = format!("file-resource add words {}", file.display());
        self.site.command_until(&add, "file-resource list", "words.txt").await?;
        fs::remove_file(&file)?;
        // A restarted node fetches the file again.
        self.sim.power(DATA_NODE, Power::Stopped).await?;
        self.sim.power(DATA_NODE, Power::Running).await?;
        let kind = self.reported("file_resources").await?;
        self.site.command_until("file-resource remove words", "file-resource list", r#""resources":[]"#).await?;
        Ok(kind)
    }

    async fn use_expiring_certificate(&mut self, node: usize) -> Result<&'static str> {
        let original = self.site.nodes[node].variables.clone();
        let files = TLS_FILES.map(|(variable, file)| (variable, self.home().join(file).display().to_string()));
        self.site.nodes[node].variables.extend(files.into_iter().chain([("ROOST_TLS_MODE", "allow".to_owned())]));
        self.install_certificate(3).await?;
        self.restart(node).await?;
        let kind = self.reported("certificate_ends").await?;
        self.install_certificate(90).await?;
        self.site.expect_end_of_problem(kind).await?;
        self.site.nodes[node].variables = original;
        self.restart(node).await?;
        Ok(kind)
    }

    async fn install_certificate(&mut self, days: u32) -> Result<()> {
        let name = self.model.next_name();
        let dir = self.home().join(format!("tls-{name}"));
        fs::create_dir(&dir)?;
        self.site.command(&format!("cert create --dir {} --days {days} node", dir.display())).await?;
        for (_, file) in TLS_FILES {
            fs::rename(dir.join("node").join(file), self.home().join(file))?;
        }
        Ok(())
    }

    async fn leave_removed_member_running(&mut self, node: usize) -> Result<&'static str> {
        self.remove_member(node).await?;
        let kind = insist(Promise::Problems, async || self.find_problem_at(node, "member_removed").await).await?;
        self.heal_and_check().await?;
        let report = self.site.problems_at(&[node]).await.to_string();
        Promise::ProblemsClear.require(!report.contains(kind), || format!("{kind} lasts: {report}"))?;
        Ok(kind)
    }

    async fn lose_backup_folder(&mut self) -> Result<&'static str> {
        self.back_up().await?;
        let dir = &self.site.dirs.backups;
        let aside = self.home().join("backups-aside");
        fs::rename(dir, &aside)?;
        fs::write(dir, "not a folder")?;
        let has_failed = self.site.try_command("backup now").await.is_err();
        Promise::Commands.require(has_failed, || "a backup succeeded without its folder".to_owned())?;
        let kind = self.reported("backup_failing").await?;
        fs::remove_file(dir)?;
        fs::rename(aside, dir)?;
        self.back_up().await?;
        Ok(kind)
    }

    async fn lose_query_nodes(&mut self) -> Result<&'static str> {
        self.import("import").await?;
        for number in QUERY_NODES {
            self.sim.power(number, Power::Crashed).await?;
        }
        // An idle collection is missed only when it is searched.
        let kind = insist(Promise::Problems, async || {
            let _ = self.sim.keys(self.collection.collection_id).await;
            self.find_problem_at(0, "collection_unserved").await
        })
        .await?;
        self.set_worker_power(Power::Running).await?;
        Ok(kind)
    }

    async fn fail_gc(&mut self) -> Result<&'static str> {
        self.heal().await?;
        // No step makes partition statistics. A symlink loop makes their folder inaccessible even to root.
        let dir = self.site.dirs.store.join("part_stats");
        std::os::unix::fs::symlink(&dir, &dir)?;
        self.scan_until_problem("gc_failing", true).await?;
        fs::remove_file(dir)?;
        self.run_gc().await?;
        Ok("gc_failing")
    }

    async fn delay_broadcast(&mut self) -> Result<&'static str> {
        for number in STREAMING_NODES {
            self.sim.set_knobs(number, Knobs { mute: true, ..Knobs::default() }).await?;
        }
        let _ = with_timeout(self.site.client().milvus.flush_all(FlushAllRequest::default())).await;
        let kind = self.reported("broadcast_late").await?;
        self.heal_workers().await?;
        Ok(kind)
    }

    /// The cluster must be empty, and stays so.
    pub async fn abort_migration(&self) -> Result<()> {
        let begin =
            BeginImportRequest { digest: vec![1; 32], batches: 1, root_path: "by-dev".into(), ..Default::default() };
        insist(Promise::Progress, async || {
            let mut client = MigrationClient::new(channel(&self.site.any_healthy().internal));
            with_timeout(client.begin_import(begin.clone())).await.map_err(|error| format!("{error:?}"))
        })
        .await?;
        self.site.expect_problem(&["migration_open"]).await?;
        self.site.command("import milvus --abort").await?;
        self.site.expect_end_of_problem("migration_open").await
    }
}
