//! What a node knows about its own condition beyond Raft. The problems of `roostctl` are made from it.

use std::fs;
use std::sync::Arc;

use super::readiness::Health;
use crate::VERSION;
use crate::config::LiveConfig;
use crate::pb::admin;
use crate::tls::Links;

/// Reads the vitals of this process.
pub struct VitalsSource {
    pub config: LiveConfig,
    pub tls: Links,
    pub health: Arc<Health>,
}

impl VitalsSource {
    pub(super) fn read(&self, recent_elections: usize, unreached: Vec<u64>) -> admin::Vitals {
        let config = self.config.get();
        let (certificate, ends_s) = self.tls.first_end().unwrap_or_default();
        admin::Vitals {
            settings_hash: format!("{VERSION} {}", self.config.shared_hash()),
            certificate,
            certificate_ends_ms: ends_s.saturating_mul(1000),
            recent_elections: u32::try_from(recent_elections).unwrap_or(u32::MAX),
            listed_nodes: u32::try_from(config.cluster.join.len()).unwrap_or(u32::MAX),
            // Slower syncs make leases and elections unreliable.
            sync_limit_us: config.raft.election_min_ms.saturating_mul(1000) / 10,
            unreached,
            cpu_wait_percent: waiting_percent("cpu"),
            disk_wait_percent: waiting_percent("io"),
            without_quorum: !self.health.has_confirmed_read() && !self.health.is_detached(),
        }
    }
}

/// Returns for how much of the last minute some thread has waited for this resource, or 0 if Linux does not tell.
fn waiting_percent(resource: &str) -> u32 {
    let paths = [format!("/sys/fs/cgroup/{resource}.pressure"), format!("/proc/pressure/{resource}")];
    paths.iter().find_map(|path| percent_of_minute(&fs::read_to_string(path).ok()?)).unwrap_or(0)
}

fn percent_of_minute(pressure: &str) -> Option<u32> {
    let (_, rest) = pressure.strip_prefix("some ")?.split_once("avg60=")?;
    rest.split_once('.')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_pressure_of_the_last_minute_is_read() {
        let text = "some avg10=99.10 avg60=87.54 avg300=3.00 total=1\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        assert_eq!(super::percent_of_minute(text), Some(87));
    }
}
