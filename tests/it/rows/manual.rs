//! Runs the examples of `docs/reference/commands.md` in their order, as an operator would type them.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::TIMEOUT;
use super::life::{NAME, TestEnv};
use super::operator::items;
use crate::manual::page::{Page, words};
use crate::support::ctl::COMMAND_TIMEOUT;
use crate::support::etcd::EtcdClient;
use crate::support::{CmdOutput, program};

/// The compaction, import and broadcast ids used in the examples. They do not exist here, so an error is expected.
const MISSING_IDS: [&str; 3] = ["462", "463", "449"];
/// Examples with this host need an etcd. `etcd_copy` runs these commands.
const OTHER_HOST: &str = "etcd-1";

impl TestEnv {
    /// Returns the names and ids of the examples, each with its counterpart in this cluster.
    async fn substitutions(&mut self) -> Vec<(&'static str, String)> {
        let index = self.ctl(&format!("index list --collection {NAME}")).await["indexes"][0]["name"].clone();
        let segment = self.ctl(&format!("segment list --collection {NAME}")).await["segments"][0]["id"].clone();
        let revision = self.ctl(&format!("collection describe {NAME}")).await["revision"].clone();
        let plan = self.ctl(&format!("load plan {NAME}")).await;
        let nodes = self.sim.nodes().await.unwrap();
        let streaming = nodes.iter().find(|node| node.role == "streamingnode").unwrap();
        vec![
            ("books", NAME.to_owned()),
            ("title", index.as_str().unwrap().to_owned()),
            ("461", segment.as_str().unwrap().to_owned()),
            ("12", revision.to_string()),
            ("7", items(&plan["segments"])[0]["node"].to_string()),
            ("8", streaming.server_id.to_string()),
        ]
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-c", &line.replacen("roostctl", "exec \"$0\" --yes", 1)]).arg(program("roostctl"));
        command.env("ROOSTCTL_ENDPOINTS", self.cluster.endpoints().join(",")).env_remove("ROOST_CLUSTER_SECRET");
        command.current_dir(self.cluster.home()).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Retries until the command succeeds or reports `missing_id`, because earlier commands may still be in progress.
    async fn run_example(&self, line: &str, missing_id: Option<&str>) {
        let started = Instant::now();
        loop {
            let output = CmdOutput::new(
                tokio::time::timeout(COMMAND_TIMEOUT, self.shell(line).output()).await.unwrap().unwrap(),
            );
            if missing_id.map_or(output.code == 0, |id| output.code == 1 && output.stderr.contains(id)) {
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "{line}: {output:?}");
            // Print every attempt, because the last one alone would not explain a timeout.
            eprintln!("repeating {line}: {output:?}");
            let slow_syncs = ["syncs its Raft log in", "[slow_disk]", "waits for a processor", "[starved_cpu]"];
            if slow_syncs.iter().any(|finding| output.stdout.contains(finding)) {
                self.sync_more().await;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// The health check uses the latest fsyncs, so extra fast ones speed up recovery from a slow one on a shared disk.
    async fn sync_more(&self) {
        let client = EtcdClient::new(&self.cluster.addrs(1).client);
        for _ in 0..100 {
            if client.put("sync", "", 0).await.is_err() {
                return;
            }
        }
    }

    async fn assert_prints_line(&self, line: &str) {
        let mut child = self.shell(line).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let first = tokio::time::timeout(COMMAND_TIMEOUT, lines.next_line()).await;
        assert!(matches!(first, Ok(Ok(Some(_)))), "{line}: {first:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_examples_of_roostctl_work() {
    let backups = tempfile::tempdir().unwrap();
    let url = ("ROOST_BACKUP_URL", backups.path().display().to_string());
    // The examples take the backups themselves, so the missing schedule must not be reported as a problem.
    let mut env = TestEnv::on_two_nodes_with(vec![url, ("ROOST_BACKUP_EXTERNAL", "true".to_owned())]).await;
    std::fs::write(env.cluster.home().join("alice.txt"), "a long password\n").unwrap();
    let substitutions = env.substitutions().await;
    let here = |word: &str| substitutions.iter().find(|(example, _)| *example == word).map(|(_, real)| real.as_str());
    let examples = Page::read(Path::new("docs/reference/commands.md")).commands();
    let examples: Vec<_> = examples.iter().filter(|(whole, line)| *whole && !line.contains(OTHER_HOST)).collect();
    assert!(examples.len() > 60, "{examples:?}");
    for (_, example) in examples {
        let line = example.split(' ').map(|word| here(word).unwrap_or(word)).collect::<Vec<_>>().join(" ");
        let has = |wanted: &str| words(example).iter().any(|word| word == wanted);
        if has("--follow") {
            env.assert_prints_line(&line).await;
        } else {
            env.run_example(&line, MISSING_IDS.into_iter().find(|id| has(id))).await;
        }
    }
    env.finish().await;
}
