//! A server process under test. Its output goes to a log file, its resource use is read from /proc, and drop kills it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// Linux reports CPU time to user space in hundredths of a second, on every architecture that we build for.
const TICKS_PER_SECOND: u64 = 100;
/// Number of log lines shown when a server fails.
const LOG_TAIL_LINES: usize = 15;

#[derive(Debug)]
pub struct Server {
    name: String,
    command: Command,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts `program` in `directory`, which must exist. Its output is written to a log in that directory.
    pub fn start<A: AsRef<OsStr>>(
        name: &str,
        directory: &Path,
        program: &Path,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<Self> {
        Self::start_with(name, directory, program, arguments, &[])
    }

    /// Like [`Self::start`], with extra environment variables.
    pub fn start_with<A: AsRef<OsStr>>(
        name: &str,
        directory: &Path,
        program: &Path,
        arguments: impl IntoIterator<Item = A>,
        env_vars: &[(String, String)],
    ) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        let output = File::create(&log).with_context(|| format!("creating {}", log.display()))?;
        // `setpriv` from util-linux execs the program, and has the kernel kill it if this benchmark dies.
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(program)
            .args(arguments)
            .envs(env_vars.iter().cloned())
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command.spawn().with_context(|| format!("starting {}", program.display()))?;
        Ok(Server { name: name.to_owned(), command, child, log })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Starts the server again, with the same arguments and the same log.
    pub fn restart(&mut self) -> Result<()> {
        self.child = self.command.spawn().with_context(|| format!("starting {} again", self.name))?;
        Ok(())
    }

    /// Returns the CPU time of all the server's threads since it started.
    pub fn cpu(&self) -> Result<Duration> {
        cpu_of(self.child.id())
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes_of(self.child.id())
    }

    /// Returns the server's peak resident memory.
    pub fn peak_bytes(&self) -> Result<u64> {
        peak_bytes_of(self.child.id())
    }

    /// Returns the bytes that the server has written to disk since it started, counted in whole pages.
    pub fn written_bytes(&self) -> Result<u64> {
        let io = fs::read_to_string(format!("/proc/{}/io", self.child.id()))?;
        let bytes = io.lines().find_map(|line| line.strip_prefix("write_bytes:")).context("write_bytes")?;
        Ok(bytes.trim().parse()?)
    }

    /// Fails with the tail of the server's log if the server has exited.
    pub fn ensure_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} ended with {status}:\n{}", self.name, self.log_tail()),
        }
    }

    pub fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

/// Returns the CPU time of this process, which is the load generator.
pub fn self_cpu() -> Result<Duration> {
    cpu_of(std::process::id())
}

/// Returns the current memory use of a running process, in bytes.
pub fn resident_bytes_of(pid: u32) -> Result<u64> {
    memory_of(pid, "VmRSS:")
}

/// Returns the highest memory use of a running process, in bytes.
pub fn peak_bytes_of(pid: u32) -> Result<u64> {
    memory_of(pid, "VmHWM:")
}

fn memory_of(pid: u32, field: &'static str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context(field)?;
    let kib: u64 = line.split_whitespace().next().context(field)?.parse()?;
    Ok(kib * 1024)
}

/// Returns the CPU time of all threads of a running process.
pub fn cpu_of(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name in parentheses may contain any character, so parse from field 3, which follows it. User time is
    // field 14 and system time is field 15.
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields).context("/proc/PID/stat")?;
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().unwrap_or(0)).sum();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

impl Drop for Server {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
