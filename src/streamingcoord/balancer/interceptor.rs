//! Interceptors are called before an assignment is ordered, and when it has ended. They can log, delay or reject an
//! assignment. The first rejection counts.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use roost_core::cluster::leader::clock::Clock;
use roost_core::config::LiveConfig;

use super::operation::Outcome;

/// An assignment that is about to be ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intended {
    pub channel: String,
    /// The live node that has the channel.
    pub from: Option<i64>,
    pub to: i64,
    pub reason: String,
    /// Whether the channel could stay where it is.
    pub for_balance: bool,
}

/// A hook for assignments.
pub trait Interceptor: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// Called by the leader before an assignment is ordered. `Err` rejects the assignment with a reason, and the
    /// balancer plans again later. With `dry` the plan is only displayed, so the call must not count against any limit.
    fn before(&self, intended: &Intended, dry: bool) -> Result<(), String>;

    /// Called when an assignment under this term has ended.
    fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, took: Duration);
}

/// All interceptors: the added ones in their order, then the built-in ones. An assignment that an added one rejects
/// therefore takes no token and is not logged as intended.
#[derive(Default)]
pub struct Interceptors {
    added: RwLock<Vec<Arc<dyn Interceptor>>>,
    built_in: Vec<Arc<dyn Interceptor>>,
}

impl Interceptors {
    pub fn new(built_in: Vec<Arc<dyn Interceptor>>) -> Self {
        Interceptors { added: RwLock::default(), built_in }
    }

    pub fn add(&self, interceptor: Arc<dyn Interceptor>) {
        self.added.write().push(interceptor);
    }

    fn row(&self) -> Vec<Arc<dyn Interceptor>> {
        self.added.read().iter().chain(&self.built_in).cloned().collect()
    }

    /// Returns the first rejection: the interceptor's name and its reason.
    pub fn before(&self, intended: &Intended, dry: bool) -> Result<(), String> {
        let row = self.row();
        let mut refusals = row.iter().filter_map(|one| {
            let refused = one.before(intended, dry).err()?;
            Some(format!("{}: {refused}", one.name()))
        });
        refusals.next().map_or(Ok(()), Err)
    }

    pub fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, took: Duration) {
        self.row().iter().for_each(|one| one.after(channel, term, node, outcome, took));
    }
}

/// Writes every assignment to the audit log.
#[derive(Clone, Copy, Debug)]
pub struct Audit;

impl Interceptor for Audit {
    fn name(&self) -> &'static str {
        "audit"
    }

    fn before(&self, intended: &Intended, dry: bool) -> Result<(), String> {
        if !dry {
            let Intended { channel, from, to, reason, .. } = intended;
            tracing::info!(target: "audit", pchannel = channel, from, to, reason, outcome = "intended");
        }
        Ok(())
    }

    fn after(&self, channel: &str, term: i64, node: i64, outcome: &Outcome, took: Duration) {
        let took_ms = took.as_millis() as u64;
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

/// Limits how many channels are moved for balance per second. Channels without a live owner are never delayed.
pub struct RateLimit {
    config: LiveConfig,
    clock: Arc<dyn Clock>,
    bucket: Mutex<(f64, u64)>,
}

impl RateLimit {
    /// The bucket begins full, whatever its size is. At least one move is always allowed at once.
    pub fn new(config: LiveConfig, clock: Arc<dyn Clock>) -> Self {
        let bucket = Mutex::new((f64::INFINITY, clock.monotonic_ms()));
        RateLimit { config, clock, bucket }
    }
}

impl Interceptor for RateLimit {
    fn name(&self) -> &'static str {
        "rate limit"
    }

    fn before(&self, intended: &Intended, dry: bool) -> Result<(), String> {
        let per_s = self.config.get().streaming.balancer_moves_per_s;
        if !intended.for_balance || per_s <= 0.0 {
            return Ok(());
        }
        let mut bucket = self.bucket.lock();
        let now_ms = self.clock.monotonic_ms();
        let passed_s = now_ms.saturating_sub(bucket.1) as f64 / 1000.0;
        let tokens = (bucket.0 + passed_s * per_s).min(per_s.max(1.0));
        if tokens < 1.0 {
            return Err(format!("the limit of {per_s} moves for balance per second is reached"));
        }
        if !dry {
            *bucket = (tokens - 1.0, now_ms);
        }
        Ok(())
    }

    fn after(&self, _: &str, _: i64, _: i64, _: &Outcome, _: Duration) {}
}

#[cfg(test)]
mod tests {
    use roost_core::cluster::leader::clock::fake::FakeClock;
    use roost_core::config::Config;

    use super::*;

    struct No;

    impl Interceptor for No {
        fn name(&self) -> &'static str {
            "no"
        }

        fn before(&self, intended: &Intended, _: bool) -> Result<(), String> {
            if intended.channel == "kept" { Err("it stays".into()) } else { Ok(()) }
        }

        fn after(&self, _: &str, _: i64, _: i64, _: &Outcome, _: Duration) {}
    }

    fn moving(per_s: f64) -> Config {
        let mut config = Config::default();
        config.streaming.balancer_moves_per_s = per_s;
        config
    }

    fn intended(channel: &str, for_balance: bool) -> Intended {
        Intended { channel: channel.into(), from: Some(1), to: 2, reason: "test".into(), for_balance }
    }

    #[test]
    fn the_first_rejection_counts() {
        let limit = RateLimit::new(LiveConfig::new(moving(1.0)), FakeClock::at(0));
        let all = Interceptors::new(vec![Arc::new(limit), Arc::new(Audit)]);
        all.add(Arc::new(No));
        assert_eq!(all.before(&intended("kept", true), false), Err("no: it stays".into()));
        assert_eq!(all.before(&intended("free", true), false), Ok(()), "the refused one took no token");
        assert!(all.before(&intended("free", true), false).is_err_and(|why| why.starts_with("rate limit: ")));
    }

    #[test]
    fn moves_for_balance_are_bounded_and_others_are_not() {
        let clock = FakeClock::at(0);
        let limit = RateLimit::new(LiveConfig::new(moving(2.0)), clock.clone());
        for _ in 0..9 {
            assert_eq!(limit.before(&intended("a", false), false), Ok(()));
            assert_eq!(limit.before(&intended("a", true), true), Ok(()), "a dry run costs nothing");
        }
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_err());
        clock.pass(500);
        assert!(limit.before(&intended("a", true), false).is_ok());
        assert!(limit.before(&intended("a", true), false).is_err());
        limit.config.replace(moving(0.0));
        assert!(limit.before(&intended("a", true), false).is_ok(), "there is no limit any more");
    }
}
