//! The `milvus` section: cluster and channel names, proxy addresses and supported Milvus versions. The values must
//! match `msgChannel.chanNamePrefix.*` and `proxy.port` in milvus.yaml.

use std::path::PathBuf;

use roost_state_machine::limits::PROXIES_MAX;
use roost_state_machine::state::DEFAULT_PARTITION;
use roost_state_machine::state::catalog::name::check_partition;
use roost_state_machine::state::cluster::worker::{VersionRange, parse_version};
use serde::{Deserialize, Serialize};

use super::address::HostPort;
use super::validate::ErrorList;
use super::{Config, Secret};

const DEFAULT_CLUSTER_NAME: &str = "by-dev";
/// Older Milvus nodes start imports differently, and do not understand all messages that Roost writes to the WAL.
const OLDEST_SUPPORTED: [u32; 3] = [2, 6, 14];
/// The `v` makes YAML parse the version as a string rather than a number.
const NEWEST_TESTED: &str = "v3.0";
/// Milvus' feature gate for a new write format in collections with functions (BM25). With `auto`, the leader decides.
pub const WRITE_BEFORE_KEY: &str = "function.enableWriteBeforeMaterialization";
/// Leaves room for the numeric suffix that partitions get in a collection with a partition key.
const PARTITION_BYTES_MAX: usize = 240;
/// Milvus reserves three bits of each auto-generated primary key for the cluster id.
const CLUSTER_ID_MAX: u32 = 7;

/// Settings shared with Milvus' processes. They must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct MilvusSettings {
    /// The Milvus configuration to import settings from: a directory, a single file, or a ConfigMap manifest.
    pub config_dir: Option<PathBuf>,
    /// `etcd.auth.password` of Milvus' processes. It grants only the access that they need.
    pub password: Option<Secret>,
    /// A file with one password per line. Overrides `password`.
    pub password_file: Option<PathBuf>,
    /// `msgChannel.chanNamePrefix.cluster`: Milvus processes reject calls that name another cluster. Defaults to
    /// `etcd.root_path`, as both have the same default in Milvus.
    pub cluster_name: Option<String>,
    /// `common.clusterID`: keeps the auto-generated primary keys of different clusters distinct.
    pub cluster_id: u32,
    /// `msgChannel.chanNamePrefix.rootCoordDml`: new pchannels are named `<cluster>-<this prefix>_<number>`. Existing
    /// pchannels keep their names.
    pub dml_channel_prefix: String,
    /// `common.defaultPartitionName`: the first partition of a new collection, to which proxies send rows that name no
    /// partition. With a partition key it is the prefix of all partitions.
    pub default_partition_name: String,
    /// The client-facing addresses of Milvus' proxies. Defaults to each registered proxy's host at `proxy_client_port`.
    pub proxy_addresses: Vec<HostPort>,
    /// Keys of request metadata from Milvus' processes that Roost does not know, and that the operator found harmless.
    pub ignored_metadata: Vec<String>,
    /// `proxy.port` of the registered proxies.
    pub proxy_client_port: u16,
    /// `proxy.http.port`, if the REST API has a separate port, which it needs with TLS.
    pub proxy_http_port: Option<u16>,
    /// Whether Milvus nodes of unsupported versions get no work.
    pub refuse_unsupported_versions: bool,
    /// The newest minor version that counts as supported, such as `v3.0`.
    pub newest_version: String,
    /// Whether the leader turns on `function.enableWriteBeforeMaterialization` once all nodes support it.
    pub write_before_materialization: bool,
}

impl Default for MilvusSettings {
    fn default() -> Self {
        MilvusSettings {
            config_dir: None,
            password: None,
            password_file: None,
            cluster_name: None,
            cluster_id: 0,
            dml_channel_prefix: "rootcoord-dml".to_owned(),
            default_partition_name: DEFAULT_PARTITION.to_owned(),
            proxy_addresses: Vec::new(),
            ignored_metadata: Vec::new(),
            proxy_http_port: None,
            proxy_client_port: 19530,
            refuse_unsupported_versions: true,
            newest_version: NEWEST_TESTED.to_owned(),
            write_before_materialization: true,
        }
    }
}

impl MilvusSettings {
    /// Returns the high bits of every auto-generated primary key: the bit-reversed cluster id, after the sign bit.
    pub fn auto_id_prefix(&self) -> i64 {
        (u64::from(self.cluster_id).reverse_bits() >> 1).cast_signed()
    }

    pub fn supported_versions(&self) -> VersionRange {
        // Validation rejects an unparsable version.
        let [major, minor, _] = parse_version(&self.newest_version).unwrap_or(OLDEST_SUPPORTED);
        VersionRange { oldest: OLDEST_SUPPORTED, newest_minor: [major, minor] }
    }

    pub(super) fn check(&self, errors: &mut ErrorList) {
        let MilvusSettings {
            cluster_name, dml_channel_prefix, proxy_addresses, proxy_client_port, newest_version, ..
        } = self;
        let is_version = parse_version(newest_version).is_some_and(|version| version >= OLDEST_SUPPORTED);
        errors.check(is_version, "milvus.newest_version", || "must be v2.6 or a later version".to_owned());
        let names =
            [("milvus.cluster_name", cluster_name.as_ref()), ("milvus.dml_channel_prefix", Some(dml_channel_prefix))];
        for (key, name) in names {
            errors.check(name.is_none_or(|name| is_topic_safe(name)), key, || {
                "must have 1 to 64 letters, digits, `-`, `_` and `.`, because topic names contain it".to_owned()
            });
        }
        let partition = &self.default_partition_name;
        let is_partition = partition.len() <= PARTITION_BYTES_MAX && check_partition(partition).is_ok();
        errors.check(is_partition, "milvus.default_partition_name", || {
            format!("must have 1 to {PARTITION_BYTES_MAX} letters, digits, `_` and `-`, and not begin with `-`")
        });
        let is_id = self.cluster_id <= CLUSTER_ID_MAX;
        errors.check(is_id, "milvus.cluster_id", || format!("must be 0 to {CLUSTER_ID_MAX}"));
        errors.check(*proxy_client_port != 0, "milvus.proxy_client_port", || "must not be 0".to_owned());
        errors.check(proxy_addresses.len() <= PROXIES_MAX, "milvus.proxy_addresses", || {
            format!("{} addresses, at most {} are allowed", proxy_addresses.len(), PROXIES_MAX)
        });
        for address in proxy_addresses {
            errors.check(address.is_dialable(), "milvus.proxy_addresses", || {
                format!("`{}` cannot be connected to", address.as_str())
            });
        }
    }
}

/// Names derived from the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNames {
    /// The cluster's name in calls between processes and in replication between clusters.
    pub cluster: String,
    /// The prefix of the names of new physical channels, before `_` and a number.
    pub channel_prefix: String,
}

impl Default for ClusterNames {
    fn default() -> Self {
        Config::default().names()
    }
}

impl Config {
    pub fn names(&self) -> ClusterNames {
        let MilvusSettings { cluster_name, dml_channel_prefix, .. } = &self.milvus;
        // A root path may contain characters that WAL backends do not allow in topic names.
        let root = Some(self.etcd.root_path.as_str()).filter(|root| is_topic_safe(root));
        let prefix = cluster_name.as_deref().or(root).unwrap_or(DEFAULT_CLUSTER_NAME);
        ClusterNames {
            cluster: cluster_name.clone().unwrap_or_else(|| self.etcd.root_path.clone()),
            channel_prefix: format!("{prefix}-{dml_channel_prefix}"),
        }
    }
}

/// Whether Kafka and Pulsar allow the string in topic names.
fn is_topic_safe(text: &str) -> bool {
    const LEN_MAX: usize = 64;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !text.is_empty() && text.len() <= LEN_MAX && text.bytes().all(is_allowed)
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
            let ClusterNames { cluster, channel_prefix } = config.names();
            (cluster, channel_prefix)
        };
        let expected = |cluster: &str, channel_prefix: &str| (cluster.to_owned(), channel_prefix.to_owned());
        assert_eq!(names("by-dev", None), expected("by-dev", "by-dev-rootcoord-dml"));
        assert_eq!(names("a/b", None), expected("a/b", "by-dev-rootcoord-dml"), "a/b is not a valid prefix");
        assert_eq!(names("eu", None), expected("eu", "eu-rootcoord-dml"), "two clusters may share a log");
        assert_eq!(names("a/b", Some("sales")), expected("sales", "sales-rootcoord-dml"));
        assert!(
            is_topic_safe("by-dev") && !is_topic_safe("a/b") && !is_topic_safe("") && !is_topic_safe(&"x".repeat(65))
        );
    }
}
