//! One machine with `roostd`: its process and supervisor, its disk, and the control file of its shim.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::faults::{NodeFaults, Process};
use super::{Programs, is_simulated};
use crate::history::Fact;
use crate::journal::Journal;

const LOG_LINES_SHOWN: usize = 12;
/// The exit code of a node that must be replaced.
const EXIT_DISK: i32 = 3;
/// The exit code with which shim.c cuts the power.
const EXIT_POWER_LOSS: i32 = 77;
/// As with systemd, a node that does not stop by then is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// Each further exit under the same faults adds this much to the wait for a restart.
const RESTART_DELAY: Duration = Duration::from_millis(500);
const OLDER_APPLY_VERSION: &str = "12";

pub struct Node {
    pub number: u8,
    home: PathBuf,
    programs: Programs,
    /// Environment variables for each start.
    pub variables: Vec<(String, String)>,
    /// From its next start on, it runs the last release, or only offers that apply version.
    pub is_older: bool,
    faults: NodeFaults,
    control: File,
    child: Option<Child>,
    is_frozen: bool,
    stopping_since: Option<Instant>,
    suspended_since: Option<Instant>,
    suspended_for: Duration,
    next_start: Instant,
    restart_delay: Duration,
}

impl Node {
    /// Creates a stopped node with an empty disk under `home`.
    pub fn new(number: u8, home: &Path, programs: &Programs, config: &str) -> Result<Self> {
        fs::create_dir_all(data_dir(home))?;
        fs::write(home.join("roost.yaml"), config)?;
        let node = Node {
            number,
            home: home.to_owned(),
            programs: programs.clone(),
            variables: Vec::new(),
            is_older: false,
            faults: NodeFaults::default(),
            control: File::create(home.join("control"))?,
            child: None,
            is_frozen: false,
            stopping_since: None,
            suspended_since: None,
            suspended_for: Duration::ZERO,
            next_start: Instant::now(),
            restart_delay: Duration::ZERO,
        };
        node.write_control()?;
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

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.home.join("log")).unwrap_or_default()).into_owned()
    }

    pub fn has_replaced_disk(&self) -> bool {
        let mut entries = fs::read_dir(self.data_dir()).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("replaced-"))
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Brings the machine to these faults, and restarts its process as a supervisor does. Returns an exit that nobody
    /// has asked for.
    pub fn enforce(&mut self, faults: &NodeFaults) -> Result<Option<Fact>> {
        let exit = self.reap()?;
        if *faults != self.faults {
            self.change(faults)?;
        }
        if self.stopping_since.is_some_and(|since| since.elapsed() > STOP_TIMEOUT) {
            self.kill()?;
        }
        if faults.process() == Process::Running && self.child.is_none() && Instant::now() >= self.next_start {
            self.start()?;
        }
        Ok(exit)
    }

    pub fn reap(&mut self) -> Result<Option<Fact>> {
        let Some(status) = self.child.as_mut().map(Child::try_wait).transpose()?.flatten() else { return Ok(None) };
        let was_stopping = self.stopping_since.is_some();
        self.kill()?;
        match status.code() {
            Some(0) if was_stopping => return Ok(None),
            // A process that has just started has no handler yet.
            None if was_stopping && status.signal() == Some(libc::SIGTERM) => return Ok(None),
            Some(EXIT_DISK) => self.wipe()?,
            Some(EXIT_POWER_LOSS) => self.lose_power()?,
            // Linux drops the pages that it could not write.
            _ if self.faults.control.syncs_fail => self.lose_power()?,
            _ => {}
        }
        self.restart_delay += RESTART_DELAY;
        self.next_start = Instant::now() + self.restart_delay;
        let log = self.log();
        let lines = Vec::from_iter(log.lines());
        let log = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
        Ok(Some(Fact::Exited { node: self.number, code: status.code(), log }))
    }

    fn change(&mut self, faults: &NodeFaults) -> Result<()> {
        let before = std::mem::replace(&mut self.faults, faults.clone());
        self.restart_delay = Duration::ZERO;
        self.next_start = Instant::now();
        let process = faults.process();
        if process != Process::Suspended {
            self.suspended_for += self.suspended_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        }
        self.write_control()?;
        if before.is_serviced && !faults.is_serviced {
            self.trust_disk()?;
        }
        self.set_frozen([Process::Frozen, Process::Suspended].contains(&process))?;
        match process {
            _ if before.has_other_setting != faults.has_other_setting => self.kill()?,
            Process::Stopped if self.child.is_some() && self.stopping_since.is_none() => {
                self.stopping_since = Some(Instant::now());
                self.signal(libc::SIGTERM)?;
            }
            Process::Suspended if self.suspended_since.is_none() => self.suspend()?,
            Process::Killed => self.kill()?,
            Process::Unpowered if before.process() != process => self.lose_power()?,
            _ => {}
        }
        Ok(())
    }

    fn write_control(&self) -> Result<()> {
        Ok(self.control.write_all_at(&self.faults.control.encode(self.suspended_for), 0)?)
    }

    pub fn start(&mut self) -> Result<()> {
        Journal::read(&self.journal())?.write(&self.journal())?;
        let log = OpenOptions::new().create(true).append(true).open(self.home.join("log"))?;
        let released = self.programs.released.as_ref().filter(|_| self.is_older);
        // With this parent death signal, the node ends if the test is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(released.unwrap_or(&self.programs.roostd));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ROOST")) {
            command.env_remove(name);
        }
        command.arg("--config").arg(self.config_file()).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.env("LD_PRELOAD", &self.programs.shim).env("LOCKSTEP_HOST", self.number.to_string());
        command.env("ROOST_SYNC_JOURNAL", self.journal()).env("ROOST_SHIM_CONTROL", self.home.join("control"));
        command.envs(self.variables.iter().cloned());
        command.envs(self.faults.has_other_setting.then_some(("ROOST_QUERY_HANDOFF_DELAY_MS", "1234")));
        if released.is_none() {
            command.env("ROOST_SHIM_STRICT", "1").env("ROOST_FAILPOINTS", "reads").envs(self.programs.variables());
            command.envs(self.is_older.then_some(("ROOST_OFFER_APPLY_VERSION", OLDER_APPLY_VERSION)));
        }
        self.child = Some(command.spawn().context("starting roostd by util-linux' setpriv")?);
        Ok(())
    }

    pub fn kill(&mut self) -> Result<()> {
        self.is_frozen = false;
        self.stopping_since = None;
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    #[allow(unsafe_code, reason = "std sends only SIGKILL")]
    fn signal(&self, signal: libc::c_int) -> Result<()> {
        let Some(pid) = self.pid() else { return Ok(()) };
        // SAFETY: The child is not reaped yet, so the pid is still its own.
        ensure!(unsafe { libc::kill(pid.cast_signed(), signal) } == 0, "node {} takes no signal", self.number);
        Ok(())
    }

    fn set_frozen(&mut self, is_frozen: bool) -> Result<()> {
        if std::mem::replace(&mut self.is_frozen, is_frozen) == is_frozen {
            return Ok(());
        }
        self.signal(if is_frozen { libc::SIGSTOP } else { libc::SIGCONT })
    }

    fn suspend(&mut self) -> Result<()> {
        // A thread that is still running would see time go backwards.
        while !is_simulated() && self.has_running_thread()? {
            std::thread::yield_now();
        }
        self.suspended_since = Some(Instant::now());
        Ok(())
    }

    /// A thread that is blocked on disk I/O stops before it can read a clock.
    fn has_running_thread(&self) -> Result<bool> {
        let Some(pid) = self.pid() else { return Ok(false) };
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
        // The state follows the thread's name, which is in parentheses and may contain anything.
        Ok(stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['R', 'S']))))
    }

    /// Each file keeps what was synced, and perhaps a part of the rest.
    fn lose_power(&mut self) -> Result<()> {
        self.kill()?;
        let data = self.data_dir();
        let is_torn: bool = rand::random();
        let cut = |_: &Path, synced: u64, length: u64| {
            Some(if is_torn && length > synced { rand::random_range(synced..=length) } else { synced })
        };
        Journal::read(&self.journal())?.lose_power(&data, &data, cut)?;
        self.trust_disk()
    }

    /// All that is on the disk now survives a power loss.
    fn trust_disk(&self) -> Result<()> {
        Ok(Journal::of_disk(&self.data_dir())?.write(&self.journal())?)
    }

    pub fn wipe(&mut self) -> Result<()> {
        self.kill()?;
        fs::remove_dir_all(self.data_dir())?;
        fs::create_dir(self.data_dir())?;
        self.trust_disk()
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

/// Copies the content of a directory.
pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    let output = Command::new("cp").arg("--archive").arg(from.join(".")).arg(to).output()?;
    // The exit code is ignored, because a running cluster may delete files during the copy.
    ensure!(to.read_dir()?.next().is_some() || from.read_dir()?.next().is_none(), "cp failed: {output:?}");
    Ok(())
}
