//! Debounces the polling of secret files, so that a running node does not pick up a partial update.

use std::time::Duration;

/// Files are polled and compared by content, because Kubernetes updates them by swapping a parent symlink.
pub const SECRET_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Accepts a value only after it has been read twice in a row. A file may be half written, or Kubernetes may swap a
/// Secret between the reads of two of its files.
pub struct Debouncer<T> {
    previous: Option<T>,
}

impl<T> Default for Debouncer<T> {
    fn default() -> Self {
        Debouncer { previous: None }
    }
}

impl<T: PartialEq> Debouncer<T> {
    pub fn observe(&mut self, value: T) -> Option<T> {
        self.previous.replace(value).filter(|previous| self.previous.as_ref() == Some(previous))
    }
}
