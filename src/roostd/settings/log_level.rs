//! The filter of the log: `log.level`, and the directives that an operator has added for a while.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_core::config::LiveConfig;
use roost_core::process::telemetry;
use tokio::time::Instant;

pub(super) struct LogLevel {
    config: LiveConfig,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    added: String,
    /// `None`: until the process ends.
    until: Option<Instant>,
    /// The directives of the present filter.
    applied: String,
}

impl LogLevel {
    pub fn new(config: LiveConfig) -> Arc<Self> {
        Arc::new(LogLevel { config, state: Mutex::default() })
    }

    pub fn added(&self) -> String {
        self.state.lock().added.clone()
    }

    /// Replaces the added directives, which must be valid.
    pub fn add(self: &Arc<Self>, directives: String, duration: Option<Duration>) {
        // Before the change, which may silence the audit log.
        tracing::warn!(?directives, ?duration, "an operator changes the log level");
        let until = duration.and_then(|duration| Instant::now().checked_add(duration));
        {
            let mut state = self.state.lock();
            state.added = directives;
            state.until = until;
        }
        self.apply();
        if let Some(until) = until {
            let this = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep_until(until).await;
                this.apply();
            });
        }
    }

    /// Brings the filter up to date.
    pub fn apply(&self) {
        let mut state = self.state.lock();
        if state.until.take_if(|until| *until <= Instant::now()).is_some() {
            state.added.clear();
        }
        let mut directives = self.config.get().log.level.clone();
        if !state.added.is_empty() {
            // Of two directives for one target, the later one counts.
            directives = format!("{directives},{}", state.added);
        }
        if directives == state.applied {
            return;
        }
        match telemetry::set_level(&directives) {
            Ok(()) => state.applied = directives,
            Err(error) => tracing::error!(%error, "the log level stays as it is"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn added_directives_end_at_the_time_of_the_last_call() {
        let level = LogLevel::new(LiveConfig::default());
        let configured = LiveConfig::default().get().log.level.clone();
        level.add("debug".into(), Some(Duration::from_secs(10)));
        level.add("trace".into(), Some(Duration::from_secs(60)));
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(level.state.lock().applied, format!("{configured},trace"));
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(level.state.lock().applied, configured);
    }
}
