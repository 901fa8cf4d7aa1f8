//! Lists the configuration of a running node: Roost's own keys, and Milvus' names for settings that both have.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Config, milvus_quota};
use crate::limits::MAX_NAME_BYTES;

/// Milvus' name of a setting, and the corresponding key.
const MILVUS: [(&str, &str); 47] = [
    ("msgChannel.chanNamePrefix.rootCoordDml", "milvus.dml_channel_prefix"),
    ("common.security.authorizationEnabled", "security.authorization_enabled"),
    ("common.security.enablePublicPrivilege", "security.public_privileges_enabled"),
    ("common.security.rootShouldBindRole", "security.root_should_bind_role"),
    ("common.security.superUsers", "security.super_users"),
    ("common.security.defaultRootPassword", "security.default_root_password"),
    ("common.storageType", "object_storage.kind"),
    ("minio.address", "object_storage.address"),
    ("minio.bucketName", "object_storage.bucket"),
    ("minio.rootPath", "object_storage.root_path"),
    ("autoIndex.params.build", "index.auto_float"),
    ("autoIndex.params.int8.build", "index.auto_int8"),
    ("autoIndex.params.binary.build", "index.auto_binary"),
    ("autoIndex.params.sparse.build", "index.auto_sparse"),
    ("autoIndex.params.deduplicate.build", "index.auto_deduplicate"),
    ("scalarAutoIndex.params.bitmapCardinalityLimit", "index.bitmap_cardinality_limit"),
    ("log.level", "log.level"),
    ("log.format", "log.format"),
    ("proxy.maxDimension", "limits.max_dimension"),
    ("proxy.maxFieldNum", "limits.max_fields"),
    ("proxy.maxPasswordLength", "limits.max_password_bytes"),
    ("proxy.maxRoleNum", "limits.max_roles"),
    ("proxy.maxShardNum", "limits.max_shards"),
    ("proxy.maxTextLength", "limits.max_text_length"),
    ("proxy.maxUserNum", "limits.max_users"),
    ("proxy.maxUsernameLength", "limits.max_username_bytes"),
    ("proxy.maxVarCharLength", "limits.max_varchar_length"),
    ("proxy.maxVectorFieldNum", "limits.max_vector_fields"),
    ("proxy.minPasswordLength", "limits.min_password_bytes"),
    ("rootCoord.dmlChannelNum", "streaming.pchannels"),
    ("streaming.walBalancer.balancePolicy.name", "streaming.balancer_policy"),
    ("streaming.walBalancer.balancePolicy.vchannelFair.rebalanceMaxStep", "streaming.balancer_max_step"),
    ("streaming.walBalancer.balancePolicy.vchannelFair.rebalanceTolerance", "streaming.balancer_rebalance_threshold"),
    ("streaming.walBalancer.balancePolicy.vchannelFair.pchannelWeight", "streaming.balancer_weights.pchannels"),
    ("streaming.walBalancer.balancePolicy.vchannelFair.vchannelWeight", "streaming.balancer_weights.vchannels"),
    ("streaming.walBalancer.balancePolicy.vchannelFair.antiAffinityWeight", "streaming.balancer_weights.affinity"),
    ("streaming.walBalancer.balancePolicy.minRebalanceIntervalThreshold", "streaming.balancer_min_interval_ms"),
    (
        "streaming.walBalancer.balancePolicy.allowRebalanceRecoveryLagThreshold",
        "streaming.balancer_max_recovery_lag_ms",
    ),
    ("streaming.walBalancer.operationTimeout", "streaming.balancer_operation_timeout_ms"),
    ("streaming.walBalancer.triggerInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.checkInterval", "streaming.balancer_check_interval_ms"),
    ("balancer.rebalanceThreshold", "streaming.balancer_rebalance_threshold"),
    ("rootCoord.defaultPartitionNum", "limits.default_key_partitions"),
    ("rootCoord.maxDatabaseNum", "limits.max_databases"),
    ("rootCoord.maxGeneralCapacity", "limits.max_general_capacity"),
    ("rootCoord.maxPartitionNum", "limits.max_partitions"),
    ("streaming.walBroadcaster.tombstone.maxCount", "broadcast.tombstone_max_count"),
];

impl Config {
    /// All effective settings by name. Lists are JSON, secrets are hidden, and missing values are empty.
    pub fn shown(&self) -> BTreeMap<String, String> {
        let mut shown = BTreeMap::new();
        // Plain data always converts to JSON.
        let sections = serde_json::to_value(self).unwrap_or_default();
        for (section, keys) in sections.as_object().into_iter().flatten() {
            flatten(section, keys, &mut shown);
        }
        shown.insert("quota.enabled".to_owned(), self.quota.is_on().to_string());
        let quota = milvus_quota::SAME.map(|(name, own)| (format!("{}{name}", milvus_quota::PREFIX), own));
        for (milvus, own) in MILVUS.map(|(name, own)| (name.to_owned(), own)).into_iter().chain(quota) {
            if let Some(value) = shown.get(own).cloned() {
                shown.insert(milvus, value);
            }
        }
        shown.insert("msgChannel.chanNamePrefix.cluster".to_owned(), self.names().cluster);
        shown.insert("proxy.maxNameLength".to_owned(), MAX_NAME_BYTES.to_string());
        shown
    }
}

fn flatten(name: &str, value: &Value, shown: &mut BTreeMap<String, String>) {
    match value.as_object() {
        Some(keys) => keys.iter().for_each(|(key, value)| flatten(&format!("{name}.{key}"), value, shown)),
        None => _ = shown.insert(name.to_owned(), text(value)),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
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
        ] {
            assert_eq!(shown.get(key).map(String::as_str), Some(value), "{key}");
        }
        assert!(!shown.values().any(|value| value.contains("0123456789abcdef") || value == "Milvus"));
        for (milvus, own) in MILVUS {
            assert!(shown.contains_key(milvus), "{milvus} maps to the unknown key {own}");
        }
    }
}
