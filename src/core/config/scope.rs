//! Which settings change while a node runs, which need a restart, and which the cluster cannot set at all.

use super::Config;

/// How a setting can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A change takes effect at once.
    Live,
    /// The cluster may set it. A node keeps the value with which it started.
    Restart,
    /// Only a node's own files, variables and flags set it, and it needs a restart. It names the node or the place of
    /// data, guards access, or is needed before the replicated state can be read.
    Node,
}

/// A section or a key.
struct Row {
    key: &'static str,
    scope: Scope,
    /// Copies its value from the second configuration into the first.
    copy: fn(&mut Config, &Config),
}

macro_rules! row {
    ($scope:ident, $section:ident $(. $field:ident)*) => {
        Row {
            key: concat!(stringify!($section) $(, ".", stringify!($field))*),
            scope: Scope::$scope,
            copy: |to, from| to.$section$(.$field)*.clone_from(&from.$section$(.$field)*),
        }
    };
}

/// Every section has a row. The exceptions of a section follow it.
const ROWS: &[Row] = &[
    row!(Node, node),
    row!(Node, cluster),
    row!(Node, listen),
    row!(Node, advertise),
    row!(Node, raft),
    row!(Node, storage),
    row!(Node, tls),
    row!(Node, log),
    row!(Live, log.level),
    row!(Live, log.slow_request_ms),
    // The endpoint receives the secret headers.
    row!(Node, trace),
    row!(Live, trace.sample_fraction),
    row!(Restart, tso),
    row!(Restart, cache),
    row!(Node, etcd),
    row!(Restart, etcd.auto_compaction_revisions),
    row!(Restart, etcd.publish_coordinators),
    row!(Node, milvus),
    row!(Restart, milvus.proxy_addresses),
    row!(Restart, milvus.proxy_client_port),
    row!(Restart, milvus.proxy_http_port),
    row!(Restart, milvus.refuse_unsupported_versions),
    row!(Restart, milvus.newest_version),
    row!(Live, milvus.write_before_materialization),
    // A new node would serve without passwords until it had learnt these.
    row!(Node, security),
    row!(Restart, backup),
    row!(Node, backup.url),
    row!(Live, backup.external),
    row!(Node, object_storage),
    row!(Restart, object_storage.request_timeout_ms),
    row!(Live, object_storage.gc_enabled),
    row!(Live, object_storage.gc_interval_ms),
    row!(Live, object_storage.gc_scan_interval_ms),
    row!(Live, object_storage.gc_missing_tolerance_ms),
    row!(Live, object_storage.gc_drop_tolerance_ms),
    row!(Live, object_storage.gc_files_per_s),
    row!(Live, object_storage.gc_heartbeat_ms),
    row!(Live, limits),
    row!(Live, quota),
    row!(Live, streaming),
    row!(Node, streaming.wal),
    row!(Live, broadcast),
    row!(Live, index),
    row!(Live, compaction),
    row!(Live, tasks),
    row!(Live, query),
];

/// Whether `key` is `folder`, or a key below it.
pub fn is_within(key: &str, folder: &str) -> bool {
    key.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl Scope {
    /// Returns `None` for a key of an unknown section.
    pub fn of(key: &str) -> Option<Scope> {
        ROWS.iter().rfind(|row| is_within(key, row.key)).map(|row| row.scope)
    }

    pub fn name(self) -> &'static str {
        match self {
            Scope::Live => "live",
            Scope::Restart => "restart",
            Scope::Node => "node",
        }
    }
}

impl Config {
    /// Returns this running configuration with the live settings of `wanted`.
    pub fn with_live_settings_of(&self, wanted: &Config) -> Config {
        let mut config = self.clone();
        for row in ROWS {
            (row.copy)(&mut config, if row.scope == Scope::Live { wanted } else { self });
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
            let scope = Scope::of(key).unwrap_or_else(|| panic!("{key} has no row"));
            assert!(!is_secret(key) || scope == Scope::Node, "{key}");
        }
        assert_eq!(Scope::of("logs.level"), None);
        assert_eq!(Scope::of("security.authorization_enabled"), Some(Scope::Node));
    }

    #[test]
    fn no_row_is_hidden_by_a_later_one() {
        for (place, row) in ROWS.iter().enumerate() {
            assert!(!ROWS[place + 1..].iter().any(|later| is_within(row.key, later.key)), "{}", row.key);
        }
    }

    #[test]
    fn only_live_settings_change_while_a_node_runs() {
        let mut wanted = Config::default();
        wanted.limits.max_partitions = 7;
        wanted.object_storage.gc_files_per_s = 7;
        wanted.object_storage.bucket = "other".into();
        wanted.tso.window_ms = 7;
        let running = Config::default();
        let before = running.settings();
        let mut changed = running.with_live_settings_of(&wanted).settings();
        changed.retain(|key, value| before[key] != *value);
        assert_eq!(Vec::from_iter(changed.into_keys()), ["limits.max_partitions", "object_storage.gc_files_per_s"]);
    }
}
