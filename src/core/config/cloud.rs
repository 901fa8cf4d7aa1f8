//! The providers of object stores, and the root path in a bucket.

/// Milvus' `minio.cloudProvider`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudProvider {
    /// Amazon, and every other server of its protocol.
    Aws,
    /// Google, with Amazon's protocol.
    Gcp,
    /// Google, with its own protocol.
    GcpNative,
    Azure,
    Aliyun,
    Tencent,
    Huawei,
}

/// The names that an error offers.
pub(super) const NAMES: &str = "aws, gcp, gcpnative, azure, aliyun, tencent or huawei";

impl CloudProvider {
    /// Returns the provider with this name. As in Milvus, the address decides if the name is the default one.
    pub(super) fn of(name: &str, address: &str) -> Option<Self> {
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

    /// Whether Roost can use the identity of its machine or pod.
    pub(super) fn has_identity(self) -> bool {
        !matches!(self, Self::Aliyun | Self::Tencent | Self::Huawei)
    }
}

/// Cleans a root path like Milvus: it has no empty parts and no dots, and is empty for the top of the bucket. A path
/// that leaves the bucket still begins with `..`.
pub(super) fn cleaned(root_path: &str) -> String {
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
    use crate::config::{Args, Config, ObjectStorage};

    fn storage(settings: &[(&str, &str)]) -> Result<ObjectStorage, String> {
        let variable = |(key, value): &(&str, &str)| (format!("ROOST_OBJECT_STORAGE_{key}"), (*value).to_owned());
        let environment: BTreeMap<String, String> = settings.iter().map(variable).collect();
        let config = Config::resolve(&Args { dev: true, ..Args::default() }, &environment);
        config.map(|config| config.object_storage).map_err(|error| error.to_string())
    }

    #[test]
    fn nodes_and_roost_get_the_same_clean_root_path() {
        for (given, clean) in [
            ("/tenant/milvus", "tenant/milvus"),
            ("./files", "files"),
            ("a//b/../c/", "a/c"),
            ("/", ""),
            (".", ""),
            ("", ""),
        ] {
            let storage = storage(&[("ROOT_PATH", given)]).unwrap();
            assert_eq!(storage.root(), clean, "{given}");
            assert_eq!(storage.to_wire().root_path, clean, "{given}");
        }
        assert!(storage(&[("ROOT_PATH", "a/../../b")]).unwrap_err().contains("object_storage.root_path"));
        assert_eq!(storage(&[("KIND", "local"), ("ROOT_PATH", "/data/")]).unwrap().root(), "/data");
    }

    #[test]
    fn the_provider_has_any_case_or_follows_from_the_address() {
        let azure = storage(&[("CLOUD_PROVIDER", "Azure")]).unwrap();
        assert_eq!(azure.provider(), Some(CloudProvider::Azure));
        assert_eq!(azure.to_wire().cloud_provider, "azure");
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
    fn identities_that_roost_cannot_use_are_refused() {
        let named = ["aliyun", "tencent", "huawei"].map(|name| ("CLOUD_PROVIDER", name));
        for setting in named.into_iter().chain([("ADDRESS", "oss.aliyuncs.com:443")]) {
            assert!(storage(&[setting, ("IAM", "true")]).unwrap_err().contains("object_storage.iam"), "{setting:?}");
            storage(&[setting]).unwrap();
        }
        storage(&[("IAM", "true")]).unwrap();
    }

    #[test]
    fn only_a_place_or_credentials_name_a_store() {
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
