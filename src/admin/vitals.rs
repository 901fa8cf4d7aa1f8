//! Collects a node's vitals: its health indicators beyond the Raft status, from which `roostctl` derives problems.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::budget::MemoryBudget;
use roost_config::LiveConfig;
use roost_milvus::VERSION;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_platform::tls::TlsLinks;
use roost_state_machine::pb::admin;

const EVICTION_NOTICE: Duration = Duration::from_secs(300);

pub struct VitalsSource {
    pub budget: Arc<MemoryBudget>,
    pub config: LiveConfig,
    pub tls: TlsLinks,
    pub health: Arc<NodeHealth>,
}

impl VitalsSource {
    /// `unreached` lists the members that do not respond to this node's peer RPCs.
    pub(super) fn read(&self, recent_elections: usize, unreached: Vec<u64>) -> admin::Vitals {
        let config = self.config.get();
        let (certificate, expiry_s) = self.tls.earliest_expiry().unwrap_or_default();
        admin::Vitals {
            settings_hash: format!("{VERSION} {}", self.config.shared_hash()),
            certificate,
            certificate_ends_ms: expiry_s.saturating_mul(1000),
            recent_elections: u32::try_from(recent_elections).unwrap_or(u32::MAX),
            listed_nodes: u32::try_from(config.cluster.join.len()).unwrap_or(u32::MAX),
            // Slower syncs make leases and elections unreliable.
            sync_limit_us: config.raft.election_min_ms.saturating_mul(1000) / 10,
            unreached,
            evicts_callers: self.budget.since_interruption().is_some_and(|time| time < EVICTION_NOTICE),
            cpu_wait_percent: pressure_percent("cpu"),
            disk_wait_percent: pressure_percent("io"),
            without_quorum: !self.health.has_confirmed_read() && !self.health.is_detached(),
        }
    }
}

/// Returns the share of the last minute in which some thread stalled on this resource (Linux PSI), or 0 if unavailable.
fn pressure_percent(resource: &str) -> u32 {
    let paths = [format!("/sys/fs/cgroup/{resource}.pressure"), format!("/proc/pressure/{resource}")];
    paths.iter().find_map(|path| parse_avg60(&fs::read_to_string(path).ok()?)).unwrap_or(0)
}

fn parse_avg60(pressure: &str) -> Option<u32> {
    let (_, rest) = pressure.strip_prefix("some ")?.split_once("avg60=")?;
    rest.split_once('.')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_pressure_of_the_last_minute_is_read() {
        let text = "some avg10=99.10 avg60=87.54 avg300=3.00 total=1\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        assert_eq!(super::parse_avg60(text), Some(87));
    }
}
