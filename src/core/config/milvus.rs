//! The cluster's name for its Milvus processes, and the addresses of their proxies. The values must match milvus.yaml:
//! `msgChannel.chanNamePrefix.*` and `proxy.port`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::address::HostPort;
use super::validate::Problems;
use super::{Config, Secret};
use crate::limits::PROXIES_MAX;
use crate::state::DEFAULT_PARTITION;
use crate::state::name::partition_name;
use crate::state::worker::{VersionRange, parse_version};

/// Milvus' default.
const CLUSTER: &str = "by-dev";
/// Older nodes start imports in another way, and do not know all messages that Roost writes to their logs.
const OLDEST_SUPPORTED: [u32; 3] = [2, 6, 14];
/// With the `v`, YAML takes it for text and not for a number.
const NEWEST_TESTED: &str = "v3.0";
/// A key whose value `auto` leaves the decision to the coordinator.
pub(crate) const WRITE_BEFORE_KEY: &str = "function.enableWriteBeforeMaterialization";
/// Leaves room for the numbers of the partitions of a partition key.
const PARTITION_BYTES_MAX: usize = 240;
/// Milvus has three bits for it.
const CLUSTER_ID_MAX: u32 = 7;

/// Settings shared with Milvus' processes. They must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Milvus {
    /// Milvus' own configuration, from which settings are taken: its folder, one of its files, or a ConfigMap.
    pub config_dir: Option<PathBuf>,
    /// `etcd.auth.password` of Milvus' processes. It opens only what they need.
    pub password: Option<Secret>,
    /// Replaces `password` by one password a line.
    pub password_file: Option<PathBuf>,
    /// `cluster`: processes reject calls that name another cluster. Defaults to `etcd.root_path`, as both have the same
    /// default in Milvus.
    pub cluster_name: Option<String>,
    /// `common.clusterID`: keeps apart the primary keys that clusters generate.
    pub cluster_id: u32,
    /// `rootCoordDml`: the part of a physical channel's name between the cluster's name and the number. Existing
    /// channels keep their names.
    pub dml_channel_prefix: String,
    /// `common.defaultPartitionName`: the first partition of a new collection, to which proxies send rows that name no
    /// partition. With a partition key it is the prefix of all partitions.
    pub default_partition_name: String,
    /// Addresses of the proxies for clients. If empty, the registered hosts are used with `proxy_client_port`.
    pub proxy_addresses: Vec<HostPort>,
    /// `proxy.port` of the registered proxies.
    pub proxy_client_port: u16,
    /// `proxy.http.port`, if the REST API has a port of its own. It must with TLS.
    pub proxy_http_port: Option<u16>,
    /// Whether nodes of unsupported versions get no work. Unset: true, except in a cluster with old defaults.
    pub refuse_unsupported_versions: Option<bool>,
    /// The newest minor version that counts as supported, such as `v3.0`.
    pub newest_version: String,
    /// Whether the leader turns on `function.enableWriteBeforeMaterialization` once all nodes have it.
    pub write_before_materialization: bool,
}

impl Default for Milvus {
    fn default() -> Self {
        Milvus {
            config_dir: None,
            password: None,
            password_file: None,
            cluster_name: None,
            cluster_id: 0,
            dml_channel_prefix: "rootcoord-dml".to_owned(),
            default_partition_name: DEFAULT_PARTITION.to_owned(),
            proxy_addresses: Vec::new(),
            proxy_http_port: None,
            proxy_client_port: 19530,
            refuse_unsupported_versions: None,
            newest_version: NEWEST_TESTED.to_owned(),
            write_before_materialization: true,
        }
    }
}

impl Milvus {
    /// Returns the bits that every generated primary key has: the cluster's id in reverse, after the sign.
    pub fn key_prefix(&self) -> i64 {
        (u64::from(self.cluster_id).reverse_bits() >> 1).cast_signed()
    }

    pub fn supported_versions(&self) -> VersionRange {
        // The check of the settings rejects a version that cannot be read.
        let [major, minor, _] = parse_version(&self.newest_version).unwrap_or(OLDEST_SUPPORTED);
        VersionRange { oldest: OLDEST_SUPPORTED, newest_minor: [major, minor] }
    }

    pub(super) fn check(&self, found: &mut Problems) {
        let Milvus { cluster_name, dml_channel_prefix, proxy_addresses, proxy_client_port, newest_version, .. } = self;
        let is_version = parse_version(newest_version).is_some_and(|version| version >= OLDEST_SUPPORTED);
        found.check(is_version, "milvus.newest_version", || "must be v2.6 or a later version".to_owned());
        let named =
            [("milvus.cluster_name", cluster_name.as_ref()), ("milvus.dml_channel_prefix", Some(dml_channel_prefix))];
        for (key, name) in named {
            found.check(name.is_none_or(|name| is_name(name)), key, || {
                "must have 1 to 64 letters, digits, `-`, `_` and `.`, because topic names contain it".to_owned()
            });
        }
        let partition = &self.default_partition_name;
        let is_partition = partition.len() <= PARTITION_BYTES_MAX && partition_name(partition).is_ok();
        found.check(is_partition, "milvus.default_partition_name", || {
            format!("must have 1 to {PARTITION_BYTES_MAX} letters, digits, `_` and `-`, and not begin with `-`")
        });
        let is_id = self.cluster_id <= CLUSTER_ID_MAX;
        found.check(is_id, "milvus.cluster_id", || format!("must be 0 to {CLUSTER_ID_MAX}"));
        found.check(*proxy_client_port != 0, "milvus.proxy_client_port", || "must not be 0".to_owned());
        found.check(proxy_addresses.len() <= PROXIES_MAX, "milvus.proxy_addresses", || {
            format!("{} addresses, at most {} are allowed", proxy_addresses.len(), PROXIES_MAX)
        });
        for address in proxy_addresses {
            found.check(address.dialable(), "milvus.proxy_addresses", || {
                format!("`{}` cannot be connected to", address.as_str())
            });
        }
    }
}

/// Names derived from the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// The cluster's name in calls between processes and in replication between clusters.
    pub cluster: String,
    /// The prefix of the names of new physical channels, before `_` and a number.
    pub channels: String,
}

impl Default for Names {
    fn default() -> Self {
        Config::default().names()
    }
}

impl Config {
    pub fn names(&self) -> Names {
        let Milvus { cluster_name, dml_channel_prefix, .. } = &self.milvus;
        // A root path may contain characters that logs do not allow in names.
        let root = Some(self.etcd.root_path.as_str()).filter(|root| is_name(root));
        let before = cluster_name.as_deref().or(root).unwrap_or(CLUSTER);
        Names {
            cluster: cluster_name.clone().unwrap_or_else(|| self.etcd.root_path.clone()),
            channels: format!("{before}-{dml_channel_prefix}"),
        }
    }
}

/// Whether Kafka and Pulsar allow the text in names of topics.
fn is_name(text: &str) -> bool {
    const MOST: usize = 64;
    let sane = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !text.is_empty() && text.len() <= MOST && text.bytes().all(sane)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_milvus_settings() {
        let names = |root: &str, cluster: Option<&str>| {
            let mut config = Config::default();
            config.etcd.root_path = root.to_owned();
            config.milvus.cluster_name = cluster.map(str::to_owned);
            let Names { cluster, channels } = config.names();
            (cluster, channels)
        };
        let expected = |cluster: &str, channels: &str| (cluster.to_owned(), channels.to_owned());
        assert_eq!(names("by-dev", None), expected("by-dev", "by-dev-rootcoord-dml"));
        assert_eq!(names("a/b", None), expected("a/b", "by-dev-rootcoord-dml"), "a/b is not a valid prefix");
        assert_eq!(names("eu", None), expected("eu", "eu-rootcoord-dml"), "two clusters may share a log");
        assert_eq!(names("a/b", Some("sales")), expected("sales", "sales-rootcoord-dml"));
        assert!(is_name("by-dev") && !is_name("a/b") && !is_name("") && !is_name(&"x".repeat(65)));
    }
}
