//! The rule by which a running node follows its files of secrets.

use std::time::Duration;

/// Files are compared by content, because Kubernetes replaces a link above them.
pub const SECRET_FILES_INTERVAL: Duration = Duration::from_millis(400);

/// A reading counts when it repeats. A file may be half written, and a Secret may be swapped between two of its files.
pub struct Settling<T> {
    previous: Option<T>,
}

impl<T> Default for Settling<T> {
    fn default() -> Self {
        Settling { previous: None }
    }
}

impl<T: PartialEq> Settling<T> {
    pub fn settled(&mut self, reading: T) -> Option<T> {
        self.previous.replace(reading).filter(|previous| self.previous.as_ref() == Some(previous))
    }
}
