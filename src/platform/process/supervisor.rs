//! Integration with the process supervisor: systemd notifications, and the inherited open files limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
pub use sd_notify::NotifyState;

/// Tells systemd the state, if `NOTIFY_SOCKET` is set. See sd_notify(3).
pub fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(&state)) {
        tracing::warn!(%error, %state, "cannot write to NOTIFY_SOCKET");
    }
}

/// Returns how many files and connections this process may have open.
pub fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit to the hard limit. The usual 1024 is too low for the connections of even one listener.
pub fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, limit = limit.current, "cannot raise the limit of open files");
    }
}
