//! A server process under test: started with a log, measured, and killed when dropped.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// Linux reports CPU time to user space in hundredths of a second, on every architecture that we build for.
const TICKS_PER_SECOND: u64 = 100;
/// Number of log lines shown when a server fails.
const LOG_LINES_SHOWN: usize = 15;

#[derive(Debug)]
pub struct Server {
    name: String,
    start: Command,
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

    /// Does the same with further variables in its environment.
    pub fn start_with<A: AsRef<OsStr>>(
        name: &str,
        directory: &Path,
        program: &Path,
        arguments: impl IntoIterator<Item = A>,
        variables: &[(String, String)],
    ) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        let output = File::create(&log).with_context(|| format!("creating {}", log.display()))?;
        // util-linux' setpriv becomes the program itself, and ends it if this benchmark is killed.
        let mut start = Command::new("setpriv");
        start
            .args(["--pdeathsig", "KILL", "--"])
            .arg(program)
            .args(arguments)
            .envs(variables.iter().cloned())
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = start.spawn().with_context(|| format!("starting {}", program.display()))?;
        Ok(Server { name: name.to_owned(), start, child, log })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the server like a power failure. None of it is running when this returns.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Starts the server again, with the same arguments and the same log.
    pub fn start_again(&mut self) -> Result<()> {
        self.child = self.start.spawn().with_context(|| format!("starting {} again", self.name))?;
        Ok(())
    }

    /// Returns the CPU time of all its threads since its start.
    pub fn cpu(&self) -> Result<Duration> {
        cpu_of(self.child.id())
    }

    /// Returns its current memory use in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes_of(self.child.id())
    }

    /// Returns its highest memory use since its start, in bytes.
    pub fn peak_bytes(&self) -> Result<u64> {
        peak_bytes_of(self.child.id())
    }

    /// Returns the bytes that the kernel has written to the disk for it since its start, in whole pages.
    pub fn written_bytes(&self) -> Result<u64> {
        let io = fs::read_to_string(format!("/proc/{}/io", self.child.id()))?;
        let bytes = io.lines().find_map(|line| line.strip_prefix("write_bytes:")).context("write_bytes")?;
        Ok(bytes.trim().parse()?)
    }

    /// Fails with the end of its log if it is no longer running.
    pub fn check(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} ended with {status}:\n{}", self.name, self.log_tail()),
        }
    }

    pub fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

/// Returns the CPU time of this process, which is the load's own.
pub fn own_cpu() -> Result<Duration> {
    cpu_of(std::process::id())
}

/// Returns the current memory use of a running process, in bytes.
pub fn resident_bytes_of(process: u32) -> Result<u64> {
    memory_of(process, "VmRSS:")
}

/// Returns the highest memory use of a running process, in bytes.
pub fn peak_bytes_of(process: u32) -> Result<u64> {
    memory_of(process, "VmHWM:")
}

fn memory_of(process: u32, field: &'static str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context(field)?;
    let kib: u64 = line.split_whitespace().next().context(field)?.parse()?;
    Ok(kib * 1024)
}

/// Returns the CPU time of all threads of a running process.
pub fn cpu_of(process: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name in parentheses may contain anything. Fields 3 and following come after it. User time is 14, system time
    // 15.
    let fields = stat.rsplit_once(')').map(|(_, fields)| fields).context("/proc/PID/stat")?;
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).map(|one| one.parse::<u64>().unwrap_or(0)).sum();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
}

impl Drop for Server {
    fn drop(&mut self) {
        // An error means that it has already ended.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
