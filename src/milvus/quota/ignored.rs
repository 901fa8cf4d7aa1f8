//! Warns about quota settings and properties, which have no effect while `quota.enabled` is false.

use std::io;

use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::StateChange;
use roost_config::{LiveConfig, QuotaConfig};
use roost_state_machine::state::Event;

const WARNING: &str = "a quota has no effect until quota.enabled is true";

pub struct IgnoredQuotaWarner {
    pub config: LiveConfig,
}

impl IgnoredQuotaWarner {
    /// Warns about the settings once, and then about properties as they change. Never returns.
    async fn watch(leader: &Leader, quota: &QuotaConfig) {
        if quota.enabled {
            return std::future::pending().await;
        }
        let mut changes = leader.changes();
        if has_ignored_settings(quota) {
            tracing::warn!(section = "quota", "{WARNING}");
        }
        loop {
            if let StateChange::Events(events) = changes.next().await {
                // Ignore errors: a node that cannot read its state stops anyway, and at worst a warning is lost.
                _ = events.iter().try_for_each(|event| Self::check_properties(leader, event));
            }
        }
    }

    fn check_properties(leader: &Leader, event: &Event) -> io::Result<()> {
        let (name, properties) = match event {
            Event::DatabaseCreated { database_id, name } | Event::DatabaseAltered { database_id, name } => {
                let row = leader.view()?.database_by_id(*database_id)?;
                (name, row.map(|row| row.properties))
            }
            Event::CollectionCreated { collection_id, name, .. }
            | Event::CollectionAltered { collection_id, name, .. } => {
                let row = leader.view()?.collection_by_id(*collection_id)?;
                (name, row.map(|row| row.properties))
            }
            _ => return Ok(()),
        };
        for property in properties.iter().flatten().filter(|property| is_quota_property(&property.key)) {
            tracing::warn!(of = name, property = property.key, "{WARNING}");
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl LeaderTask for IgnoredQuotaWarner {
    fn name(&self) -> &'static str {
        "ignored quotas"
    }

    async fn run(&self, leader: &Leader) {
        let mut config_changes = self.config.subscribe();
        loop {
            let config = self.config.get();
            tokio::select! {
                () = Self::watch(leader, &config.quota) => {}
                _ = config_changes.changed() => {}
            }
        }
    }
}

/// Whether a configuration that is switched off differs from the defaults in anything else.
fn has_ignored_settings(quota: &QuotaConfig) -> bool {
    let defaults = QuotaConfig { enabled: false, ..QuotaConfig::default() };
    serde_json::to_value(quota).ok() != serde_json::to_value(defaults).ok()
}

fn is_quota_property(key: &str) -> bool {
    let is_rate = key.starts_with("collection.") && key.contains("Rate.");
    is_rate || key.starts_with("database.force.deny.") || key.contains(".diskQuota.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_no_effect_is_reported() {
        let is_reported = |yaml| has_ignored_settings(&serde_yaml_ng::from_str(yaml).unwrap());
        assert!(!is_reported("{enabled: false}"));
        assert!(is_reported("{enabled: false, protections: {disk: {cluster: 5}}}"));
        let quotas =
            ["collection.insertRate.max.mb", "database.force.deny.writing", "collection.diskProtection.diskQuota.mb"];
        assert!(quotas.into_iter().all(is_quota_property));
        assert!(!is_quota_property("collection.ttl.seconds"));
    }
}
