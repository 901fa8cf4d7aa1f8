//! CPU and memory statistics of this process and its host, from Linux' `/proc`.

use std::fs;
use std::path::Path;
use std::thread::available_parallelism;

use parking_lot::Mutex;

/// Minimum sampling interval. GetMetrics reads the usage several times in a row, which would yield 0 or 100 %.
const SAMPLE_TICKS_MIN: u64 = 100;

/// The host's statistics. CPU usage is measured between two calls.
#[derive(Debug, Default)]
pub struct HostStats {
    last: Mutex<Measurement>,
}

#[derive(Debug, Default)]
struct Measurement {
    end: CpuTime,
    percent: f64,
}

impl Measurement {
    fn update(&mut self, now: CpuTime) -> f64 {
        if now.total.abs_diff(self.end.total) >= SAMPLE_TICKS_MIN {
            *self = Measurement { end: now, percent: busy_percent(self.end, now) };
        }
        self.percent
    }
}

/// CPU time since the host started, in ticks of all cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CpuTime {
    idle: u64,
    total: u64,
}

impl HostStats {
    pub fn cores(&self) -> usize {
        available_parallelism().map_or(1, usize::from)
    }

    /// Returns the CPU usage of all cores since the previous call, from 0 to 100. The first call measures from host
    /// startup. Calls in quick succession return the same value.
    pub fn cpu_percent(&self) -> f64 {
        let now = fs::read_to_string("/proc/stat").ok().and_then(|text| parse_cpu_time(&text)).unwrap_or_default();
        self.last.lock().update(now)
    }

    /// The host's memory or, as in Milvus, the container's limit if that is lower. 0 if both are unknown.
    pub fn memory_bytes(&self) -> u64 {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let limit = cgroup_limit(Path::new("/sys/fs/cgroup"), &groups);
        read_size_bytes("/proc/meminfo", "MemTotal:").into_iter().chain(limit).min().unwrap_or(0)
    }

    /// This process' resident memory, or 0 if unknown.
    pub fn used_bytes(&self) -> u64 {
        resident_bytes().unwrap_or(0)
    }
}

pub fn resident_bytes() -> Option<u64> {
    read_size_bytes("/proc/self/status", "VmRSS:")
}

/// Returns the lowest memory limit among the process's cgroups and their ancestors, for both cgroup v1 and v2.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let read = |group| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(limit_of).min()
}

/// Reads a `/proc` field that is given in kB, and converts it to bytes.
fn read_size_bytes(path: &str, key: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// Parses the first line of `/proc/stat`: user, nice, system, idle, iowait, and so on.
fn parse_cpu_time(stat: &str) -> Option<CpuTime> {
    let ticks: Vec<u64> =
        stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().map_while(|word| word.parse().ok()).collect();
    let idle = ticks.get(3)?.saturating_add(ticks.get(4).copied().unwrap_or(0));
    Some(CpuTime { idle, total: ticks.iter().fold(0, |sum, ticks| sum.saturating_add(*ticks)) })
}

fn busy_percent(before: CpuTime, now: CpuTime) -> f64 {
    let total = now.total.saturating_sub(before.total);
    let idle = now.idle.saturating_sub(before.idle).min(total);
    if total == 0 { 0.0 } else { (total - idle) as f64 * 100.0 / total as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_readable() {
        let machine = HostStats::default();
        assert!(machine.cores() >= 1);
        assert!(machine.memory_bytes() > machine.used_bytes() && machine.used_bytes() > 1 << 20);
        assert!((0.0..=100.0).contains(&machine.cpu_percent()));
    }

    #[test]
    fn the_lowest_limit_of_the_own_cgroups_counts() {
        let root = tempfile::tempdir().unwrap();
        let limits = [("pod/memory.max", "700"), ("pod/a/memory.max", "max"), ("memory/memory.limit_in_bytes", "500")];
        for (file, limit) in limits {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{limit}\n")).unwrap();
        }
        assert_eq!(cgroup_limit(root.path(), "0::/pod/a\n"), Some(700));
        assert_eq!(cgroup_limit(root.path(), "0::/\n"), None);
        // With cgroup v1, a container's group is mounted at the root, but is listed under its path on the host.
        assert_eq!(cgroup_limit(root.path(), "5:cpu:/pod\n4:memory:/docker/7f\n"), Some(500));
    }

    #[test]
    fn calls_in_a_row_share_one_measurement() {
        let mut last = Measurement::default();
        assert_eq!(last.update(CpuTime { idle: 80, total: 100 }), 20.0);
        assert_eq!(last.update(CpuTime { idle: 80, total: 101 }), 20.0);
        assert_eq!(last.update(CpuTime { idle: 130, total: 200 }), 50.0);
    }

    #[test]
    fn cpu_usage_is_the_share_of_time_that_was_not_idle() {
        let first = parse_cpu_time("cpu  10 0 10 70 10 0 0 0 0 0\ncpu0 1 2 3").unwrap();
        assert_eq!(first, CpuTime { idle: 80, total: 100 });
        assert_eq!(busy_percent(CpuTime::default(), first), 20.0);
        assert_eq!(busy_percent(first, CpuTime { idle: 85, total: 120 }), 75.0);
        assert_eq!(busy_percent(first, first), 0.0);
        assert_eq!(parse_cpu_time("cpu0 1 2 3 4"), None);
        assert_eq!(parse_cpu_time(""), None);
    }
}
