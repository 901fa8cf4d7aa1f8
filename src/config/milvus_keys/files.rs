//! Loads Milvus' configuration files from a directory, a single file, or a Kubernetes ConfigMap.

use std::path::Path;

use super::yaml::{self, Yaml};
use crate::{ConfigError, ConfigProblem, read_text};

/// The files that Milvus reads, lowest precedence first.
const FILE_NAMES: [&str; 4] = [BASE_FILE, "_test.yaml", "default.yaml", "user.yaml"];
const BASE_FILE: &str = "milvus.yaml";
/// Top-level keys that occur in the values of Milvus' Helm chart, but not in milvus.yaml.
const HELM_SECTIONS: [&str; 10] = [
    "extraConfigFiles",
    "externalS3",
    "externalEtcd",
    "externalKafka",
    "externalPulsar",
    "pulsarv3",
    "mixCoordinator",
    "standalone",
    "cluster",
    "image",
];

pub(super) struct ConfigFile {
    /// Names the file in messages.
    pub source: String,
    pub root: Yaml,
}

#[derive(Default)]
pub(super) struct ConfigFiles {
    /// Lowest precedence first.
    pub files: Vec<ConfigFile>,
    /// The file that replaces the shipped milvus.yaml, if any. Otherwise Milvus nodes use the shipped file as the base.
    pub custom_base: Option<String>,
    /// The environment variables that the manifests set for Milvus containers.
    pub variables: Vec<String>,
    pub warnings: Vec<ConfigProblem>,
}

impl ConfigFiles {
    pub(super) fn read(path: &Path) -> Result<ConfigFiles, ConfigError> {
        let mut files = ConfigFiles::default();
        if path.is_dir() {
            files.add_dir(path)?;
        } else {
            let documents = read_documents(path)?;
            files.add_single(path, documents).map_err(|reason| file_error(path, reason))?;
        }
        Ok(files)
    }

    fn add_dir(&mut self, dir: &Path) -> Result<(), ConfigError> {
        for name in FILE_NAMES {
            let path = dir.join(name);
            let misnamed = path.with_extension("yml");
            if misnamed.exists() {
                self.warn(misnamed.display().to_string(), format!("has no effect, because Milvus reads only {name}"));
            }
            if path.try_exists().map_err(|source| ConfigError::Read { path: path.clone(), source })? {
                self.add_file(&path, read_documents(&path)?).map_err(|reason| file_error(&path, reason))?;
            }
        }
        if self.files.is_empty() {
            return Err(file_error(dir, format!("the folder has none of Milvus' files: {}", FILE_NAMES.join(", "))));
        }
        Ok(())
    }

    fn add_single(&mut self, path: &Path, documents: Vec<Yaml>) -> Result<(), String> {
        if documents.iter().any(|document| document.get("apiVersion").is_some()) {
            return self.add_manifests(path, &documents);
        }
        let has = |section: &&str| documents.iter().any(|document| document.get(section).is_some());
        if let Some(section) = HELM_SECTIONS.into_iter().find(has) {
            return Err(format!(
                "`{section}` is no section of Milvus. If these are values of its Helm chart, the settings depend on \
                 the chart and the release too. Render them, and name the result instead: \
                 helm template RELEASE zilliztech/milvus --values {} > rendered.yaml",
                path.display()
            ));
        }
        self.add_file(path, documents)
    }

    fn add_file(&mut self, path: &Path, documents: Vec<Yaml>) -> Result<(), String> {
        let source = path.display().to_string();
        if path.ends_with(BASE_FILE) {
            self.custom_base = Some(source.clone());
        }
        self.add(source, documents)
    }

    /// The Helm chart mounts ConfigMap files in addition to the shipped milvus.yaml, even a file of the same name.
    fn add_manifests(&mut self, path: &Path, documents: &[Yaml]) -> Result<(), String> {
        let items = documents.iter().filter_map(|document| document.get("items")).flat_map(Yaml::items);
        let objects: Vec<&Yaml> = documents.iter().chain(items).collect();
        let maps: Vec<&Yaml> = objects.iter().copied().filter(|object| is_milvus_config_map(object)).collect();
        let map = match maps[..] {
            [map] => map,
            [] => {
                return Err(format!(
                    "no ConfigMap here has one of Milvus' files ({}). Save that of a running Milvus, and name the \
                     result instead: kubectl get configmap NAME --output yaml > configmap.yaml",
                    FILE_NAMES.join(", ")
                ));
            }
            _ => {
                let names: Vec<&str> = maps.iter().map(|map| text_at(map, &["metadata", "name"])).collect();
                return Err(format!("several ConfigMaps have Milvus' files; keep one of {}", names.join(", ")));
            }
        };
        for name in FILE_NAMES {
            let Some(text) = node_at(map, &["data", name]).and_then(Yaml::text) else { continue };
            let result =
                yaml::parse_documents(text).and_then(|file| self.add(format!("{name} in {}", path.display()), file));
            result.map_err(|reason| format!("{name}: {reason}"))?;
        }
        self.variables = objects.into_iter().flat_map(env_var_names).collect();
        Ok(())
    }

    fn add(&mut self, source: String, documents: Vec<Yaml>) -> Result<(), String> {
        let mut documents = documents.into_iter();
        let root = documents.next().unwrap_or(Yaml::Null);
        if !matches!(root, Yaml::Map(_) | Yaml::Null) {
            return Err("expected sections such as `minio:` and `common:`".to_owned());
        }
        if documents.any(|doc| !matches!(doc, Yaml::Null)) {
            self.warn(source.clone(), "the keys after `---` have no effect: Milvus reads one document".to_owned());
        }
        self.files.push(ConfigFile { source, root });
        Ok(())
    }

    fn warn(&mut self, key: String, reason: String) {
        self.warnings.push(ConfigProblem { key, reason });
    }
}

fn read_documents(path: &Path) -> Result<Vec<Yaml>, ConfigError> {
    let text = read_text(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    yaml::parse_documents(&text).map_err(|reason| file_error(path, reason))
}

pub(super) fn file_error(path: &Path, reason: String) -> ConfigError {
    ConfigError::File { path: path.to_owned(), reason }
}

fn node_at<'a>(node: &'a Yaml, path: &[&str]) -> Option<&'a Yaml> {
    path.iter().try_fold(node, |node, key| node.get(key))
}

fn text_at<'a>(node: &'a Yaml, path: &[&str]) -> &'a str {
    node_at(node, path).and_then(Yaml::text).unwrap_or_default()
}

fn items_at<'a>(node: &'a Yaml, path: &[&str]) -> &'a [Yaml] {
    node_at(node, path).map(Yaml::items).unwrap_or_default()
}

fn is_milvus_config_map(object: &Yaml) -> bool {
    text_at(object, &["kind"]) == "ConfigMap"
        && FILE_NAMES.into_iter().any(|name| node_at(object, &["data", name]).is_some())
}

/// Returns the names of the environment variables in a workload's Milvus containers.
fn env_var_names(workload: &Yaml) -> Vec<String> {
    let containers = items_at(workload, &["spec", "template", "spec", "containers"]).iter();
    let milvus_containers = containers.filter(|container| {
        let mut words = items_at(container, &["command"]).iter().chain(items_at(container, &["args"]));
        words.any(|word| word.text() == Some("milvus"))
    });
    let variables = milvus_containers.flat_map(|container| items_at(container, &["env"]));
    variables.map(|variable| text_at(variable, &["name"]).to_owned()).collect()
}
