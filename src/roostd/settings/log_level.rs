//! The logging filter: `log.level`, plus temporary override directives from an operator.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_config::LiveConfig;
use roost_platform::process::telemetry;
use tokio::time::Instant;

pub(super) struct LogLevel {
    config: LiveConfig,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    overrides: String,
    /// `None` keeps the overrides until the process exits.
    expiry: Option<Instant>,
    /// The directives of the active filter.
    applied: String,
}

impl LogLevel {
    pub fn new(config: LiveConfig) -> Arc<Self> {
        Arc::new(LogLevel { config, state: Mutex::default() })
    }

    pub fn overrides(&self) -> String {
        self.state.lock().overrides.clone()
    }

    /// Replaces the override directives, which must be valid.
    pub fn set_overrides(self: &Arc<Self>, directives: String, duration: Option<Duration>) {
        // Log first, because the change may silence the audit log.
        tracing::warn!(?directives, ?duration, "an operator changes the log level");
        let expiry = duration.and_then(|duration| Instant::now().checked_add(duration));
        {
            let mut state = self.state.lock();
            state.overrides = directives;
            state.expiry = expiry;
        }
        self.apply();
        if let Some(expiry) = expiry {
            let this = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep_until(expiry).await;
                this.apply();
            });
        }
    }

    /// Drops expired overrides and installs the resulting filter.
    pub fn apply(&self) {
        let mut state = self.state.lock();
        if state.expiry.take_if(|expiry| *expiry <= Instant::now()).is_some() {
            state.overrides.clear();
        }
        let mut directives = self.config.get().log.level.clone();
        if !state.overrides.is_empty() {
            // If two directives have the same target, the later one wins.
            directives = format!("{directives},{}", state.overrides);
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
        level.set_overrides("debug".into(), Some(Duration::from_secs(10)));
        level.set_overrides("trace".into(), Some(Duration::from_secs(60)));
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(level.state.lock().applied, format!("{configured},trace"));
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(level.state.lock().applied, configured);
    }
}
