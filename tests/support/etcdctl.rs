//! Runs Debian's `etcdctl` as a child process.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::CmdOutput;
use super::ctl::COMMAND_TIMEOUT;
use super::etcd::INSTALL_HINT;

/// `check datascale` writes 10 MB, which takes minutes on a busy machine. Each single request has its own limit.
const RUN_TIME_MAX: Duration = Duration::from_secs(300);

/// An etcdctl for these client addresses.
pub struct Etcdctl {
    pub endpoints: Vec<String>,
}

impl Etcdctl {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg("--endpoints").arg(self.endpoints.join(",")).args(args);
        command.args(["--command-timeout", "30s"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn spawn(&self, args: &[&str]) -> Child {
        self.command(args)
            .spawn()
            .unwrap_or_else(|error| panic!("`etcdctl` cannot be started ({error}): {INSTALL_HINT}"))
    }

    /// Runs etcdctl until it exits.
    pub async fn run(&self, args: &[&str]) -> CmdOutput {
        self.run_with(args, "").await
    }

    /// Runs etcdctl with this input on stdin.
    pub async fn run_with(&self, args: &[&str], input: &str) -> CmdOutput {
        let mut child = self.spawn(args);
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).await.unwrap();
        drop(stdin);
        let output =
            tokio::time::timeout(RUN_TIME_MAX, child.wait_with_output()).await.expect("etcdctl exits").unwrap();
        CmdOutput::new(output)
    }

    /// Returns the output lines of a command that must succeed.
    #[track_caller]
    pub fn lines(&self, args: &[&str]) -> impl Future<Output = Vec<String>> {
        let caller = std::panic::Location::caller();
        async move {
            let output = self.run(args).await;
            assert_eq!(output.code, 0, "{caller}: etcdctl {args:?}: {output:?}");
            output.stdout.lines().map(str::to_owned).collect()
        }
    }

    /// Returns the JSON of a command that must succeed.
    pub async fn json(&self, args: &[&str]) -> Value {
        self.run(&[args, &["-w", "json"]].concat()).await.json()
    }

    /// Starts etcdctl and reads its output. The process is killed when the value is dropped.
    pub fn follow(&self, args: &[&str]) -> RunningEtcdctl {
        let mut child = self.spawn(args);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        RunningEtcdctl { child, lines }
    }
}

pub struct RunningEtcdctl {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl RunningEtcdctl {
    pub async fn line(&mut self) -> String {
        let line = tokio::time::timeout(COMMAND_TIMEOUT, self.lines.next_line()).await.expect("etcdctl prints a line");
        line.unwrap().expect("etcdctl is still running")
    }

    /// Sends SIGTERM. SIGINT would not work: a test run as a background job ignores it, and etcdctl inherits that.
    pub async fn terminate(mut self) {
        let pid = self.child.id().expect("etcdctl is running").to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().await.unwrap().success());
        tokio::time::timeout(COMMAND_TIMEOUT, self.child.wait()).await.expect("etcdctl exits").unwrap();
    }
}
