//! Object store providers, and normalization of the root path within a bucket.

/// Milvus' `minio.cloudProvider`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudProvider {
    /// Amazon S3, or any S3-compatible server.
    Aws,
    /// Google Cloud Storage through its S3-compatible API.
    Gcp,
    /// Google Cloud Storage through its native API.
    GcpNative,
    Azure,
    Aliyun,
    Tencent,
    Huawei,
}

/// The valid provider names, as listed in error messages.
pub(super) const PROVIDER_NAMES: &str = "aws, gcp, gcpnative, azure, aliyun, tencent or huawei";

impl CloudProvider {
    /// Parses a provider name. As in Milvus, the provider is inferred from the address if the name is the default.
    pub(super) fn from_name(name: &str, address: &str) -> Option<Self> {
        Some(match name {
            "aws" | "minio" | "" if address.contains("storage.googleapis.com") => Self::Gcp,
            "aws" | "minio" | "" if address.contains("aliyuncs.com") => Self::Aliyun,
            "aws" | "minio" | "" => Self::Aws,
            "gcp" => Self::Gcp,
            "gcpnative" => Self::GcpNative,
            "azure" => Self::Azure,
            "aliyun" => Self::Aliyun,
            "tencent" => Self::Tencent,
            "huawei" => Self::Huawei,
            _ => return None,
        })
    }

    /// Whether Roost can authenticate with the IAM identity of its machine or pod.
    pub(super) fn supports_iam(self) -> bool {
        !matches!(self, Self::Aliyun | Self::Tencent | Self::Huawei)
    }
}

/// Normalizes a root path as Milvus does: removes empty components and resolves `.` and `..`. The bucket root becomes
/// the empty string. A path that escapes the bucket keeps its leading `..`.
pub(super) fn clean_path(root_path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in root_path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Config, ObjectStoreConfig, RoostdArgs};

    fn storage(settings: &[(&str, &str)]) -> Result<ObjectStoreConfig, String> {
        let variable = |(key, value): &(&str, &str)| (format!("ROOST_OBJECT_STORAGE_{key}"), (*value).to_owned());
        let environment: BTreeMap<String, String> = settings.iter().map(variable).collect();
        let config = Config::resolve(&RoostdArgs { dev: true, ..RoostdArgs::default() }, &environment);
        config.map(|config| config.object_storage).map_err(|error| error.to_string())
    }

    #[test]
    fn nodes_and_roost_get_the_same_clean_root_path() {
        for (input, clean) in [
            ("/tenant/milvus", "tenant/milvus"),
            ("./files", "files"),
            ("a//b/../c/", "a/c"),
            ("/", ""),
            (".", ""),
            ("", ""),
        ] {
            let storage = storage(&[("ROOT_PATH", input)]).unwrap();
            assert_eq!(storage.root(), clean, "{input}");
            assert_eq!(storage.to_proto().root_path, clean, "{input}");
        }
        assert!(storage(&[("ROOT_PATH", "a/../../b")]).unwrap_err().contains("object_storage.root_path"));
        assert_eq!(storage(&[("KIND", "local"), ("ROOT_PATH", "/data/")]).unwrap().root(), "/data");
    }

    #[test]
    fn the_provider_has_any_case_or_follows_from_the_address() {
        let azure = storage(&[("CLOUD_PROVIDER", "Azure")]).unwrap();
        assert_eq!(azure.provider(), Some(CloudProvider::Azure));
        assert_eq!(azure.to_proto().cloud_provider, "azure");
        for (address, provider) in [
            ("storage.googleapis.com:443", CloudProvider::Gcp),
            ("oss-cn-hangzhou.aliyuncs.com:443", CloudProvider::Aliyun),
            ("minio:9000", CloudProvider::Aws),
        ] {
            assert_eq!(storage(&[("ADDRESS", address)]).unwrap().provider(), Some(provider));
        }
        let unknown = storage(&[("CLOUD_PROVIDER", "azur")]).unwrap_err();
        assert!(unknown.contains("object_storage.cloud_provider: \"azur\" must be aws, "), "{unknown}");
    }

    #[test]
    fn iam_is_rejected_for_unsupported_providers() {
        let providers = ["aliyun", "tencent", "huawei"].map(|name| ("CLOUD_PROVIDER", name));
        for setting in providers.into_iter().chain([("ADDRESS", "oss.aliyuncs.com:443")]) {
            assert!(storage(&[setting, ("IAM", "true")]).unwrap_err().contains("object_storage.iam"), "{setting:?}");
            storage(&[setting]).unwrap();
        }
        storage(&[("IAM", "true")]).unwrap();
    }

    #[test]
    fn store_counts_as_configured_only_with_location_or_credentials() {
        assert!(!storage(&[("GC_INTERVAL_MS", "1000"), ("GC_ENABLED", "false")]).unwrap().is_configured());
        for setting in [("SSL", "true"), ("KIND", "minio"), ("REGION", "r"), ("REQUEST_TIMEOUT_MS", "500")] {
            assert!(!storage(&[setting]).unwrap().is_configured(), "{setting:?}");
        }
        for key in ["BUCKET", "ROOT_PATH", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "GCP_CREDENTIAL"] {
            assert!(storage(&[(key, "own")]).unwrap().is_configured(), "{key}");
        }
        assert!(storage(&[("ADDRESS", "localhost:9001")]).unwrap().is_configured());
    }
}
