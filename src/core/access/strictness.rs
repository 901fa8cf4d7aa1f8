//! Decides whether callers without the cluster's secret still get in where older versions let them: on loopback, and
//! from anywhere in a trusted network. An upgraded cluster lets them and warns, until `security.strict` is set.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_raft::system::{FIRST_APPLY_VERSION, apply_version};

use crate::cluster::replica::Replica;
use crate::config::Config;
use crate::process::throttle::Throttle;

/// Each caller is named once in this time.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
const WARNINGS_MAX: u32 = 32;

pub struct Strictness {
    replica: Arc<dyn Replica>,
    setting: Option<bool>,
    /// Whether strictness makes a difference with this configuration.
    matters: bool,
    is_upgraded: OnceLock<bool>,
    warnings: Throttle<(IpAddr, &'static str)>,
    last_warning: Mutex<Option<(IpAddr, &'static str, Instant)>>,
}

impl Strictness {
    pub fn new(replica: Arc<dyn Replica>, config: &Config) -> Arc<Self> {
        let on_loopback =
            config.listen.internal.ip().is_loopback() || config.etcd.enabled && config.listen.client.ip().is_loopback();
        let trusts = config.internal_needs_secret() && !config.cluster.trusted_networks.is_empty();
        Arc::new(Strictness {
            replica,
            setting: config.security.strict,
            matters: trusts || on_loopback && config.needs_secret_on_loopback(),
            is_upgraded: OnceLock::new(),
            warnings: Throttle::new(WARNING_PERIOD, 1, WARNINGS_MAX),
            last_warning: Mutex::default(),
        })
    }

    pub fn is_strict(&self) -> bool {
        self.setting.unwrap_or_else(|| !self.is_upgraded())
    }

    /// A node without a state does not know its cluster yet, and is strict meanwhile.
    fn is_upgraded(&self) -> bool {
        if let Some(known) = self.is_upgraded.get() {
            return *known;
        }
        let read = || -> std::io::Result<Option<bool>> {
            let view = self.replica.view()?;
            let has_begun = apply_version(view.as_ref())? > FIRST_APPLY_VERSION;
            has_begun.then(|| view.has_old_defaults()).transpose()
        };
        read().ok().flatten().is_some_and(|found| *self.is_upgraded.get_or_init(|| found))
    }

    /// Whether it is time to warn about this caller. An operator who has set `security.strict` gets no warnings.
    pub fn is_warning_due(&self, caller: IpAddr, api: &'static str) -> bool {
        self.setting.is_none() && self.warnings.allow((caller, api), Instant::now()).is_some()
    }

    /// Names a caller that a strict cluster would have refused.
    pub fn warn(&self, caller: IpAddr, api: &'static str) {
        *self.last_warning.lock() = Some((caller, api, Instant::now()));
        tracing::warn!(%caller, api, "a caller without the cluster's secret was let in; security.strict refuses it");
    }

    /// Returns what `health` says while the operator has not decided.
    pub fn problem(&self) -> Option<String> {
        if !self.matters || self.setting.is_some() || !self.is_upgraded() {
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
