//! Lists the configuration of a running node under Roost's keys and, where one exists, the equivalent Milvus key.

use std::collections::BTreeMap;

use super::Config;
use super::milvus_keys::{self, KeyEffect, to_milvus_value};

/// `(alias, setting)` pairs for extra keys that API clients look up, but that Roost does not import from milvus.yaml.
const ALIASES: [(&str, &str); 4] = [
    ("streaming.walBalancer.triggerInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.checkInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.rebalanceThreshold", "streaming.balancer_rebalance_threshold"),
    ("rootCoord.defaultPartitionNum", "limits.default_key_partitions"),
];

impl Config {
    /// All effective settings by name. Lists are JSON, secrets are hidden, and missing values are empty.
    pub fn list_settings(&self) -> BTreeMap<String, String> {
        let mut settings = self.settings();
        let mut listing = settings.clone();
        settings.insert("milvus.cluster_name".to_owned(), self.names().cluster);
        for key in milvus_keys::all().filter(|key| !key.name.ends_with('*')) {
            let KeyEffect::Mapped { setting, format } = key.effect else { continue };
            if let Some(value) = settings.get(setting).and_then(|text| to_milvus_value(key, setting, format, text)) {
                listing.insert(key.name.to_owned(), value);
            }
        }
        for (name, setting) in ALIASES {
            listing.extend(settings.get(setting).map(|text| (name.to_owned(), text.clone())));
        }
        listing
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
        let listing = config.list_settings();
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
            assert_eq!(listing.get(key).map(String::as_str), Some(value), "{key}");
        }
        assert!(!listing.values().any(|value| value.contains("0123456789abcdef") || value == "Milvus"));
        assert!(!listing.contains_key("minio.port"), "it is only a part of its setting");
        assert!(ALIASES.iter().all(|(name, _)| listing.contains_key(*name)));
    }
}
