//! Runs the program `roostctl`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::config::Settings;

pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Roostctl {
    program: PathBuf,
    endpoints: Vec<String>,
    /// Environment variables for every command.
    pub env: Settings,
}

#[derive(Debug)]
pub struct CtlError {
    pub code: Option<i32>,
    /// The JSON that the command printed despite failing, or null.
    pub output: Value,
    pub text: String,
}

impl std::fmt::Display for CtlError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for CtlError {}

/// Returns the elements of a JSON array, and none of anything else.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Roostctl {
    pub fn next_to(roostd: &Path, endpoints: Vec<String>) -> Self {
        Roostctl { program: roostd.with_file_name("roostctl"), endpoints, env: Vec::new() }
    }

    /// Returns the subcommands that `roostctl <words> --help` lists.
    pub fn subcommands(&self, words: &[&str]) -> std::io::Result<Vec<String>> {
        let help = std::process::Command::new(&self.program).args(words).arg("--help").output()?.stdout;
        let help = String::from_utf8_lossy(&help);
        let lines = help.split("\n\n").filter(|part| part.starts_with("Commands")).flat_map(str::lines);
        let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        Ok(names.filter(|name| !["", "help"].contains(name)).map(str::to_owned).collect())
    }

    /// Runs a command once, and returns its output. `line` is split at spaces, without quoting.
    pub async fn run(&self, line: &str) -> Result<Value, CtlError> {
        let to_error = |reason: &str| CtlError { code: None, output: Value::Null, text: format!("`{line}`: {reason}") };
        let mut command = Command::new(&self.program);
        command.env_remove("ROOSTCTL_ENDPOINTS").env_remove("ROOST_CLUSTER_SECRET");
        command.envs(self.env.iter().cloned());
        command.args(self.endpoints.iter().flat_map(|endpoint| ["--endpoint", endpoint]));
        command.args(["-o", "json", "--yes"]).args(line.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
        let process = timeout(COMMAND_TIMEOUT, command.output()).await.map_err(|_| to_error("no end"))?;
        let process = process.map_err(|error| to_error(&error.to_string()))?;
        let output = serde_json::from_slice(&process.stdout).unwrap_or_default();
        if process.status.success() {
            return Ok(output);
        }
        let combined = [process.stdout, process.stderr].concat();
        Err(CtlError { code: process.status.code(), output, ..to_error(&String::from_utf8_lossy(&combined)) })
    }
}
