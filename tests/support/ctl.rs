//! Runs `roostctl` as a child process and checks its output.

use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;

use super::program::program;

/// No command in these tests takes longer, however busy the machine is.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The output of a finished command.
#[derive(Debug)]
pub struct CmdOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CmdOutput {
    pub fn new(output: Output) -> Self {
        CmdOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Returns the JSON of a command that must have succeeded.
    #[track_caller]
    pub fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{self:?}");
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the error of a command with JSON output that must have failed. Each line of stderr must be JSON.
    #[track_caller]
    pub fn error(&self) -> Value {
        let lines: Result<Vec<Value>, _> = self.stderr.lines().map(serde_json::from_str).collect();
        let mut last = lines.ok().and_then(|mut lines| lines.pop()).unwrap_or_default();
        assert!(self.code != 0 && last["error"]["exit_code"] == self.code, "{self:?}");
        last["error"].take()
    }

    #[track_caller]
    pub fn ok(self) -> Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    #[track_caller]
    pub fn assert_code(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Asserts that the command failed with this code and printed this text, and only to stderr.
    #[track_caller]
    pub fn fails_with(self, code: i32, expected: &str) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        assert!(self.stderr.contains(expected), "expected `{expected}`: {self:?}");
        assert_eq!(self.stdout, "", "stdout contains only data");
        self
    }
}

/// Returns the command without starting it. Endpoints are internal addresses. Without endpoints, the default applies.
pub fn command(endpoints: &[String], args: &[&str]) -> Command {
    let mut command = Command::new(program("roostctl"));
    command.env_remove("ROOSTCTL_ENDPOINTS").env_remove("ROOST_CLUSTER_SECRET");
    for endpoint in endpoints {
        command.args(["--endpoint", endpoint]);
    }
    command.args(args).kill_on_drop(true).stdin(Stdio::null());
    command
}

pub async fn run(endpoints: &[String], args: &[&str]) -> CmdOutput {
    let running = command(endpoints, args).output();
    let output = tokio::time::timeout(COMMAND_TIMEOUT, running).await.expect("roostctl exits").unwrap();
    CmdOutput::new(output)
}
