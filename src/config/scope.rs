//! Classifies settings: changeable at runtime, changeable cluster-wide with a restart, or configurable only per node.

use super::Config;

/// How a setting can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingScope {
    /// A change takes effect at once.
    Live,
    /// The setting can be set cluster-wide, but a node applies a change only when it restarts.
    Restart,
    /// Set only by a node's own files, variables and flags, and needs a restart. Used for settings that identify the
    /// node or a data location, control access, or are needed before the replicated state can be read.
    Node,
}

/// The scope of one section or key.
struct ScopeRule {
    key: &'static str,
    scope: SettingScope,
    /// Copies the value of `key` from the second configuration into the first.
    copy: fn(&mut Config, &Config),
}

macro_rules! rule {
    ($scope:ident, $section:ident $(. $field:ident)*) => {
        ScopeRule {
            key: concat!(stringify!($section) $(, ".", stringify!($field))*),
            scope: SettingScope::$scope,
            copy: |to, from| to.$section$(.$field)*.clone_from(&from.$section$(.$field)*),
        }
    };
}

/// Every section has a rule, followed by the exceptions for individual keys. The last matching rule wins.
const RULES: &[ScopeRule] = &[
    rule!(Node, node),
    rule!(Node, cluster),
    rule!(Node, listen),
    rule!(Node, advertise),
    rule!(Node, raft),
    rule!(Node, storage),
    rule!(Node, tls),
    rule!(Node, log),
    rule!(Live, log.level),
    rule!(Live, log.slow_request_ms),
    // Node-local, because whoever can change the trace endpoint would receive the secret `trace.headers`.
    rule!(Node, trace),
    rule!(Live, trace.sample_fraction),
    rule!(Restart, tso),
    rule!(Restart, cache),
    rule!(Node, etcd),
    rule!(Restart, etcd.auto_compaction_revisions),
    rule!(Restart, etcd.publish_coordinators),
    rule!(Node, milvus),
    rule!(Live, milvus.ignored_metadata),
    rule!(Restart, milvus.proxy_addresses),
    rule!(Restart, milvus.proxy_client_port),
    rule!(Restart, milvus.proxy_http_port),
    rule!(Restart, milvus.refuse_unsupported_versions),
    rule!(Restart, milvus.newest_version),
    rule!(Live, milvus.write_before_materialization),
    // Node-local, because a new node would serve without authentication until it had replicated these settings.
    rule!(Node, security),
    rule!(Restart, backup),
    rule!(Node, backup.url),
    rule!(Live, backup.external),
    rule!(Live, backup.flush_timeout_ms),
    rule!(Node, object_storage),
    rule!(Restart, object_storage.request_timeout_ms),
    rule!(Live, object_storage.gc_enabled),
    rule!(Live, object_storage.gc_interval_ms),
    rule!(Live, object_storage.gc_scan_interval_ms),
    rule!(Live, object_storage.gc_missing_tolerance_ms),
    rule!(Live, object_storage.gc_drop_tolerance_ms),
    rule!(Live, object_storage.gc_files_per_s),
    rule!(Live, object_storage.gc_heartbeat_ms),
    rule!(Live, limits),
    rule!(Live, quota),
    rule!(Live, streaming),
    rule!(Node, streaming.wal),
    rule!(Live, broadcast),
    rule!(Live, index),
    rule!(Live, compaction),
    rule!(Live, tasks),
    rule!(Live, query),
];

/// Whether `key` is `section`, or a key below it.
pub fn is_within(key: &str, section: &str) -> bool {
    key.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl SettingScope {
    /// Returns `None` for a key of an unknown section.
    pub fn for_key(key: &str) -> Option<SettingScope> {
        RULES.iter().rfind(|rule| is_within(key, rule.key)).map(|rule| rule.scope)
    }

    pub fn name(self) -> &'static str {
        match self {
            SettingScope::Live => "live",
            SettingScope::Restart => "restart",
            SettingScope::Node => "node",
        }
    }
}

impl Config {
    /// Returns this running configuration with the live settings of `new`.
    pub fn with_live_settings(&self, new: &Config) -> Config {
        let mut config = self.clone();
        for rule in RULES {
            (rule.copy)(&mut config, if rule.scope == SettingScope::Live { new } else { self });
        }
        config
    }
}

#[cfg(test)]
mod tests {
    use super::super::is_secret;
    use super::*;

    #[test]
    fn every_setting_has_a_scope_and_no_secret_is_replicated() {
        for key in Config::default().settings().keys() {
            let scope = SettingScope::for_key(key).unwrap_or_else(|| panic!("{key} has no row"));
            assert!(!is_secret(key) || scope == SettingScope::Node, "{key}");
        }
        assert_eq!(SettingScope::for_key("logs.level"), None);
        assert_eq!(SettingScope::for_key("security.authorization_enabled"), Some(SettingScope::Node));
    }

    #[test]
    fn no_rule_is_shadowed_by_a_later_rule() {
        for (index, rule) in RULES.iter().enumerate() {
            assert!(!RULES[index + 1..].iter().any(|later| is_within(rule.key, later.key)), "{}", rule.key);
        }
    }

    #[test]
    fn only_live_settings_change_while_a_node_runs() {
        let mut new = Config::default();
        new.limits.max_partitions = 7;
        new.object_storage.gc_files_per_s = 7;
        new.object_storage.bucket = "other".into();
        new.tso.window_ms = 7;
        let running = Config::default();
        let before = running.settings();
        let mut changed = running.with_live_settings(&new).settings();
        changed.retain(|key, value| before[key] != *value);
        assert_eq!(Vec::from_iter(changed.into_keys()), ["limits.max_partitions", "object_storage.gc_files_per_s"]);
    }
}
