//! The node settings that must match the coordinator's: object store root, bucket and cluster name.

use roost_state_machine::pb::common::KeyValuePair;
use tonic::Status;
use tonic::metadata::MetadataMap;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct ConfiguredNames {
    /// The nodes' clean minio.rootPath or localStorage.path: they find no file below another one [default: any]
    #[arg(long, value_name = "PATH")]
    pub store_root: Option<String>,
    /// The minio.bucketName that they show, unless --store-root begins with / and so is a local store
    #[arg(long, default_value = "a-bucket")]
    bucket: String,
    /// Their msgChannel.chanNamePrefix.cluster: they refuse calls that name another one [default: any]
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// The kinds of WAL that they reach. They then keep recovery checkpoints in the etcd API, so the WAL can change
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = ["woodpecker", "kafka", "pulsar"])]
    pub wals: Vec<String>,
}

impl ConfiguredNames {
    pub fn check_cluster(&self, metadata: &MetadataMap) -> Result<(), Status> {
        match (&self.cluster_name, metadata.get("cluster").and_then(|value| value.to_str().ok())) {
            (Some(expected), Some(actual)) if expected != actual => Err(Status::unknown(format!(
                "cross cluster routing[expectedCluster={expected}][actualCluster={actual}]"
            ))),
            _ => Ok(()),
        }
    }

    /// Serves ShowConfigurations. Milvus returns each configuration key in lower case, with and without its dots.
    pub fn configurations(&self, pattern: &str) -> Option<Vec<KeyValuePair>> {
        let broker = |key: &str| Some(vec![KeyValuePair { key: key.to_owned(), value: "localhost".to_owned() }]);
        match pattern {
            "kafka" => return broker("kafka.brokerlist"),
            "pulsar" => return broker("pulsar.address"),
            "woodpecker" => return Some(Vec::new()),
            _ => {}
        }
        let root = self.store_root.as_deref()?;
        let is_local = root.starts_with('/');
        let settings = [
            ("common.storagetype", if is_local { "local" } else { "remote" }),
            ("localstorage.path", if is_local { root } else { "/var/lib/milvus/data/" }),
            ("minio.rootpath", if is_local { "files" } else { root }),
            ("minio.bucketname", self.bucket.as_str()),
        ];
        let spellings = |(key, value): (&str, &str)| {
            [key.to_owned(), key.replace('.', "")].map(|key| KeyValuePair { key, value: value.to_owned() })
        };
        Some(
            settings
                .into_iter()
                .flat_map(spellings)
                .filter(|pair| pair.key.contains(&pattern.to_lowercase()))
                .collect(),
        )
    }
}
