//! Runs a scenario in a child process that dies at a named point, and removes everything that was never synced.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use tempfile::TempDir;

use super::journal::Journal;
use crate::support::copy_dir;

/// More than the header of any record, and less than a whole one.
const TORN_BYTES: u64 = 60;

/// The disk and output that a crashed child process left behind.
pub struct CrashedRun {
    root: TempDir,
    /// The child's output, line by line.
    pub output: Vec<String>,
    pub aborted: bool,
}

/// Runs `scenario` on a new disk with the given failpoint enabled.
pub fn run(scenario: &str, failpoint: &str, env: &[(&str, &str)]) -> CrashedRun {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("data")).unwrap();
    let empty = CrashedRun { root, output: Vec::new(), aborted: false };
    empty.launch(scenario, failpoint, env)
}

impl CrashedRun {
    /// Returns the node's data directory.
    pub fn data(&self) -> PathBuf {
        self.root.path().join("data")
    }

    /// Runs another scenario on the same disk. The earlier output is kept.
    pub fn run_again(self, scenario: &str, failpoint: &str) -> CrashedRun {
        self.launch(scenario, failpoint, &[])
    }

    /// Opens the same disk again, until the power fails at this write.
    pub fn reopen_until_write(self, write: u32) -> CrashedRun {
        self.launch("reopen", "none", &[("ROOST_POWER_FAILS_AT", &write.to_string())])
    }

    /// Returns how often a segment was written to, in all runs on this disk.
    pub fn segment_writes(&self) -> usize {
        fs::read_to_string(self.journal()).unwrap().lines().filter(|line| line.starts_with("P\t")).count()
    }

    fn journal(&self) -> PathBuf {
        self.root.path().join("journal")
    }

    fn launch(mut self, scenario: &str, failpoint: &str, env: &[(&str, &str)]) -> CrashedRun {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crash::child::scenario", "--nocapture", "--test-threads=1"])
            .env("ROOST_CRASH_SCENARIO", scenario)
            .env("ROOST_CRASH_DATA", self.data())
            .env("ROOST_FAILPOINTS", failpoint)
            .env("ROOST_SYNC_JOURNAL", self.journal())
            .env("LD_PRELOAD", shim())
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        self.output.extend(text.lines().filter_map(|line| line.strip_prefix('@')).map(str::to_string));
        let errors = String::from_utf8_lossy(&output.stderr);
        self.aborted = errors.contains(": abort");
        let done = self.output.last().is_some_and(|line| line == "done");
        assert!(self.aborted || done, "the child failed by itself: {text}\n{errors}");
        self
    }

    /// Returns a copy of the disk after a power loss: every file for which `lost` returns true ends where it was last
    /// synced.
    pub fn lose_power(&self, lost: impl Fn(&Path) -> bool) -> CrashedRun {
        self.copy_and_cut(|path, synced, _| lost(path).then_some(synced))
    }

    /// Like [`Self::lose_power`], but the first bytes of each unsynced write have reached the disk.
    pub fn tear_writes(&self) -> CrashedRun {
        self.copy_and_cut(|_, synced, whole| Some(whole.min(synced + TORN_BYTES)))
    }

    fn copy_and_cut(&self, cut: impl FnMut(&Path, u64, u64) -> Option<u64>) -> CrashedRun {
        let root = tempfile::tempdir().unwrap();
        let copy = CrashedRun { root, output: self.output.clone(), aborted: self.aborted };
        copy_dir(&self.data(), &copy.data());
        let journal = Journal::read(&self.journal()).unwrap();
        journal.lose_power(&copy.data(), &self.data(), cut).unwrap();
        copy
    }
}

/// The preloaded library, compiled once.
fn shim() -> PathBuf {
    static SHIM: OnceLock<(TempDir, PathBuf)> = OnceLock::new();
    let (_, path) = SHIM.get_or_init(|| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sync_shim.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/sync_shim.c");
        let compiler =
            Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&path).arg(source).arg("-ldl").status();
        assert!(compiler.is_ok_and(|status| status.success()), "crash tests need a C compiler named cc");
        (dir, path)
    });
    path.clone()
}
