//! `roostctl`, for the commands whose logic is not only in the nodes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::config::Settings;

const ENDS_IN: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Roostctl {
    program: PathBuf,
    endpoints: Vec<String>,
    /// Variables for each command.
    pub variables: Settings,
}

/// A command that did not succeed.
pub struct Failed {
    pub code: Option<i32>,
    /// What it printed all the same, or null.
    pub output: Value,
    pub text: String,
}

impl Roostctl {
    pub fn beside(roostd: &Path, endpoints: Vec<String>) -> Self {
        Roostctl { program: roostd.with_file_name("roostctl"), endpoints, variables: Vec::new() }
    }

    /// Returns the names of the commands below these words.
    pub fn subcommands(&self, words: &[&str]) -> std::io::Result<Vec<String>> {
        let help = std::process::Command::new(&self.program).args(words).arg("--help").output()?.stdout;
        let help = String::from_utf8_lossy(&help);
        let listed = help.split("\n\n").filter(|part| part.starts_with("Commands")).flat_map(str::lines);
        let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        Ok(names.filter(|name| !["", "help"].contains(name)).map(str::to_owned).collect())
    }

    /// Runs a command, and returns its output.
    pub async fn json(&self, arguments: &[&str]) -> Result<Value, Failed> {
        let failed = |why: &str| Failed { code: None, output: Value::Null, text: format!("{arguments:?}: {why}") };
        let mut command = Command::new(&self.program);
        command.env_remove("ROOSTCTL_ENDPOINTS").env_remove("ROOST_CLUSTER_SECRET");
        command.envs(self.variables.iter().cloned());
        command.args(self.endpoints.iter().flat_map(|endpoint| ["--endpoint", endpoint]));
        command.args(["-o", "json"]).args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let ran = timeout(ENDS_IN, command.output()).await.map_err(|_| failed("no end"))?;
        let ran = ran.map_err(|error| failed(&error.to_string()))?;
        let output = serde_json::from_slice(&ran.stdout).unwrap_or_default();
        if ran.status.success() {
            return Ok(output);
        }
        let printed = [ran.stdout, ran.stderr].concat();
        Err(Failed { code: ran.status.code(), output, ..failed(&String::from_utf8_lossy(&printed)) })
    }
}
