//! Warns about quota settings and properties that have no effect. If `quota.enabled` is false, none apply. If it is
//! unset in a cluster created by Roost 0.2 or older, the write protections apply but rates do not (`only_protects`).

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
        let mut changes = leader.changes();
        // Ignore errors: a node that cannot read its state stops anyway, and at worst a warning is lost.
        let _ = Self::check_settings(leader, quota);
        let has_old_defaults = leader.view().and_then(|view| view.has_old_defaults());
        if quota.enabled.unwrap_or_else(|| has_old_defaults.is_ok_and(|old| !old)) {
            drop(changes);
            return std::future::pending().await;
        }
        loop {
            if let StateChange::Events(events) = changes.next().await {
                _ = events.iter().try_for_each(|event| Self::check_properties(leader, quota, event));
            }
        }
    }

    fn check_settings(leader: &Leader, quota: &QuotaConfig) -> io::Result<()> {
        let effective = quota.effective(&leader.view()?)?;
        if has_ignored_settings(quota, &effective) {
            tracing::warn!(section = "quota", "{WARNING}");
        }
        Ok(())
    }

    fn check_properties(leader: &Leader, quota: &QuotaConfig, event: &Event) -> io::Result<()> {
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
        let effective = quota.effective(&leader.view()?)?;
        for property in properties.iter().flatten().filter(|property| is_ignored(&property.key, &effective)) {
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

/// Whether the configuration differs from the defaults in a part that does not apply.
fn has_ignored_settings(configured: &QuotaConfig, effective: &QuotaConfig) -> bool {
    let mut defaults = QuotaConfig { enabled: configured.enabled, ..QuotaConfig::default() };
    if effective.is_enabled() {
        if !effective.only_protects {
            return false;
        }
        defaults.protections = configured.protections.clone();
        defaults.collect_interval_ms = configured.collect_interval_ms;
        defaults.factor_change_threshold = configured.factor_change_threshold;
    }
    serde_json::to_value(configured).ok() != serde_json::to_value(defaults).ok()
}

fn is_ignored(key: &str, effective: &QuotaConfig) -> bool {
    let is_rate = key.starts_with("collection.") && key.contains("Rate.");
    if effective.is_enabled() {
        return is_rate && effective.only_protects;
    }
    is_rate || key.starts_with("database.force.deny.") || key.contains(".diskQuota.")
}

#[cfg(test)]
mod tests {
    use roost_cluster::raft_node::RaftNode;
    use roost_cluster::testing::SoloRaftNode;

    use super::*;

    #[test]
    fn only_what_has_no_effect_is_reported() {
        const KEYS: [&str; 4] = [
            "collection.insertRate.max.mb",
            "database.force.deny.writing",
            "collection.diskProtection.diskQuota.mb",
            "collection.ttl.seconds",
        ];
        for (yaml, is_upgraded, settings, keys) in [
            ("{dml: {enabled: true}}", false, false, 0),
            ("{dml: {enabled: true}}", true, true, 1),
            ("{protections: {disk: {cluster: 5}}}", true, false, 1),
            ("{enabled: true, dml: {enabled: true}}", true, false, 0),
            ("{enabled: false}", false, false, 3),
            ("{enabled: false, protections: {disk: {cluster: 5}}}", false, true, 3),
        ] {
            let raft = SoloRaftNode::new();
            if is_upgraded {
                raft.upgrade_from(9);
            }
            let configured: QuotaConfig = serde_yaml_ng::from_str(yaml).unwrap();
            let effective = configured.effective(&raft.view().unwrap()).unwrap();
            assert_eq!(has_ignored_settings(&configured, &effective), settings, "{yaml}");
            let ignored: Vec<&str> = KEYS.into_iter().filter(|key| is_ignored(key, &effective)).collect();
            assert_eq!(ignored, KEYS[..keys], "{yaml}");
        }
    }
}
