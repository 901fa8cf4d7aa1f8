//! Real nodes of Milvus with their object store and log. `tests/bench/nodes/main.py` runs them, with the code that
//! starts them for the tests. It also makes all calls about rows, whose fields Roost's messages do not declare.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

/// An installation of Milvus, and what runs it.
#[derive(Clone, Debug)]
pub struct Milvus {
    pub program: PathBuf,
    pub configs: PathBuf,
    pub libraries: String,
    pub python: PathBuf,
    pub launcher: PathBuf,
}

/// The running launcher. Dropping it ends all its processes, then removes their data.
pub struct Nodes {
    launcher: Child,
    results: BufReader<ChildStdout>,
    _home: TempDir,
}

impl Nodes {
    /// Starts the object store and the log. The nodes follow with the call `start`.
    pub fn prepare(milvus: &Milvus, home: TempDir, log: &str, roles: &[&str]) -> Result<Self> {
        let mut launcher = Command::new(&milvus.python)
            .arg("-B")
            .arg(&milvus.launcher)
            .arg(format!("--program={}", milvus.program.display()))
            .arg(format!("--configs={}", milvus.configs.display()))
            .arg(format!("--libraries={}", milvus.libraries))
            .arg(format!("--home={}", home.path().display()))
            .arg(format!("--log={log}"))
            .args(roles)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", milvus.python.display()))?;
        let results = BufReader::new(launcher.stdout.take().context("the launcher has no output")?);
        Ok(Nodes { launcher, results, _home: home })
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

impl Drop for Nodes {
    fn drop(&mut self) {
        // Waiting closes the launcher's input first. An error means that it has already ended.
        drop(self.launcher.wait());
    }
}
