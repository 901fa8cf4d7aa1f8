//! The metrics that Prometheus' own clients have for every process, from Linux' `/proc`.

use std::fs;

use roost_core::process::series::Series;

/// The unit of times in `/proc`, whatever the kernel's own tick is.
const TICKS_PER_SECOND: f64 = 100.0;

/// Leaves out what cannot be read.
pub(super) fn series() -> Vec<Series> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let seconds = |number| field(&stat, number).map(|ticks| ticks / TICKS_PER_SECOND);
    let cpu = seconds(14).zip(seconds(15)).map(|(user, system)| user + system);
    let started = number_after("/proc/stat", "btime").zip(seconds(22)).map(|(boot, since)| boot + since);
    let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    let gauge = |name, help, value: Option<f64>| value.map(|value| Series::gauge(name, help, value));
    let all = [
        gauge("process_cpu_seconds", "User and system CPU time of this process", cpu).map(Series::counter),
        gauge("process_start_time_seconds", "Unix time at which this process started", started),
        gauge("process_threads", "Threads of this process", field(&stat, 20)),
        gauge("process_virtual_memory_bytes", "Virtual memory of this process", field(&stat, 23)),
        gauge("process_open_fds", "Open file descriptors", open),
        gauge("process_max_fds", "Limit of open file descriptors", number_after("/proc/self/limits", "Max open files")),
    ];
    all.into_iter().flatten().collect()
}

/// Returns a field by its number in proc_pid_stat(5). The second field is the program's name, which may have blanks.
fn field(stat: &str, number: usize) -> Option<f64> {
    let (_, from_third) = stat.rsplit_once(')')?;
    from_third.split_whitespace().nth(number.checked_sub(3)?)?.parse().ok()
}

fn number_after(path: &str, key: &str) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}
