//! The standard Prometheus process metrics, read from Linux's `/proc`.

use std::fs;

use roost_platform::process::series::Series;

/// `USER_HZ`, the time unit of `/proc`, which is independent of the kernel's tick rate.
const TICKS_PER_SECOND: f64 = 100.0;
// Field numbers in /proc/self/stat.
const UTIME: usize = 14;
const STIME: usize = 15;
const NUM_THREADS: usize = 20;
const STARTTIME: usize = 22;
const VSIZE: usize = 23;

/// Omits the metrics that cannot be read.
pub(super) fn series() -> Vec<Series> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let seconds = |number| field(&stat, number).map(|ticks| ticks / TICKS_PER_SECOND);
    let cpu = seconds(UTIME).zip(seconds(STIME)).map(|(user, system)| user + system);
    let started = number_after("/proc/stat", "btime").zip(seconds(STARTTIME)).map(|(boot, since)| boot + since);
    let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    let gauge = |name, help, value: Option<f64>| value.map(|value| Series::gauge(name, help, value));
    let all = [
        gauge("process_cpu_seconds", "User and system CPU time of this process", cpu).map(Series::counter),
        gauge("process_start_time_seconds", "Unix time at which this process started", started),
        gauge("process_threads", "Threads of this process", field(&stat, NUM_THREADS)),
        gauge("process_virtual_memory_bytes", "Virtual memory of this process", field(&stat, VSIZE)),
        gauge("process_open_fds", "Open file descriptors", open),
        gauge("process_max_fds", "Limit of open file descriptors", number_after("/proc/self/limits", "Max open files")),
    ];
    all.into_iter().flatten().collect()
}

/// Returns a field by its number in proc_pid_stat(5). Field 2 is the program name, which may contain spaces.
fn field(stat: &str, number: usize) -> Option<f64> {
    let (_, from_third) = stat.rsplit_once(')')?;
    from_third.split_whitespace().nth(number.checked_sub(3)?)?.parse().ok()
}

fn number_after(path: &str, key: &str) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}
