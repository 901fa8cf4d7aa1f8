//! Hooks that run before a channel assignment is proposed and after it has finished. An interceptor can log, delay or
//! reject an assignment. The first rejection wins.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_cluster::leader::clock::Clock;
use roost_config::LiveConfig;

use super::operation::Outcome;

/// An assignment that is about to be proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intended {
    pub channel: String,
    /// The live node that currently owns the channel.
    pub from: Option<i64>,
    pub to: i64,
    pub reason: String,
    /// True if the move only improves balance, so the channel could stay where it is.
    pub for_balance: bool,
}

/// A hook for assignments.
pub trait Interceptor: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Called on the leader before an assignment is proposed. `Err` rejects it with a reason, and the balancer plans
    /// again later. With `dry_run` the plan is only displayed, so the call must not count against any limit.
    fn before(&self, intended: &Intended, dry_run: bool) -> Result<(), String>;

    /// Called when the node has opened the channel under this pchannel term, or has failed to.
    fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, elapsed: Duration);
}

/// Runs interceptors in order.
#[derive(Default)]
pub struct InterceptorChain(pub Vec<Arc<dyn Interceptor>>);

impl InterceptorChain {
    /// Returns the first rejection: the interceptor's name and its reason.
    pub fn before(&self, intended: &Intended, dry_run: bool) -> Result<(), String> {
        for hook in &self.0 {
            hook.before(intended, dry_run).map_err(|reason| format!("{}: {reason}", hook.name()))?;
        }
        Ok(())
    }

    pub fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, elapsed: Duration) {
        for hook in &self.0 {
            hook.after(channel, term, node, outcome, elapsed);
        }
    }
}

/// Writes every assignment to the audit log.
#[derive(Clone, Copy, Debug)]
pub struct AuditInterceptor;

impl Interceptor for AuditInterceptor {
    fn name(&self) -> &'static str {
        "audit"
    }

    fn before(&self, intended: &Intended, dry_run: bool) -> Result<(), String> {
        if !dry_run {
            let Intended { channel, from, to, reason, .. } = intended;
            tracing::info!(target: "audit", pchannel = channel, from, to, reason, outcome = "intended");
        }
        Ok(())
    }

    fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, elapsed: Duration) {
        let took_ms = elapsed.as_millis() as u64;
        match outcome {
            Outcome::Taken => {
                tracing::info!(target: "audit", pchannel = channel, term, node, took_ms, outcome = "assigned");
            }
            Outcome::Failed(error) => {
                let reason = error.to_string();
                tracing::warn!(target: "audit", pchannel = channel, term, node, took_ms, outcome = "failed", reason);
            }
        }
    }
}

/// A token bucket that limits rebalancing moves per second. Channels without a live owner are never delayed.
pub struct RateLimitInterceptor {
    config: LiveConfig,
    clock: Arc<dyn Clock>,
    bucket: Mutex<TokenBucket>,
}

#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    updated_ms: u64,
}

impl RateLimitInterceptor {
    /// The bucket starts full, whatever its size. It always has capacity for at least one move.
    pub fn new(config: LiveConfig, clock: Arc<dyn Clock>) -> Self {
        let bucket = Mutex::new(TokenBucket { tokens: f64::INFINITY, updated_ms: clock.monotonic_ms() });
        RateLimitInterceptor { config, clock, bucket }
    }
}

impl Interceptor for RateLimitInterceptor {
    fn name(&self) -> &'static str {
        "rate limit"
    }

    fn before(&self, intended: &Intended, dry_run: bool) -> Result<(), String> {
        let rate = self.config.get().streaming.balancer_moves_per_s;
        if !intended.for_balance || rate <= 0.0 {
            return Ok(());
        }
        let mut bucket = self.bucket.lock();
        let now_ms = self.clock.monotonic_ms();
        let elapsed_s = now_ms.saturating_sub(bucket.updated_ms) as f64 / 1000.0;
        let tokens = (bucket.tokens + elapsed_s * rate).min(rate.max(1.0));
        if tokens < 1.0 {
            return Err(format!("the limit of {rate} moves for balance per second is reached"));
        }
        if !dry_run {
            *bucket = TokenBucket { tokens: tokens - 1.0, updated_ms: now_ms };
        }
        Ok(())
    }

    fn after(&self, _: &str, _: i64, _: i64, _: &Outcome, _: Duration) {}
}

#[cfg(test)]
mod tests {
    use roost_cluster::leader::clock::fake::FakeClock;
    use roost_config::Config;

    use super::*;

    struct Rejecter;

    impl Interceptor for Rejecter {
        fn name(&self) -> &'static str {
            "no"
        }

        fn before(&self, intended: &Intended, _: bool) -> Result<(), String> {
            if intended.channel == "kept" { Err("it stays".into()) } else { Ok(()) }
        }

        fn after(&self, _: &str, _: i64, _: i64, _: &Outcome, _: Duration) {}
    }

    fn config_with_rate(rate: f64) -> Config {
        let mut config = Config::default();
        config.streaming.balancer_moves_per_s = rate;
        config
    }

    fn intended(channel: &str, for_balance: bool) -> Intended {
        Intended { channel: channel.into(), from: Some(1), to: 2, reason: "test".into(), for_balance }
    }

    #[test]
    fn the_first_rejection_counts() {
        let limit = RateLimitInterceptor::new(LiveConfig::new(config_with_rate(1.0)), FakeClock::at(0));
        let chain = InterceptorChain(vec![Arc::new(Rejecter), Arc::new(limit), Arc::new(AuditInterceptor)]);
        assert_eq!(chain.before(&intended("kept", true), false), Err("no: it stays".into()));
        assert_eq!(chain.before(&intended("free", true), false), Ok(()), "the refused one took no token");
        assert!(chain.before(&intended("free", true), false).is_err_and(|reason| reason.starts_with("rate limit: ")));
    }

    #[test]
    fn moves_for_balance_are_bounded_and_others_are_not() {
        let clock = FakeClock::at(0);
        let limit = RateLimitInterceptor::new(LiveConfig::new(config_with_rate(2.0)), clock.clone());
        for _ in 0..9 {
            assert_eq!(limit.before(&intended("a", false), false), Ok(()));
            assert_eq!(limit.before(&intended("a", true), true), Ok(()), "a dry run costs nothing");
        }
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_err());
        clock.advance(500);
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_err());
        limit.config.replace(config_with_rate(0.0));
        assert!(limit.before(&intended("a", true), false).is_ok(), "there is no limit any more");
    }
}
