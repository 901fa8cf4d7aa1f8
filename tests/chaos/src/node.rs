//! One roostd process, with its disk, its journal of synced data, and the control file of its fault injection shim.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::journal::Journal;
use crate::support::config::Settings;

/// Number of log lines shown when a node fails.
const LOG_LINES_SHOWN: usize = 12;
/// The control file holds thirteen `i64` values.
const CONTROL_BYTES: usize = 104;
/// The file from which a node installs a snapshot.
const SNAPSHOT_FILE: &str = "installing.snapshot";
/// The kernel's clock source. Released binaries trust their clocks under the first.
const CLOCK_SOURCES: [&str; 2] = ["tsc\n", "kvm-clock\n"];

/// The configuration with which every node is started.
#[derive(Clone, Debug)]
pub struct LaunchConfig {
    pub roostd: PathBuf,
    pub shim: PathBuf,
    /// The mutation to enable, in a build that has them.
    pub mutation: Option<String>,
    /// Whether nodes are configured to trust their clocks, even if those hide pauses.
    pub trust_clock: bool,
    /// Settings that are not passed to a released binary, which may not know them.
    pub settings: Settings,
}

pub struct Node {
    pub id: u64,
    home: PathBuf,
    program: LaunchConfig,
    /// This node's binary: either the one under test or a released one.
    pub roostd: PathBuf,
    /// Environment variables for the next start.
    pub variables: Settings,
    /// Whether other programs modify the disk while the node is stopped. If so, all data counts as synced at startup.
    pub has_shared_disk: bool,
    /// `PORT=PORT,...`: the proxy's port for each peer's port.
    routes: String,
    control: File,
    child: Option<Child>,
    pub paused: bool,
    /// Whether the wall clock stops too while the machine is suspended. The monotonic clock always stops.
    hides_pauses: bool,
    suspended_at: Option<Instant>,
    /// Total duration of earlier pauses.
    paused_for: Duration,
}

impl Node {
    /// Creates a stopped node with an empty disk under `home`.
    pub fn new(
        id: u64,
        home: &Path,
        program: LaunchConfig,
        routes: String,
        config: &str,
        hides_pauses: bool,
    ) -> Result<Self> {
        let data = data_dir(home);
        if data.exists() {
            // Keep the directory itself, because it may be a mount point.
            for entry in fs::read_dir(&data)? {
                let path = entry?.path();
                if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
            }
        }
        fs::create_dir_all(&data)?;
        fs::write(home.join("roost.yaml"), config)?;
        let control = OpenOptions::new().write(true).create(true).truncate(true).open(home.join("control"))?;
        control.write_all_at(&[0; CONTROL_BYTES], 0)?;
        let node = Node {
            id,
            home: home.to_owned(),
            roostd: program.roostd.clone(),
            program,
            variables: Vec::new(),
            has_shared_disk: false,
            routes,
            control,
            child: None,
            paused: false,
            hides_pauses,
            suspended_at: None,
            paused_for: Duration::ZERO,
        };
        if node.journal().exists() {
            fs::remove_file(node.journal())?;
        }
        Ok(node)
    }

    pub fn data_dir(&self) -> PathBuf {
        data_dir(&self.home)
    }

    pub fn config_file(&self) -> PathBuf {
        self.home.join("roost.yaml")
    }

    fn journal(&self) -> PathBuf {
        self.home.join("journal")
    }

    pub fn log(&self) -> PathBuf {
        self.home.join(format!("node{}.log", self.id))
    }

    pub fn start(&mut self) -> Result<()> {
        if self.is_running()? {
            return Ok(());
        }
        if self.has_shared_disk {
            Journal::of_disk(&self.data_dir())?.write(&self.journal())?;
        } else if self.journal().exists() {
            Journal::read(&self.journal())?.write(&self.journal())?;
        }
        let is_released = self.roostd != self.program.roostd;
        fs::write(self.home.join("clocksource"), CLOCK_SOURCES[usize::from(self.hides_pauses && is_released)])?;
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        // setpriv (util-linux) execs roostd with a parent death signal, so the node dies if this test is killed.
        let mut command = Command::new("setpriv");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ROOST") {
                command.env_remove(name);
            }
        }
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(&self.roostd)
            .arg("--config")
            .arg(self.config_file())
            .env("LD_PRELOAD", &self.program.shim)
            .env("ROOST_SYNC_JOURNAL", self.journal())
            .env("ROOST_SHIM_CONTROL", self.home.join("control"))
            .env("ROOST_SHIM_CLOCKSOURCE", self.home.join("clocksource"))
            .env("ROOST_SHIM_ROUTES", &self.routes)
            .env("LOCKSTEP_HOST", self.id.to_string())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if !is_released {
            command.envs(self.program.settings.iter().cloned()).env("ROOST_SHIM_STRICT", "1");
        }
        command.envs(self.variables.iter().cloned());
        if let Some(mutation) = &self.program.mutation {
            command.env("ROOST_MUTATION", mutation);
        }
        self.child = Some(command.spawn().context("starting roostd by util-linux' setpriv")?);
        (self.paused, self.suspended_at) = (false, None);
        Ok(())
    }

    /// Returns whether the process exists, which includes a paused one.
    pub fn is_running(&mut self) -> Result<bool> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    /// Returns the exit status and log tail, if the process exited on its own.
    pub fn exit_report(&mut self) -> Result<Option<String>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        Ok(child.try_wait()?.map(|status| format!("node {} ended with {status}:\n{}", self.id, self.log_tail())))
    }

    pub fn has_exited_with(&mut self, code: i32) -> Result<bool> {
        let Some(child) = &mut self.child else { return Ok(false) };
        Ok(child.try_wait()?.is_some_and(|status| status.code() == Some(code)))
    }

    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            // An error means that the process is already dead.
            drop(child.kill());
            child.wait()?;
        }
        self.paused = false;
        Ok(())
    }

    /// Kills the node and truncates every file to its last synced length. If `torn`, a random part of the unsynced data
    /// survives, as if the kernel had already written it.
    pub fn lose_power(&mut self, torn: bool) -> Result<()> {
        self.kill()?;
        let data = self.data_dir();
        let cut = |_: &Path, synced: u64, len: u64| {
            Some(if torn && len > synced { rand::random_range(synced..=len) } else { synced })
        };
        Journal::read(&self.journal())?.lose_power(&data, &data, cut)?;
        Journal::of_disk(&data)?.write(&self.journal())?;
        Ok(())
    }

    /// SIGTERM: the node transfers its leadership, drains and exits.
    pub fn terminate(&mut self) -> Result<()> {
        self.signal("TERM")
    }

    /// SIGSTOP: the process hangs, but its connections stay open.
    pub fn pause(&mut self) -> Result<()> {
        self.paused = true;
        self.signal("STOP")
    }

    /// Pauses the node as a hypervisor pauses a machine: its monotonic clock does not advance during the pause.
    pub fn suspend(&mut self) -> Result<()> {
        self.pause()?;
        // A thread that is still running would see time go backwards.
        let deadline = Instant::now() + Duration::from_secs(5);
        while self.has_running_thread()? {
            if Instant::now() > deadline {
                bail!("node {} does not stop", self.id);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        self.suspended_at = Some(Instant::now());
        Ok(())
    }

    /// Returns whether any thread may still read a clock. A thread blocked on disk I/O stops before it can.
    fn has_running_thread(&self) -> Result<bool> {
        let Some(child) = &self.child else { return Ok(false) };
        for thread in fs::read_dir(format!("/proc/{}/task", child.id()))? {
            // A thread that is gone has stopped.
            let stat = fs::read_to_string(thread?.path().join("stat")).unwrap_or_default();
            // The thread's name is in parentheses and may contain anything.
            let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
            if matches!(state, Some('R' | 'S')) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn resume(&mut self) -> Result<()> {
        if let Some(since) = self.suspended_at.take() {
            self.paused_for += since.elapsed();
            self.set_control(3, i64::try_from(self.paused_for.as_nanos())?)?;
            self.set_control(4, self.hidden_ns()?)?;
        }
        if self.paused {
            self.paused = false;
            self.signal("CONT")?;
        }
        Ok(())
    }

    fn signal(&self, name: &str) -> Result<()> {
        let Some(child) = &self.child else { bail!("node {} does not run", self.id) };
        let status = Command::new("kill").args([&format!("-{name}"), &child.id().to_string()]).status()?;
        if status.success() { Ok(()) } else { bail!("kill -{name} of node {} failed", self.id) }
    }

    /// Sets the offset of the node's wall clock from real time. This also makes up for any hidden pauses.
    pub fn step_clock(&self, offset_ms: i64) -> Result<()> {
        self.set_control(0, offset_ms * 1_000_000 + self.hidden_ns()?)
    }

    /// Returns how long the wall clock stood still.
    fn hidden_ns(&self) -> Result<i64> {
        Ok(if self.hides_pauses { i64::try_from(self.paused_for.as_nanos())? } else { 0 })
    }

    /// Sets the additional duration of every sync, in microseconds.
    pub fn slow_sync(&self, delay_us: i64) -> Result<()> {
        self.set_control(1, delay_us)
    }

    /// Sets the drift of the wall clock from now on, in microseconds per second.
    pub fn drift_clock(&self, ppm: i64) -> Result<()> {
        self.set_control(2, ppm)
    }

    /// Makes the Raft thread occasionally sleep for `delay_us` right after it wakes another thread.
    pub fn stall_raft(&self, delay_us: i64) -> Result<()> {
        self.set_control(5, delay_us)
    }

    /// Delays each access to the `store` and `backups` directories, and fails `error_percent` of them.
    pub fn slow_store(&self, delay_us: i64, error_percent: i64) -> Result<()> {
        self.set_control(6, delay_us)?;
        self.set_store_errors(error_percent)
    }

    pub fn set_store_errors(&self, percent: i64) -> Result<()> {
        self.set_control(7, percent)
    }

    pub fn hang_store(&self, hangs: bool) -> Result<()> {
        self.set_control(11, hangs.into())
    }

    pub fn hang_disk(&self, hangs: bool) -> Result<()> {
        self.set_control(8, hangs.into())
    }

    /// Makes reads of RocksDB's SST files fail, or return a flipped bit, until the process restarts.
    pub fn corrupt_reads(&self, flip_bits: bool) -> Result<()> {
        self.set_control(10, if flip_bits { 2 } else { 1 })
    }

    /// Writes one value of the shim's control file.
    fn set_control(&self, index: u64, value: i64) -> Result<()> {
        Ok(self.control.write_all_at(&value.to_ne_bytes(), index * 8)?)
    }

    /// Returns the number of snapshots installed since the node's start.
    pub fn snapshots_installed(&self) -> Result<usize> {
        let journal = fs::read(self.journal())?;
        // The file is removed once its rows are installed.
        let is_unlink = |line: &&str| line.starts_with("U\t") && line.ends_with(SNAPSHOT_FILE);
        Ok(String::from_utf8_lossy(&journal).lines().filter(is_unlink).count())
    }

    /// Returns the peak RSS of the running process.
    pub fn peak_kib(&self) -> Result<u64> {
        let Some(child) = &self.child else { bail!("node {} does not run", self.id) };
        let status = fs::read_to_string(format!("/proc/{}/status", child.id()))?;
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
        peak.context("the process has no VmHWM")
    }

    pub fn find_log_line(&self, text: &str) -> Result<Option<String>> {
        let lines = BufReader::new(File::open(self.log())?).lines();
        Ok(lines.map_while(Result::ok).find(|line| line.contains(text)))
    }

    pub fn log_tail(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // `drop` cannot report an error.
        let _ = self.kill();
    }
}

pub fn data_dir(home: &Path) -> PathBuf {
    home.join("data")
}
