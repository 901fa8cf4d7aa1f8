//! Warns about quotas that are set, in the configuration or as properties, while `quota.enabled` turns them off.

use std::io;

use crate::cluster::leader::{Leader, LeaderTask};
use crate::cluster::replica::Change;
use crate::config::{LiveConfig, Quota};
use crate::state::Event;

const WARNING: &str = "a quota has no effect until quota.enabled is true";

/// The leader's task that logs the warnings.
pub struct IgnoredQuotas {
    pub config: LiveConfig,
}

impl IgnoredQuotas {
    /// Warns about these settings, and then about properties. Never returns.
    async fn watch(leader: &Leader, quota: &Quota) {
        let mut changes = leader.changes();
        // A node that cannot read its tables stops, and a missed event costs only a warning.
        let _ = Self::check_settings(leader, quota);
        let has_old_defaults = leader.view().and_then(|view| view.has_old_defaults());
        if quota.enabled.unwrap_or_else(|| has_old_defaults.is_ok_and(|old| !old)) {
            drop(changes);
            return std::future::pending().await;
        }
        loop {
            if let Change::Events(events) = changes.next().await {
                _ = events.iter().try_for_each(|event| Self::check_properties(leader, quota, event));
            }
        }
    }

    fn check_settings(leader: &Leader, quota: &Quota) -> io::Result<()> {
        let in_force = quota.in_force(&leader.view()?)?;
        if has_ignored_settings(quota, &in_force) {
            tracing::warn!(section = "quota", "{WARNING}");
        }
        Ok(())
    }

    fn check_properties(leader: &Leader, quota: &Quota, event: &Event) -> io::Result<()> {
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
        let in_force = quota.in_force(&leader.view()?)?;
        for property in properties.iter().flatten().filter(|property| is_ignored(&property.key, &in_force)) {
            tracing::warn!(of = name, property = property.key, "{WARNING}");
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl LeaderTask for IgnoredQuotas {
    fn name(&self) -> &'static str {
        "ignored quotas"
    }

    async fn run(&self, leader: &Leader) {
        let mut reconfigured = self.config.changes();
        loop {
            let config = self.config.get();
            tokio::select! {
                () = Self::watch(leader, &config.quota) => {}
                _ = reconfigured.changed() => {}
            }
        }
    }
}

/// Whether the configuration differs from the defaults in a part that does not apply.
fn has_ignored_settings(set: &Quota, in_force: &Quota) -> bool {
    let mut usual = Quota { enabled: set.enabled, ..Quota::default() };
    if in_force.is_on() {
        if !in_force.only_protects {
            return false;
        }
        usual.protections = set.protections.clone();
        usual.collect_interval_ms = set.collect_interval_ms;
        usual.factor_change_threshold = set.factor_change_threshold;
    }
    serde_json::to_value(set).ok() != serde_json::to_value(usual).ok()
}

fn is_ignored(key: &str, in_force: &Quota) -> bool {
    let is_rate = key.starts_with("collection.") && key.contains("Rate.");
    if in_force.is_on() {
        return is_rate && in_force.only_protects;
    }
    is_rate || key.starts_with("database.force.deny.") || key.contains(".diskQuota.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::replica::Replica;
    use crate::testing::SoloReplica;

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
            let replica = SoloReplica::new();
            if is_upgraded {
                replica.upgrade_from(9);
            }
            let set: Quota = serde_yaml_ng::from_str(yaml).unwrap();
            let in_force = set.in_force(&replica.view().unwrap()).unwrap();
            assert_eq!(has_ignored_settings(&set, &in_force), settings, "{yaml}");
            let ignored: Vec<&str> = KEYS.into_iter().filter(|key| is_ignored(key, &in_force)).collect();
            assert_eq!(ignored, KEYS[..keys], "{yaml}");
        }
    }
}
