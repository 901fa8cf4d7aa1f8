//! Maps Milvus' keys for StreamingCoord, streaming nodes, pchannels and the WAL backend to Roost settings.

use super::{Format, KeyLookup, KeySpec};

const BACKOFF: &str = "Roost retries each channel by itself, after 10 ms to 5 s";

pub(super) const KEYS: &[KeySpec] = &[
    // Channels and the WAL backend.
    KeySpec::as_is("rootCoord.dmlChannelNum", "16", "streaming.pchannels"),
    KeySpec::mapped("common.preCreatedTopic.names", "", "streaming.topics", Format::Custom(topics_by_names)),
    KeySpec::mapped("common.preCreatedTopic.enabled", "false", "streaming.topics", Format::Custom(topics_by_flag)),
    KeySpec::unused("common.preCreatedTopic.timeticker", "", "Milvus 2.6 does not read it either"),
    KeySpec::unused(
        "common.topicNames",
        "",
        "Milvus 2.6 does not read it either: the key is common.preCreatedTopic.names",
    ),
    KeySpec::mapped("mq.type", "default", "streaming.wal", Format::Custom(wal)),
    // Resource groups.
    KeySpec::as_is("streaming.primaryResourceGroup", "", "streaming.primary_resource_group"),
    KeySpec::as_is("streaming.strictResourceGroupIsolation.enabled", "false", "query.strict_group_isolation"),
    // The balancer.
    KeySpec::unused(
        "streaming.walBalancer.triggerInterval",
        "1m",
        "Roost plans after each event, and checks nodes more often: streaming.balancer_check_interval_ms",
    ),
    KeySpec::unused("streaming.walBalancer.backoffInitialInterval", "10ms", BACKOFF),
    KeySpec::unused("streaming.walBalancer.backoffMultiplier", "2", BACKOFF),
    KeySpec::unused("streaming.walBalancer.backoffMaxInterval", "5s", BACKOFF),
    KeySpec::mapped(
        "streaming.walBalancer.operationTimeout",
        "30m",
        "streaming.balancer_operation_timeout_ms",
        Format::Duration,
    ),
    KeySpec::unused(
        "streaming.walBalancer.expectedInitialStreamingNodeNum",
        "0",
        "it serves upgrades from Milvus 2.5, whose nodes Roost does not support",
    ),
    KeySpec::as_is("streaming.walBalancer.balancePolicy.name", "vchannelFair", "streaming.balancer_policy"),
    KeySpec::as_is("streaming.walBalancer.balancePolicy.allowRebalance", "true", "streaming.auto_balance"),
    KeySpec::mapped(
        "streaming.walBalancer.balancePolicy.minRebalanceIntervalThreshold",
        "5m",
        "streaming.balancer_min_interval_ms",
        Format::Duration,
    ),
    KeySpec::mapped(
        "streaming.walBalancer.balancePolicy.allowRebalanceRecoveryLagThreshold",
        "1s",
        "streaming.balancer_max_recovery_lag_ms",
        Format::Duration,
    ),
    KeySpec::as_is(
        "streaming.walBalancer.balancePolicy.vchannelFair.pchannelWeight",
        "0.4",
        "streaming.balancer_weights.pchannels",
    ),
    KeySpec::as_is(
        "streaming.walBalancer.balancePolicy.vchannelFair.vchannelWeight",
        "0.3",
        "streaming.balancer_weights.vchannels",
    ),
    KeySpec::as_is(
        "streaming.walBalancer.balancePolicy.vchannelFair.antiAffinityWeight",
        "0.01",
        "streaming.balancer_weights.affinity",
    ),
    KeySpec::as_is(
        "streaming.walBalancer.balancePolicy.vchannelFair.rebalanceTolerance",
        "0.01",
        "streaming.balancer_rebalance_threshold",
    ),
    KeySpec::as_is(
        "streaming.walBalancer.balancePolicy.vchannelFair.rebalanceMaxStep",
        "3",
        "streaming.balancer_max_step",
    ),
    // Broadcasts.
    KeySpec::unused("streaming.walBroadcaster.concurrencyRatio", "4", "Roost needs no thread for each broadcast"),
    KeySpec::mapped(
        "streaming.walBroadcaster.tombstone.checkInternal",
        "5m",
        "broadcast.sweep_interval_ms",
        Format::Duration,
    ),
    KeySpec::as_is("streaming.walBroadcaster.tombstone.maxCount", "8192", "broadcast.tombstone_max_count"),
    KeySpec::mapped(
        "streaming.walBroadcaster.tombstone.maxLifetime",
        "24h",
        "broadcast.tombstone_lifetime_ms",
        Format::Duration,
    ),
];

fn topics_by_names(names: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    topics(&lookup("common.preCreatedTopic.enabled"), names)
}

fn topics_by_flag(enabled: &str, lookup: &KeyLookup<'_>) -> Result<Option<String>, String> {
    topics(enabled, &lookup("common.preCreatedTopic.names"))
}

/// Pre-created topic names apply only if `common.preCreatedTopic.enabled` is true.
fn topics(enabled: &str, names: &str) -> Result<Option<String>, String> {
    if enabled != "true" {
        return Ok(Some("[]".to_owned()));
    }
    let names: Vec<&str> = names.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        return Err("common.preCreatedTopic is enabled, but has no names".to_owned());
    }
    Ok(Some(serde_json::Value::from(names).to_string()))
}

/// With `default`, each streaming node selects the WAL backend from its own settings.
fn wal(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    Ok(Some(if value == "default" { String::new() } else { value.to_owned() }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{Config, ConfigOverrides, ConfigSources};

    fn resolve(keys: &[(&str, &str)]) -> Result<Config, String> {
        let milvus: BTreeMap<_, _> = keys.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let sources = ConfigSources::from_config(Config::dev(Some("/var/lib/roost".into())).unwrap());
        let resolve = sources.resolve(&ConfigOverrides { milvus, ..ConfigOverrides::default() });
        resolve.map(|resolve| resolve.config).map_err(|error| error.to_string())
    }

    #[test]
    fn topics_count_only_while_they_are_enabled() {
        let enabled = ("common.preCreatedTopic.enabled", "true");
        let names = ("common.preCreatedTopic.names", "red, green");
        assert_eq!(resolve(&[enabled, names]).unwrap().streaming.topics, ["red", "green"]);
        assert!(resolve(&[names]).unwrap().streaming.topics.is_empty());
        assert!(resolve(&[enabled]).unwrap_err().contains("has no names"));
        assert!(resolve(&[enabled, (names.0, "a_dev")]).unwrap_err().contains("virtual channel"));
    }

    #[test]
    fn channel_and_wal_keys_behave_as_in_milvus() {
        let streaming = resolve(&[("rootCoord.dmlChannelNum", "4"), ("mq.type", "kafka")]).unwrap().streaming;
        assert_eq!((streaming.pchannels, streaming.wal.as_str()), (4, "kafka"));
        assert_eq!(resolve(&[("mq.type", "default")]).unwrap().streaming.wal, "");
        assert!(resolve(&[("mq.type", "nats")]).unwrap_err().contains("woodpecker"));
        assert!(resolve(&[("rootCoord.dmlChannelNum", "0")]).is_err());
    }
}
