//! One `roostd` process with its directory, which outlives the process.

use std::fs::{self, File, OpenOptions};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::config::Settings;
use super::program::program;

/// The maximum number of log lines that a failed test prints, and their maximum length.
const TAIL_LINES: usize = 40;
const LINE_CHARS: usize = 240;

pub struct Node {
    pub id: u64,
    /// Contains `data/`, `roost.yaml` and `log`.
    pub home: PathBuf,
    pub settings: Settings,
    /// The current `roostd`, unless a test replaces it.
    pub program: PathBuf,
    child: Option<Child>,
    pub paused: bool,
}

impl Node {
    pub fn new(id: u64, home: PathBuf, yaml: &str) -> Self {
        fs::create_dir_all(&home).unwrap();
        fs::write(home.join("roost.yaml"), yaml).unwrap();
        let program = program("roostd");
        Node { id, home, settings: Settings::new(), program, child: None, paused: false }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.home.join("data")
    }

    /// Returns the log of the node since its first start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    pub fn start(&mut self) {
        assert!(!self.is_running(), "node {} is already running", self.id);
        let log: File = OpenOptions::new().create(true).append(true).open(self.home.join("log")).unwrap();
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ROOST") {
                command.env_remove(name);
            }
        }
        command.arg("--config").arg(self.home.join("roost.yaml"));
        command.envs(self.settings.iter().map(|(key, value)| (key, value)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().unwrap());
        self.paused = false;
    }

    /// Returns whether the process exists, even if it is paused.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// Returns whether the process was started and then exited by itself.
    pub fn has_exited(&mut self) -> bool {
        self.child.is_some() && !self.is_running()
    }

    /// Returns whether the process is running and not paused.
    pub fn is_live(&mut self) -> bool {
        self.is_running() && !self.paused
    }

    /// Sends SIGKILL, like `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// Sends SIGSTOP. The process hangs, and its connections stay open.
    pub fn pause(&mut self) {
        self.signal("STOP");
        self.paused = true;
    }

    pub fn resume(&mut self) {
        self.signal("CONT");
        self.paused = false;
    }

    pub fn terminate(&self) {
        self.signal("TERM");
    }

    pub fn hang_up(&self) {
        self.signal("HUP");
    }

    /// Returns the peak resident memory of the process. Linux only.
    pub fn peak_memory_bytes(&self) -> usize {
        let pid = self.child.as_ref().expect("the node is running").id();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        peak.expect("the node is running").trim().parse::<usize>().unwrap() << 10
    }

    fn signal(&self, name: &str) {
        let pid = self.child.as_ref().expect("the node is running").id().to_string();
        let status = Command::new("kill").args([&format!("-{name}"), &pid]).status().unwrap();
        assert!(status.success(), "kill -{name} {pid}");
    }

    /// Waits until the process exits by itself.
    pub fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        let deadline = Instant::now() + timeout;
        let child = self.child.as_mut().expect("the node was started");
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                self.child = None;
                return status;
            }
            assert!(Instant::now() < deadline, "node {} did not exit within {timeout:?}", self.id);
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<String> = log.lines().map(|line| line.chars().take(LINE_CHARS).collect()).collect();
            let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
            eprintln!("---- node {} ({} lines of log)\n{tail}", self.id, lines.len());
        }
    }
}
