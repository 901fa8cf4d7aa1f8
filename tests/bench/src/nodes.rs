//! Real Milvus nodes with their object storage and WAL. The launcher, `tests/bench/nodes/main.py`, starts them with the
//! same code as the tests. It also sends all requests with row data, whose fields Roost's protobuf messages omit.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The paths of a Milvus installation and of its launcher.
#[derive(Clone, Debug)]
pub struct MilvusInstall {
    pub program: PathBuf,
    pub configs: PathBuf,
    pub libraries: String,
    pub python: PathBuf,
    pub launcher: PathBuf,
    pub backup_tool: Option<PathBuf>,
}

/// The running launcher. Dropping it stops all its processes, then removes their data.
pub struct MilvusNodes {
    launcher: Child,
    results: BufReader<ChildStdout>,
    _dir: TempDir,
}

impl MilvusNodes {
    /// Starts the object storage and the WAL. Call the launcher's `start` method to start the nodes.
    pub fn prepare(milvus: &MilvusInstall, dir: TempDir, wal: &str, roles: &[&str]) -> Result<Self> {
        let mut launcher = Command::new(&milvus.python)
            .arg("-B")
            .arg(&milvus.launcher)
            .arg(format!("--program={}", milvus.program.display()))
            .arg(format!("--configs={}", milvus.configs.display()))
            .arg(format!("--libraries={}", milvus.libraries))
            .arg(format!("--home={}", dir.path().display()))
            .arg(format!("--log={wal}"))
            .args(roles)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", milvus.python.display()))?;
        let results = BufReader::new(launcher.stdout.take().context("the launcher has no output")?);
        Ok(MilvusNodes { launcher, results, _dir: dir })
    }

    /// Calls a method of the launcher's class `Bench`. It blocks, so no load may run in the caller's task meanwhile.
    pub fn call<T: DeserializeOwned>(&mut self, method: &str, arguments: Value) -> Result<T> {
        let input = self.launcher.stdin.as_mut().context("the launcher has no input")?;
        let sent = writeln!(input, "{}", json!([method, arguments]));
        let mut line = String::new();
        ensure!(sent.is_ok() && self.results.read_line(&mut line)? > 0, "`{method}` failed; its error is above");
        serde_json::from_str(&line).with_context(|| format!("`{method}` returned {line}"))
    }
}

impl Drop for MilvusNodes {
    fn drop(&mut self) {
        // `wait` closes the launcher's stdin first. An error means that the launcher has already exited.
        drop(self.launcher.wait());
    }
}
