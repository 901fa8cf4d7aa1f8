//! Decides whether callers on loopback or in a trusted network need the cluster secret. A legacy cluster (created by
//! Roost 0.2 or older, which did not require it) admits these callers with a warning until `security.strict` is set.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_raft::system::{FIRST_APPLY_VERSION, apply_version};

use crate::cluster::raft_node::RaftNode;
use crate::config::Config;
use crate::process::throttle::LogThrottle;

/// Each caller is logged at most once per period.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
const WARNINGS_MAX: u32 = 32;

pub struct StrictMode {
    raft: Arc<dyn RaftNode>,
    setting: Option<bool>,
    /// Whether strict mode has any effect with this configuration.
    is_relevant: bool,
    is_legacy: OnceLock<bool>,
    warnings: LogThrottle<(IpAddr, &'static str)>,
    last_warning: Mutex<Option<(IpAddr, &'static str, Instant)>>,
}

impl StrictMode {
    pub fn new(raft: Arc<dyn RaftNode>, config: &Config) -> Arc<Self> {
        let on_loopback =
            config.listen.internal.ip().is_loopback() || config.etcd.enabled && config.listen.client.ip().is_loopback();
        let has_trusted_networks = config.internal_needs_secret() && !config.cluster.trusted_networks.is_empty();
        Arc::new(StrictMode {
            raft,
            setting: config.security.strict,
            is_relevant: has_trusted_networks || on_loopback && config.needs_secret_on_loopback(),
            is_legacy: OnceLock::new(),
            warnings: LogThrottle::new(WARNING_PERIOD, 1, WARNINGS_MAX),
            last_warning: Mutex::default(),
        })
    }

    pub fn is_strict(&self) -> bool {
        self.setting.unwrap_or_else(|| !self.is_legacy())
    }

    /// A node with an empty state cannot tell yet which version created its cluster, and is strict until it can.
    fn is_legacy(&self) -> bool {
        if let Some(cached) = self.is_legacy.get() {
            return *cached;
        }
        let read = || -> std::io::Result<Option<bool>> {
            let view = self.raft.view()?;
            let is_initialized = apply_version(view.as_ref())? > FIRST_APPLY_VERSION;
            is_initialized.then(|| view.has_old_defaults()).transpose()
        };
        read().ok().flatten().is_some_and(|value| *self.is_legacy.get_or_init(|| value))
    }

    /// Whether it is time to warn about this caller. An operator who has set `security.strict` gets no warnings.
    pub fn is_warning_due(&self, caller: IpAddr, api: &'static str) -> bool {
        self.setting.is_none() && self.warnings.allow((caller, api), Instant::now()).is_some()
    }

    /// Logs a caller that strict mode would have rejected.
    pub fn warn(&self, caller: IpAddr, api: &'static str) {
        *self.last_warning.lock() = Some((caller, api, Instant::now()));
        tracing::warn!(%caller, api, "a caller without the cluster's secret was let in; security.strict refuses it");
    }

    /// Returns the problem that `health` reports until the operator sets `security.strict`.
    pub fn health_problem(&self) -> Option<String> {
        if !self.is_relevant || self.setting.is_some() || !self.is_legacy() {
            return None;
        }
        let last = self.last_warning.lock().map_or_else(String::new, |(caller, api, at)| {
            format!(" (last on this node: {caller} at {api}, {} s ago)", at.elapsed().as_secs())
        });
        Some(format!(
            "callers on loopback or in cluster.trusted_networks get in without the cluster's secret{last}; \
             the log of each node names them: give them the secret, and set security.strict"
        ))
    }
}
