//! Graceful shutdown of the process. The first SIGTERM or SIGINT requests it. A second signal ends the process at once,
//! which is safe because acknowledged writes are on disk.

use std::io;
use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Shells add this to the number of the signal that ended a process.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Requests the shutdown. Clones share the same state.
#[derive(Clone, Debug)]
pub struct ShutdownTrigger {
    sender: Arc<watch::Sender<Option<&'static str>>>,
}

/// Waits for the shutdown. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Shutdown {
    receiver: watch::Receiver<Option<&'static str>>,
}

/// Creates a shutdown without signals, for tests and for [`on_signals`].
pub fn channel() -> (ShutdownTrigger, Shutdown) {
    let (sender, receiver) = watch::channel(None);
    (ShutdownTrigger { sender: Arc::new(sender) }, Shutdown { receiver })
}

/// Creates a shutdown that SIGTERM and SIGINT request. Must be called within a tokio runtime.
pub fn on_signals() -> io::Result<(ShutdownTrigger, Shutdown)> {
    let (trigger, shutdown) = channel();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let signal_trigger = trigger.clone();
    tokio::spawn(async move {
        loop {
            let (name, kind) = tokio::select! {
                Some(()) = terminate.recv() => ("SIGTERM", SignalKind::terminate()),
                Some(()) = interrupt.recv() => ("SIGINT", SignalKind::interrupt()),
                else => return,
            };
            if !signal_trigger.fire(name) {
                tracing::warn!(signal = name, "second signal during shutdown; exiting immediately");
                std::process::exit(SIGNAL_EXIT_BASE + kind.as_raw_value());
            }
        }
    });
    Ok((trigger, shutdown))
}

impl ShutdownTrigger {
    /// Requests the shutdown and returns whether this was the first request. The first reason is kept.
    pub fn fire(&self, reason: &'static str) -> bool {
        self.sender.send_if_modified(|slot| {
            let first = slot.is_none();
            if first {
                *slot = Some(reason);
            }
            first
        })
    }
}

impl Shutdown {
    /// Waits until the shutdown is requested, and returns the reason.
    pub async fn requested(&self) -> &'static str {
        let mut receiver = self.receiver.clone();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.unwrap_or("stopped"),
            // All triggers were dropped, so the shutdown cannot be requested any more.
            Err(_) => "abandoned",
        }
    }

    /// Returns the reason if the shutdown was requested.
    pub fn reason(&self) -> Option<&'static str> {
        *self.receiver.borrow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_clones_receive_the_first_reason() {
        let (trigger, shutdown) = channel();
        let waiting = tokio::spawn({
            let shutdown = shutdown.clone();
            async move { shutdown.requested().await }
        });
        assert_eq!(shutdown.reason(), None);
        assert!(trigger.fire("first"));
        assert!(!trigger.clone().fire("second"));
        assert_eq!(waiting.await.unwrap(), "first");
        assert_eq!(shutdown.clone().requested().await, "first");
    }

    #[tokio::test]
    async fn a_lost_trigger_does_not_hang() {
        let (trigger, shutdown) = channel();
        drop(trigger);
        assert_eq!(shutdown.requested().await, "abandoned");
    }
}
