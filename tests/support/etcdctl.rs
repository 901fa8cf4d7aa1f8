//! Debian's `etcdctl` as a process.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::Ran;
use super::ctl::PATIENCE;
use super::etcd::INSTALL;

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
        self.command(args).spawn().unwrap_or_else(|error| panic!("`etcdctl` cannot be started ({error}): {INSTALL}"))
    }

    /// Runs etcdctl until it exits.
    pub async fn run(&self, args: &[&str]) -> Ran {
        self.run_with(args, "").await
    }

    /// Runs etcdctl with this input on stdin.
    pub async fn run_with(&self, args: &[&str], input: &str) -> Ran {
        let mut child = self.spawn(args);
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).await.unwrap();
        drop(stdin);
        let output =
            tokio::time::timeout(RUN_TIME_MAX, child.wait_with_output()).await.expect("etcdctl exits").unwrap();
        Ran::new(output)
    }

    /// Returns the output lines of a command that must succeed.
    #[track_caller]
    pub fn lines(&self, args: &[&str]) -> impl Future<Output = Vec<String>> {
        let caller = std::panic::Location::caller();
        async move {
            let ran = self.run(args).await;
            assert_eq!(ran.code, 0, "{caller}: etcdctl {args:?}: {ran:?}");
            ran.stdout.lines().map(str::to_owned).collect()
        }
    }

    /// Returns the JSON of a command that must succeed.
    pub async fn json(&self, args: &[&str]) -> Value {
        self.run(&[args, &["-w", "json"]].concat()).await.json()
    }

    /// Starts etcdctl and reads its output. The process is killed when the value is dropped.
    pub fn follow(&self, args: &[&str]) -> Following {
        let mut child = self.spawn(args);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Following { child, lines }
    }
}

pub struct Following {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Following {
    pub async fn line(&mut self) -> String {
        let line = tokio::time::timeout(PATIENCE, self.lines.next_line()).await.expect("etcdctl prints a line");
        line.unwrap().expect("etcdctl is still running")
    }

    /// Asks etcdctl to end. Not by SIGINT: a test that runs as a background job ignores it, and so would etcdctl.
    pub async fn interrupt(mut self) {
        let pid = self.child.id().expect("etcdctl is running").to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().await.unwrap().success());
        tokio::time::timeout(PATIENCE, self.child.wait()).await.expect("etcdctl exits").unwrap();
    }
}
