//! Lists the configuration of a running node: Roost's own keys, and Milvus' names for settings that both have.

use std::collections::BTreeMap;

use super::Config;
use super::milvus_keys::{self, Effect, shown_value};

/// Further names that callers know, although Roost does not take them from Milvus' files, and their settings.
const OTHER_NAMES: [(&str, &str); 4] = [
    ("streaming.walBalancer.triggerInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.checkInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.rebalanceThreshold", "streaming.balancer_rebalance_threshold"),
    ("rootCoord.defaultPartitionNum", "limits.default_key_partitions"),
];

impl Config {
    /// All effective settings by name. Lists are JSON, secrets are hidden, and missing values are empty.
    pub fn shown(&self) -> BTreeMap<String, String> {
        let mut own = self.settings();
        own.insert("quota.enabled".to_owned(), self.quota.is_on().to_string());
        let mut shown = own.clone();
        own.insert("milvus.cluster_name".to_owned(), self.names().cluster);
        for key in milvus_keys::all().filter(|key| !key.name.ends_with('*')) {
            let Effect::Taken { setting, form } = key.effect else { continue };
            if let Some(value) = own.get(setting).and_then(|text| shown_value(key, setting, form, text)) {
                shown.insert(key.name.to_owned(), value);
            }
        }
        for (name, setting) in OTHER_NAMES {
            shown.extend(own.get(setting).map(|text| (name.to_owned(), text.clone())));
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::super::Secret;
    use super::*;

    #[test]
    fn all_settings_are_listed_without_secrets() {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::new("0123456789abcdef"));
        config.limits.max_partitions = 77;
        config.security.super_users = vec!["a".into()];
        let shown = config.shown();
        for (key, value) in [
            ("raft.heartbeat_ms", "100"),
            ("listen.client", "0.0.0.0:19530"),
            ("advertise.client", ""),
            ("cluster.secret", "(secret)"),
            ("common.security.defaultRootPassword", "(secret)"),
            ("limits.max_partitions", "77"),
            ("rootCoord.maxPartitionNum", "77"),
            ("rootCoord.dmlChannelNum", "16"),
            ("common.security.superUsers", "[\"a\"]"),
            ("log.format", "text"),
            ("quota.flush.collection", "0.1"),
            ("quota.ddl.collection.cluster", "-1.0"),
            ("quotaAndLimits.enabled", "true"),
            ("quotaAndLimits.flushRate.collection.max", "0.1"),
            ("minio.address", "localhost:9000"),
            ("msgChannel.chanNamePrefix.cluster", "by-dev"),
            ("proxy.maxNameLength", "255"),
            ("dataCoord.gc.interval", "3600"),
            ("streaming.walBalancer.operationTimeout", "1800000"),
            ("balancer.checkInterval", "10000"),
        ] {
            assert_eq!(shown.get(key).map(String::as_str), Some(value), "{key}");
        }
        assert!(!shown.values().any(|value| value.contains("0123456789abcdef") || value == "Milvus"));
        assert!(!shown.contains_key("minio.port"), "it is only a part of its setting");
        assert!(OTHER_NAMES.iter().all(|(name, _)| shown.contains_key(*name)));
    }
}
